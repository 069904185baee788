"""What status says where members want to be waited for by different rules (protocol/, chapter "Failure detection")."""

from collections.abc import Iterator, Mapping

from totemd.ids import NodeId
from totemd.node.nodelist_report import RingWarning

SILENCE = "silence"
"""The nodes of such a warning are waited for the longest."""


def silence_warnings(silences: Mapping[NodeId, float]) -> Iterator[RingWarning]:
    """`silences` has of each member how long its machine may be silent, seconds; 0: it takes no part, as corosync does,
    and then nobody does."""
    wanted = sorted(set(silences.values()))
    if len(wanted) < 2 or not wanted[0]:
        return
    nodes = tuple(sorted(nodeid for nodeid, silence in silences.items() if silence == wanted[-1]))
    because = f"because node {', '.join(map(str, nodes))} may be silent for so long"
    others = " or ".join(f"{silence:g} s" for silence in wanted[:-1])
    text = f"a machine that is switched off is noticed after {wanted[-1]:g} s, {because}; others may for {others}"
    yield RingWarning(SILENCE, nodes, f"{text}: see totem.silence")
