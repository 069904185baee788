"""Decides which replicas count towards the write majority: those of the listed nodes that have a vote.

The store of a node without a vote keeps a full copy, which does not count. See protocol/, chapter "Files".
"""

from collections.abc import Collection, Mapping

from totemd.files.core.messages import Member
from totemd.files.core.operations import AddReplica, RemoveReplica
from totemd.files.core.round import WITNESSED_REPLICAS, Peer
from totemd.files.core.state import REPLICAS_MAX, State
from totemd.wire.replicas import ReplicaSet


def next_change(
    state: State, peers: Mapping[Member, Peer], listed: Collection[int], without_votes: Collection[int]
) -> AddReplica | RemoveReplica | None:
    """Return the one change to the set of replicas that is due, if any. An empty `listed` means no nodelist."""
    replicas, since = state.copies, state.copies_since
    voteless = {*without_votes, *(member[0] for member, peer in peers.items() if peer.hello.abstains)}
    synced = {peer.hello.copy: member for member, peer in sorted(peers.items()) if peer.synced}
    voters = {copy: member for copy, member in synced.items() if member[0] not in voteless}
    # Two of three replicas could commit writes that the third, with the witness's vote, would never learn of.
    has_witness = any(peer.hello.witness.ident for peer in peers.values())
    new = next((copy for copy in voters if copy not in replicas), None)
    if new is not None and len(replicas) < (WITNESSED_REPLICAS if has_witness else REPLICAS_MAX):
        return AddReplica(new, voters[new][0], peers[voters[new]].hello.name, since)
    replaced = {member[0] for copy, member in voters.items() if has_witness or copy in replicas}
    present = {peer.hello.copy for peer in peers.values() if has_witness or peer.synced}
    for copy, one in sorted(replicas.items()):
        if copy not in present and (one.nodeid in replaced or (listed and one.nodeid not in listed)):
            return RemoveReplica(copy, since)
    if not voteless:
        return None
    working = {peer.hello.copy for peer in peers.values() if peer.is_awaited}
    # Absent replicas go first, because that can only help the majority.
    for copy in sorted(replicas, key=lambda copy: (copy in working, copy)):
        rest = replicas.keys() - {copy}
        if has_witness:
            # The witness's vote needs a pair, so a voting node's replica must be ready to take the place.
            is_spare = len(replaced) == WITNESSED_REPLICAS
        else:
            is_spare = 2 * len(rest & working) > len(rest) and not rest.isdisjoint(voters)
        if is_spare and replicas[copy].nodeid in voteless:
            return RemoveReplica(copy, since)
    return None


def describe(state: State, peers: Mapping[Member, Peer], *, is_settled: bool) -> ReplicaSet:
    """Return the report of a store that accepts writes."""
    counted = counted_nodes(state)
    # A node's new disk is no help while it is the old one that counts.
    usable = {
        member: peer for member, peer in peers.items() if peer.hello.copy in state.copies or member[0] not in counted
    }
    return ReplicaSet(
        counted,
        nodes_of([member for member, peer in usable.items() if peer.is_awaited]),
        nodes_of([member for member, peer in peers.items() if peer.hello.abstains]),
        is_settled=is_settled,
    )


def counted_nodes(state: State) -> tuple[int, ...]:
    return tuple(sorted(one.nodeid for one in state.copies.values()))


def nodes_of(members: Collection[Member]) -> tuple[int, ...]:
    return tuple(sorted({nodeid for nodeid, _ in members}))
