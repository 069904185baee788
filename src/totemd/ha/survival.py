"""Whether the cluster could continue a service without its owner: that needs quorum, writable files and a node."""

from collections.abc import Callable, Collection, Mapping, Sequence

from totemd.client.records import Status, WitnessStatus
from totemd.ids import NodeId
from totemd.managed.witness import can_count_on_vote
from totemd.record import record


@record
class Replica:
    """A replica of the shared files."""

    nodeid: NodeId
    here: bool
    damaged: bool = False


@record
class Obstacle:
    """Why there would be no takeover. `lack` is that of `ServiceStatus`, and `text` follows "because"."""

    lack: str
    text: str


def obstacle_without(
    owner: NodeId,
    able: Collection[NodeId],
    ring: Status,
    replicas: Sequence[Replica],
    witness_views: Mapping[NodeId, WitnessStatus],
    label: Callable[[NodeId], str],
) -> Obstacle | None:
    """Return what would keep all `able` nodes from taking over if `owner` lost power now, or None."""
    if ring.quorum_overlap:
        # This covers every option under which quorum is not a plain majority.
        return Obstacle("safety", ring.quorum_overlap)
    if not ring.quorate:
        return Obstacle("votes", "this node has no quorum")
    votes = {member.nodeid: member.votes for member in ring.members}
    lost, without = votes.pop(owner, 0), f"without {label(owner)}"
    if not votes.keys() & set(able) - {one.nodeid for one in replicas if not one.here}:
        return Obstacle("node", "no other node can run the service")

    left, alone = sum(votes.values()), None
    if left < ring.votes.quorum:
        voter = max(votes, key=votes.__getitem__)
        witness = witness_views.get(voter, ring.witness) if ring.witness and left else None
        if witness is None:
            is_by_design = not ring.witness and ring.votes.expected - lost < ring.votes.quorum
            text = f"{without} there is no quorum ({left} of {ring.votes.expected} votes, {ring.votes.quorum} needed)"
            return Obstacle("voters" if is_by_design else "votes", text)
        is_own = voter in witness_views or voter == ring.nodeid
        if not can_count_on_vote(witness.state, is_holder=witness.holder == voter, is_own=is_own):
            return Obstacle("votes", f"{without} there is no quorum: {label(voter)} cannot count on the witness's vote")
        alone = voter if witness.covers_files and len(replicas) == 2 else None

    online = [one for one in replicas if one.here and one.nodeid != owner]
    intact = [one.nodeid for one in online if not one.damaged]
    if alone in intact or 2 * len(online) > len(replicas) <= 2 * len(intact):
        return None
    text = f"{without} the shared files are read-only ({len(intact)} of {len(replicas)} replicas online and intact)"
    return Obstacle("voters" if len(replicas) == 2 and not ring.witness else "replicas", text)
