"""Publishes this node's marks for shutdowns, and tells its runner those of all members (OWN-18)."""

from contextlib import suppress
from typing import Final

from totemd.errors import ServiceError
from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.ownership.marks import OF_RUNNER, STAKE_SHIFT, STATE_ENTRY, Mark, marks_in
from totemd.services.client_entries import ClientEntries
from totemd.totem.core import Core
from totemd.wire.witness import Stake
lazy from totemd.node.witness.service import WitnessService

MARKS_S: Final = 300.0
"""How long the marks outlast the runner. A daemon that still runs then is not going after all."""

_GOING: Final = Mark.GOING.value
_OF_WITNESS: Final = {"ready": Mark.WITNESS_READY.value, "holding": Mark.WITNESS_HELD.value}


class GoingNodes:
    """The daemon's part in a shutdown of several nodes."""

    def __init__(
        self, context: NodeContext, core: Core, entries: ClientEntries, witness: WitnessService | None
    ) -> None:
        self._context = context
        self._core = core
        self._entries = entries
        self._witness = witness

    def announce(self, of_runner: int) -> None:
        """Publish the runner's marks, together with the state of the witness."""
        context, witness, marks = self._context, self._witness, of_runner & OF_RUNNER.value
        if witness is not None and witness.exchange.witness:
            witness.runner_polled(Stake(of_runner >> STAKE_SHIFT))
            marks |= _OF_WITNESS.get(witness.state, 0)
            # OWN-20: the witness may be losing power too, so the peer waits until this node has the vote.
            voters = context.configuration.voter_keys
            is_left = any(Mark.GOING | Mark.DONE in Mark(self._marks_of(one)) for one in voters)
            witness.expect_departure(is_expected=is_left and not of_runner & Mark.DONE)
        value = bytes([marks]) if marks else None
        if value != self._entries.records.client_entries.get(STATE_ENTRY):
            # If the record is full, the runner's wait for its mark times out.
            with suppress(ServiceError):
                self._entries.put(self, STATE_ENTRY, value, lambda: None)
        if marks or witness is not None:
            context.timers.set("shutdown marks", context.now + MARKS_S, self._expire)

    def _expire(self) -> None:
        self._entries.forget(self)
        if self._witness is not None:
            self._witness.expect_departure(is_expected=False)

    def _marks_of(self, nodeid: NodeId) -> int:
        member = self._entries.records.members.get(nodeid)
        return 0 if member is None else marks_in(member.entries)

    def report(self) -> dict[str, object]:
        """Return the fields of the reply to a runner's poll."""
        marks = {nodeid: self._marks_of(nodeid) for nodeid in self._context.members}
        staying = [nodeid for nodeid, its in marks.items() if not its & _GOING]
        keeps_quorum = len(staying) == len(marks) or (staying and self._core.detector.voting.suffice(staying))
        return {
            "marks": list(marks.values()),
            "loses_quorum": not keeps_quorum,
            "dispensable": self._dispensable(staying),
        }

    def _dispensable(self, staying: list[NodeId]) -> list[NodeId]:
        """Return the nodes of which any one could be fenced without a loss of quorum (OWN-23)."""
        suffice, votes = self._core.detector.voting.suffice, self._context.configuration.votes
        # One question is enough for a large ring, unless it is about to lose quorum.
        if len(staying) > 4 and suffice(sorted(staying, key=lambda nodeid: votes.get(nodeid, 1))[:-2]):
            return staying
        return [nodeid for nodeid in staying if len(staying) > 1 and suffice({*staying} - {nodeid})]
