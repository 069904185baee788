"""Chooses the configuration version that a new ring will use (protocol/, chapter "Replicated configuration").

Each member multicasts which version it has. All members evaluate the same messages, and so make the same choice.
"""

from totemd.ids import NodeId
from totemd.record import record
from totemd.wire.changes import FLAG_CONFIRMED, FLAG_FIRM, FLAG_REVERTED, FLAG_UNDERSTANDS_UNABLE, NO_IDENT, State


@record
class Conclusion:
    """The configuration version chosen for a new ring, and any interrupted change that the ring must still decide."""

    version: int
    ident: bytes
    confirmed: bool
    reverted: bool
    highest: int
    holder: NodeId
    """The member that sends the chosen configuration to outdated members: the up-to-date member with the lowest id."""
    lacking: frozenset[NodeId]
    doubtful: bytes | None
    """The id of a configuration change whose two-phase commit was interrupted and must be repeated, or None."""
    doubtful_holders: tuple[NodeId, ...]
    # If true, the new ring must commit the change too and cannot reject it.
    firm: bool
    """Whether the configuration change left undecided by an earlier ring may already be committed on some node."""
    # This can happen after a split brain that a quorum option or an operator allowed.
    conflict: bool
    """Whether members have different configurations with the same version number."""
    spares: bool
    """Whether a configuration change may be committed although a member fails to write it to disk.

    This is true only if every member's software supports it.
    """


def conclude(states: dict[NodeId, State]) -> Conclusion:
    """Choose the configuration version for a new ring: the highest that any member has committed.

    `states` holds the message in which each member reported its version. The result also names any proposed change that
    is still undecided.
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
        spares=all(state.flags & FLAG_UNDERSTANDS_UNABLE for state in states.values()),
    )


def _holder_count(states: dict[NodeId, State], ident: bytes) -> int:
    return sum(state.ident == ident for state in states.values())


def _in_doubt(states: dict[NodeId, State]) -> tuple[bytes | None, tuple[NodeId, ...], bool]:
    """Find the latest configuration change whose two-phase commit was interrupted after the prepare phase.

    Return (the change's id, the nodes that have stored it, whether another partition may have committed it).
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
