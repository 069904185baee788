"""Status warnings about nodes that cannot join the ring because of a broken network link.

See protocol/, chapter "Partial connectivity".
"""

from collections.abc import Collection, Iterator

from totemd.ids import NodeId
from totemd.naming import mention, say
from totemd.node.nodelist.report import RingWarning
from totemd.totem.detector.blame import Cut

DEAF = "deaf"
"""Warning kind: a node is kept out of the ring because it cannot hear some others.

The warning's node ids are (that node, *the nodes that it cannot hear).
"""
UNHEARD = "unheard"
"""Warning kind: a node is kept out of the ring because some others cannot hear it.

The warning's node ids are (that node, *the nodes that cannot hear it).
"""
LATENT = "link"
"""Warning kind: a member cannot hear some others. The ring works, but may lose a node at the next membership change.

The warning's node ids are (that member, *the nodes that it cannot hear).
"""

LOOK_AT = "check the cables, switches and firewalls between these nodes"


def link_warnings(
    me: NodeId, members: Collection[NodeId], cuts: Collection[Cut], *, here: bool
) -> Iterator[RingWarning]:
    """Yield a status warning for each node that a broken network path keeps out of the ring.

    `cuts` lists the broken paths as (sender, receiver). Only paths between one of this ring's `members` and an outside
    node are considered.

    If `here` is True, this ring is the cluster's main ring, and the outside node is reported as excluded. Otherwise the
    member is reported as excluded.
    """
    crossing = [cut for cut in cuts if (cut[0] in members) != (cut[1] in members)]
    outside = {nodeid for cut in crossing for nodeid in cut if (nodeid in members) != here}
    for nodeid in sorted(outside):
        who = "this node" if nodeid == me else mention(nodeid)
        stays = say("{} is excluded from the ring until packets get through in both directions", who)
        if unheard := sorted(sender for sender, receiver in crossing if receiver == nodeid):
            text = say("{} does not hear {}", mention(nodeid), mention(*unheard))
            yield RingWarning(DEAF, (nodeid, *unheard), say("{}; {}", text, stays), LOOK_AT, ": ")
        if deaf := sorted(receiver for sender, receiver in crossing if sender == nodeid):
            text = say("{} {} not hear {}", mention(*deaf), "does" if len(deaf) == 1 else "do", mention(nodeid))
            yield RingWarning(UNHEARD, (nodeid, *deaf), say("{}; {}", text, stays), LOOK_AT, ": ")


def latent_warnings(cuts: Collection[Cut]) -> Iterator[RingWarning]:
    """Yield a warning for each node that is still in the ring although packets from some members do not reach it."""
    for nodeid in sorted({receiver for _, receiver in cuts}):
        unheard = sorted(sender for sender, receiver in cuts if receiver == nodeid)
        text = say("{} does not hear {}", mention(nodeid), mention(*unheard))
        later = "the ring works, but one of the nodes on the broken link may be excluded at the next membership change"
        yield RingWarning(LATENT, (nodeid, *unheard), say("{}: {}", text, later), LOOK_AT)
