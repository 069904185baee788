"""The warning about members with different failure timeouts (protocol/, chapter "Failure detection")."""

from collections.abc import Iterator, Mapping

from totemd.ids import NodeId
from totemd.node.nodelist.report import RingWarning

SILENCE = "silence"
"""The kind of the warning about members with different failure timeouts. The warning names the nodes with the longest
timeout."""


def failure_timeout_warnings(silences: Mapping[NodeId, float]) -> Iterator[RingWarning]:
    """Warn if the members' failure timeouts, in seconds, differ. A 0 means that the ring has no failure detector."""
    wanted = sorted(set(silences.values()))
    if len(wanted) < 2 or not wanted[0]:
        return
    nodes = tuple(sorted(nodeid for nodeid, silence in silences.items() if silence == wanted[-1]))
    others = " or ".join(f"{silence:g} s" for silence in wanted[:-1])
    text = f"the ring uses the failure timeout of node {', '.join(map(str, nodes))}, {wanted[-1]:g} s"
    yield RingWarning(SILENCE, nodes, f"{text}, while others have {others}; set the same totem.silence on all nodes")
