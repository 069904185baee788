"""The warning about members with different failure timeouts (protocol/, chapter "Failure detection")."""

from collections.abc import Iterator, Mapping

from totemd.ids import NodeId
from totemd.naming import mention, say
from totemd.node.nodelist.report import RingWarning

SILENCE = "silence"
"""The identifier of the warning that the members have different failure timeouts (totem.silence).

The warning names the nodes with the longest timeout.
"""


def failure_timeout_warnings(silences: Mapping[NodeId, float]) -> Iterator[RingWarning]:
    """Yield a warning if the members use different timeouts for declaring an unreachable node failed.

    `silences` maps each member's id to its timeout (totem.silence) in seconds.
    """
    # A timeout of 0 on any member turns the whole ring's failure detector off, so differences do not matter then.
    wanted = sorted(set(silences.values()))
    if len(wanted) < 2 or not wanted[0]:
        return
    nodes = tuple(sorted(nodeid for nodeid, silence in silences.items() if silence == wanted[-1]))
    others = " or ".join(f"{silence:g} s" for silence in wanted[:-1])
    text = say(
        "the failure timeout is {:g} s on {} but {} on other nodes, and the ring uses the longest",
        wanted[-1],
        mention(*nodes),
        others,
    )
    yield RingWarning(SILENCE, nodes, text, "set the same totem.silence on all nodes")
