"""Status warnings about broken links that exclude nodes (protocol/, chapter "Partial connectivity")."""

from collections.abc import Collection, Iterator

from totemd.ids import NodeId
from totemd.node.nodelist.report import RingWarning
from totemd.totem.detector.blame import Cut

DEAF = "deaf"
"""The kind of the warning that an excluded node (named first) cannot receive packets from the other nodes named."""
UNHEARD = "unheard"
"""The kind of the warning that packets from an excluded node (named first) do not reach the other nodes named."""
LATENT = "link"
"""The kind of the warning that a member (named first) cannot receive packets from the other nodes named, although all
of them are still in the ring."""

LOOK_AT = "check the cables, switches and firewalls between them"


def link_warnings(
    me: NodeId, members: Collection[NodeId], cuts: Collection[Cut], *, here: bool
) -> Iterator[RingWarning]:
    """Yield warnings for each node that broken links exclude from the ring, naming the nodes that it cannot receive
    from or send to. `here` is true if this node's ring is the main one, not the excluded side."""
    crossing = [cut for cut in cuts if (cut[0] in members) != (cut[1] in members)]
    outside = {nodeid for cut in crossing for nodeid in cut if (nodeid in members) != here}
    for nodeid in sorted(outside):
        who = "this node" if nodeid == me else "it"
        stays = f"{who} is excluded from the ring until the link works: {LOOK_AT}"
        if unheard := sorted(sender for sender, receiver in crossing if receiver == nodeid):
            text = f"node {nodeid} does not hear node {_listed(unheard)}"
            yield RingWarning(DEAF, (nodeid, *unheard), f"{text}; {stays}")
        if deaf := sorted(receiver for sender, receiver in crossing if sender == nodeid):
            text = f"node {_listed(deaf)} {'does' if len(deaf) == 1 else 'do'} not hear node {nodeid}"
            yield RingWarning(UNHEARD, (nodeid, *deaf), f"{text}; {stays}")


def latent_warnings(cuts: Collection[Cut]) -> Iterator[RingWarning]:
    """Warn about each member that cannot receive from others although the ring works."""
    for nodeid in sorted({receiver for _, receiver in cuts}):
        unheard = sorted(sender for sender, receiver in cuts if receiver == nodeid)
        text = f"node {nodeid} does not hear node {_listed(unheard)}"
        later = "the ring works, but one of them may be excluded at the next membership change"
        yield RingWarning(LATENT, (nodeid, *unheard), f"{text}: {later}; {LOOK_AT}")


def _listed(nodes: Collection[NodeId]) -> str:
    return ", ".join(map(str, nodes))
