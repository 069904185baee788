"""Tracks a node's requests to the witness and the replies, to determine whether the node has the witness's vote."""

from collections.abc import Iterator
from math import inf
from typing import Final

from totemd.managed.witness import ANSWER_TIMEOUT_S, POLL_INTERVAL_S
from totemd.record import replace
from totemd.wire.witness import Action, Reply, Request, Result, StorageFault, WitnessRecord

RETRY_S: Final = 0.1
"""The pause before a deferred claim is repeated."""


class Exchange:
    """The state of one node's dialogue with one witness. Only the reply to the latest request is accepted."""

    def __init__(self, witness: bytes, own_key: bytes, serials: Iterator[int], daemon: bytes = b"") -> None:
        self.witness = witness
        self._own_key = own_key
        self._serials = serials
        self._daemon = daemon
        self.reserved = b""
        """The bytes with which the id of the holder's daemon must begin, according to the latest reply."""
        self.holds = False
        """Whether this node has obtained the witness's vote and has not asked to give it back since."""
        self.record: WitnessRecord | None = None
        """The cluster's voting state as last reported by the witness, including which node has the witness's vote."""
        self.result: Result | None = None
        """The result code of the witness's latest reply; None before any reply and while it is unreachable."""
        self.error = ""
        """The reason why the witness is unreachable; empty otherwise."""
        self.storage_fault: StorageFault | None = None
        self.sees_peer = False
        """Whether the latest reply shows that the other node is in contact with the witness."""
        self.poll_interval_s = POLL_INTERVAL_S
        self.round_trip_s = 0.0
        self.pending: Request | None = None
        self.deadline = -inf
        """The time at which the pending request times out, or at which the next request is due."""
        self._sent_at = 0.0
        self._purpose: tuple[Action, int, bytes, bool, bytes, bytes] | None = None

    @property
    def is_usable(self) -> bool:
        """Whether the witness answered the latest request, and lets this daemon act for its node."""
        return self.result not in (None, Result.UNKNOWN) and not self.is_refused

    @property
    def is_refused(self) -> bool:
        """Whether the witness's latest reply said that this daemon may not act for its node."""
        return self.result is not None and self.result.refuses_sender

    @property
    def is_recorded_holder(self) -> bool:
        """Whether the witness's latest reply names this node as the holder of the witness's vote.

        The reply can be out of date. Use `holds` to decide whether the vote counts towards quorum.
        """
        # This node may have sent a release request after that reply.
        return self.record is not None and self.record.holder == self._own_key

    @property
    def peer_holds(self) -> bool:
        """Whether the witness has given its vote to the other node, according to its latest reply."""
        return self.record is not None and self.record.holder not in (b"", self._own_key)

    @property
    def claim_was_refused(self) -> bool:
        """Whether this node's latest request asked for the witness's vote and was refused."""
        claimed = self._purpose is not None and self._purpose[0] is Action.CLAIM
        return claimed and self.pending is None and self.result not in (Result.OK, Result.CONFLICT, Result.DEFERRED)

    @property
    def peer_revoked_at(self) -> int:
        """The revision of the witness's latest known state, if the peer lacks the witness's vote in that state.

        This node sends the number to its peer in the two-node cluster. A peer that got the vote at an earlier revision
        thus learns that it has lost the vote. The value is 0 if the peer has the vote, or if the witness has not
        replied yet.
        """
        return 0 if self.record is None or self.peer_holds else self.record.number

    def revoked(self, number: int) -> None:
        """Handle the other node's notice that this node has lost the witness's vote, as after a forced takeover.

        `number` is the version of the witness's state that the other node has seen. This node stops counting the vote
        only if `number` is newer than the version that this node has seen.
        """
        if self.record is not None and number > self.record.number:
            self.holds = False

    def begin(self, request: Request, now: float) -> Request | None:
        """Give a request to the witness a serial number, record the request as pending, and return it for sending.

        Return None if the request must wait for an earlier request or for the poll interval.
        """
        # A repeated request waits for the poll interval. A pending poll is abandoned for any other kind of request.
        purpose = (
            request.action,
            request.config_version,
            request.store,
            request.files_alone,
            request.peer_daemon,
            request.removed,
        )
        if self.pending is not None:
            if self.pending.action is not Action.POLL or request.action is Action.POLL:
                return None
        elif purpose == self._purpose and now < self.deadline:
            return None
        if request.action is Action.RELEASE:
            self.holds = False
        number = 0 if self.record is None else self.record.number
        self.pending = replace(request, serial=next(self._serials), number=number, daemon=self._daemon)
        self._purpose, self._sent_at, self.deadline = purpose, now, now + ANSWER_TIMEOUT_S
        return self.pending

    def answered(self, reply: Reply, now: float) -> Action | None:
        """Process the witness's reply, and return the kind of request it answers; None if the reply is outdated."""
        if self.pending is None or reply.serial != self.pending.serial:
            return None
        action, self.pending = self.pending.action, None
        self.result, self.error, self.round_trip_s = reply.result, "", now - self._sent_at
        self.storage_fault = None
        pauses_s = {Result.CONFLICT: 0.0, Result.DEFERRED: RETRY_S}
        self.deadline = now + pauses_s.get(reply.result, self.poll_interval_s)
        # A witness that has lost the record grants nothing to the other node, so the holder keeps its vote.
        self.record = reply.record or self.record
        won = reply.result is Result.OK and action in (Action.CLAIM, Action.TAKEOVER)
        is_superseded = self.record is not None and self.record.daemon not in (b"", self._daemon)
        self.holds = (self.holds or won) and self.is_recorded_holder and not is_superseded
        self.reserved = reply.reserved
        self.sees_peer = reply.sees_peer
        return action

    def failed(self, reason: str, now: float, storage_fault: StorageFault | None = None) -> None:
        """Mark the witness as unreachable and abandon the pending request, which may still take effect."""
        # After a broken connection, try a new one at once: the witness may only have restarted.
        self.deadline = now + POLL_INTERVAL_S if self.error else now
        self.pending, self.result, self.error = None, None, reason
        self.storage_fault = storage_fault
        self.sees_peer = False
        self.reserved = b""
