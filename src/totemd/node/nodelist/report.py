"""Warnings for when the nodelist in corosync.conf differs between nodes (protocol/, chapter "Nodelists")."""

from collections.abc import Collection, Iterator, Mapping

from totemd.ids import NodeId
from totemd.naming import mention, say
from totemd.record import record
from totemd.wire.nodelists import Nodelist

_CONFIRM = "give that node the same configuration as this one, and make sure that its daemon runs"


@record
class RingWarning:
    """A problem that does not stop the ring: its kind, the nodes concerned, a description and the remedy."""

    kind: str
    nodes: tuple[NodeId, ...]
    problem: str
    remedy: str = ""
    joint: str = "; "
    """What stands before the remedy in `text`."""

    @property
    def text(self) -> str:
        """The problem and the remedy in one line."""
        return say("{}{}{}", self.problem, self.joint, self.remedy) if self.remedy else self.problem


@record
class Difference:
    """A mismatch between nodelists: the members in `without` do not list node `nodeid` in their corosync.conf."""

    nodeid: NodeId
    without: tuple[NodeId, ...]
    in_force: bool

    def __str__(self) -> str:
        return self.warning().text

    def warning(self) -> RingWarning:
        """Return the warning that node `nodeid` is missing from some nodelists, with the consequence and the remedy."""
        consequence = (
            say("{} stays in the ring until it is removed from every nodelist", mention(self.nodeid))
            if self.in_force
            else say("{} cannot join the ring until it is in every nodelist", mention(self.nodeid))
        )
        text = say("{} is not in the nodelist of {}; {}", mention(self.nodeid), mention(*self.without), consequence)
        return RingWarning("nodelist", (self.nodeid,), text, "make the nodelists match and reload")


def differences(
    members: Collection[NodeId],
    told: Mapping[NodeId, Nodelist],
    ring: Collection[NodeId],
    in_force: Collection[NodeId],
) -> Iterator[Difference]:
    """Yield a `Difference` for each node that is missing from the corosync.conf of some ring members.

    - `told`: the nodelist that each member has reported.
    - `ring`: the default nodelist, assumed for members that have not reported one.
    - `in_force`: the nodes currently allowed in the ring. Each `Difference` records whether its node is among them.
    """
    lists = {
        member: {node.nodeid for node in told[member].nodes} if member in told else set(ring) for member in members
    }
    for nodeid in sorted(set(ring).union(*lists.values())):
        others = [member for member in members if member != nodeid]
        without = tuple(member for member in others if nodeid not in lists[member])
        # A node that no member lists matters only while it is still in the active nodelist.
        if without and (nodeid in in_force or len(without) < len(others)):
            yield Difference(nodeid, without, nodeid in in_force)


def kept_out_warning(nodeid: NodeId, listed: tuple[NodeId, ...]) -> RingWarning:
    """Return the warning that this node cannot join the quorate ring, because some members do not list it.

    `nodeid` is this node's id, and `listed` is that ring's nodelist.
    """
    text = say(
        "this node ({}) cannot join the ring of {}, because it is missing from some members' nodelists",
        nodeid,
        mention(*listed),
    )
    return RingWarning("nodelist", (nodeid,), text, "add this node to the nodelist on all nodes, and reload")


def transport_warning(nodeid: NodeId, theirs: str, own: str) -> RingWarning:
    """Return the warning about a node that uses a different transport from this ring."""
    text = say("{} uses {}, but this ring uses {}: the two cannot form a ring", mention(nodeid), theirs, own)
    return RingWarning("transport", (nodeid,), text, "stop all nodes, configure the same transport, then start them")


def options_warning(option: str, waits_for: tuple[NodeId, ...]) -> RingWarning:
    """Return a warning that the votequorum setting `option` is temporarily off.

    It stays off until the nodes in `waits_for` confirm that they have the same nodelist and quorum options.
    """
    text = say(
        "{} is off until {} confirms that it has the same nodelist and quorum options as this node",
        option,
        mention(*waits_for),
    )
    return RingWarning("options", waits_for, text, _CONFIRM)


def device_warning(waits_for: tuple[NodeId, ...]) -> RingWarning:
    """Return the warning that a removed quorum device still counts towards expected votes.

    `waits_for` lists the nodes that still have the device in their configuration. The device's votes could still give
    those nodes quorum.
    """
    text = say(
        "the quorum device was removed or given fewer votes, but its old votes count towards expected votes "
        "until {} has the same change in its configuration",
        mention(*waits_for),
    )
    return RingWarning("options", waits_for, text, _CONFIRM)


def ties_warning(waits_for: tuple[NodeId, ...]) -> RingWarning:
    """Return the status warning that quorum temporarily needs one extra vote after a nodelist change.

    The extra vote prevents split brain in a cluster that uses auto_tie_breaker. It is required until the nodes in
    `waits_for` confirm that they have the new nodelist.
    """
    # auto_tie_breaker can give quorum to a partition with exactly half of the votes. In a network split, one side could
    # therefore be quorate by the old nodelist, while the other side is quorate by the new one.
    text = say(
        "the quorum threshold is raised by one vote until {} confirms that it has the same nodelist and "
        "quorum options as this node; otherwise auto_tie_breaker could give quorum to a second partition that"
        " still uses the previous nodelist",
        mention(*waits_for),
    )
    return RingWarning("options", waits_for, text, _CONFIRM)
