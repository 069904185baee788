"""Chooses the configuration version that a new ring will use (protocol/, chapter "Replicated configuration").

Each member multicasts which version it has. All members evaluate the same messages, and so make the same choice.
"""

from totemd.ids import NodeId
from totemd.record import record
from totemd.wire.changes import FLAG_CONFIRMED, FLAG_FIRM, FLAG_REVERTED, NO_IDENT, State


@record
class Conclusion:
    """What the members of a new ring agree on: which corosync.conf to use, and which interrupted change to resume."""

    version: int
    ident: bytes
    confirmed: bool
    reverted: bool
    highest: int
    holder: NodeId
    """The lowest id among the members that have the chosen corosync.conf. That member sends it to those that lack
    it.
    """
    lacking: frozenset[NodeId]
    doubtful: bytes | None
    """The id of the corosync.conf change that is in doubt: prepared, but with no known outcome. None if there is none.

    The new ring must repeat its two-phase commit.
    """
    doubtful_holders: tuple[NodeId, ...]
    # If true, the new ring must commit the change too and cannot reject it.
    firm: bool
    """Whether the new ring must commit the corosync.conf change that an earlier ring left undecided (`doubtful`).

    It must if a node outside the new ring may already have committed that change.
    """
    # This can happen after a split brain that a quorum option or an operator allowed.
    conflict: bool
    """Whether two members have the newest config_version, but with different contents."""


def conclude(states: dict[NodeId, State]) -> Conclusion:
    """Choose the corosync.conf for a new ring: the committed one with the highest config_version.

    `states` holds each member's report of what it has stored. The result also names any change whose two-phase commit
    was interrupted.
    """
    latest = max(state.version for state in states.values())
    of_latest = {nodeid: state for nodeid, state in states.items() if state.version == latest}
    ident = max(
        (bool(s.flags & FLAG_CONFIRMED), _holder_count(of_latest, s.ident), s.ident) for s in of_latest.values()
    )[2]
    holding = {nodeid: state for nodeid, state in of_latest.items() if state.ident == ident}
    confirmed = any(state.flags & FLAG_CONFIRMED for state in holding.values())
    # If some members have rolled the version back while others have confirmed that it works, the version is kept.
    reverted = not confirmed and any(state.flags & FLAG_REVERTED for state in holding.values())
    flags = FLAG_CONFIRMED if confirmed else FLAG_REVERTED if reverted else 0
    mask = FLAG_CONFIRMED | FLAG_REVERTED
    up_to_date = [nodeid for nodeid, state in holding.items() if state.flags & mask == flags]
    doubtful, holders, firm = _in_doubt(holding)
    return Conclusion(
        version=latest,
        ident=ident,
        confirmed=confirmed,
        reverted=reverted,
        highest=max(max(state.highest, state.version) for state in states.values()),
        holder=min(up_to_date),
        lacking=frozenset(states) - frozenset(up_to_date),
        doubtful=doubtful,
        doubtful_holders=holders,
        firm=firm,
        conflict=len({state.digest for state in of_latest.values()}) > 1,
    )


def _holder_count(states: dict[NodeId, State], ident: bytes) -> int:
    return sum(state.ident == ident for state in states.values())


def _in_doubt(states: dict[NodeId, State]) -> tuple[bytes | None, tuple[NodeId, ...], bool]:
    """Find the latest change to corosync.conf whose two-phase commit was interrupted.

    `states` holds the stored state that each member has reported. Return a tuple of:

    - the change's id, or None if no commit was interrupted;
    - the members that voted for the change;
    - whether an absent node may have committed the change.
    """
    accepted = {nodeid: state for nodeid, state in states.items() if state.accepted_seq}
    if not accepted:
        return None, (), False
    ballot = max(_ballot(state) for state in accepted.values())
    last = {nodeid: state for nodeid, state in accepted.items() if _ballot(state) == ballot}
    ident = min(state.accepted_ident for state in last.values())
    if ident == NO_IDENT:
        return None, (), False
    one = last[min(last)]
    present_voters = [nodeid for nodeid in one.accepted_members if nodeid in states]
    # A commit needs the agreement of every participant. So it may have happened if all participants that are in this
    # ring have prepared the change, or if an earlier ring has already found a commit possible.
    firm = bool(one.flags & FLAG_FIRM) or all(nodeid in last for nodeid in present_voters)
    return ident, tuple(sorted(last)), firm


def _ballot(state: State) -> tuple[int, int]:
    return state.accepted_seq, state.accepted_number
