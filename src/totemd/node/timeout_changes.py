"""Brings a reloaded failure timeout into force in the ring (protocol/, chapter "Failure detection", [LATE-29]).

Where that takes a new ring, this module forms it. It does the same for a sequencer that a reload has allowed.
"""

from collections.abc import Callable
from struct import Struct
from typing import Final

from totemd.config.timing import FAILURE_TIMEOUT_MAX_S
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.services.base import Host, ServiceId
from totemd.totem import capabilities
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.ring import Ring
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

TIMEOUT_WANTED_FUNCTION: Final = 4
TIMEOUT_READY_FUNCTION: Final = 5
_BODY: Final = Struct("<QI")

REVIEW_S: Final = 0.02
"""The time between checks while a change waits for the disk, the send queue or the token."""
RING_DELAY_S: Final = 0.5
"""How long the other members get to reload too, before this node forms a ring for its new settings."""
REPLY_WAIT_S: Final = 3.0
"""The longest time for which a reload waits for its timeout. The members must answer within RESULT_TIMEOUT_S."""


def encode_step(function: int, ring_seq: int, value: int) -> bytes:
    """Return the message with a timeout in ms or with the number of a round, depending on `function`."""
    header = encode_service_header(ServiceId.NODELISTS, function, SERVICE_HEADER_SIZE + _BODY.size)
    return header + _BODY.pack(ring_seq, value)


def decode_step(message: bytes) -> tuple[int, int]:
    """Return the ring number and the value that `encode_step` was given."""
    if len(message) < SERVICE_HEADER_SIZE + _BODY.size:
        raise BadPacket("timeout change truncated", f"{len(message)} bytes")
    ring_seq, value = _BODY.unpack_from(message, SERVICE_HEADER_SIZE)
    return ring_seq, value


class TimeoutChanges:
    """Tells the members this node's failure timeout, or forms a new ring where a message cannot change it."""

    def __init__(self, host: Host, ring: Ring) -> None:
        self._host = host
        self._ring = ring
        self._core = ring.core
        self._has_detector = bool(ring.core.parameters.silence_s)
        self._offers_lease = False
        """Whether the detector was turned on, and no ring has been formed for that reason yet."""
        self._configured_at = host.now
        self._wanted = (0, 0)
        """The ring number and the timeout in ms that this node has last sent."""
        self._ready = (0, 0)
        """The ring number and the round in which this node has last said that it is ready."""
        self._waiting: list[tuple[float, Callable[[], None]]] = []

    @property
    def is_pending(self) -> bool:
        """Whether this node's timeout, or one that it has heard of, has yet to come into force here."""
        return self._is_unknown_to_ring or self._offers_sequencer or self._core.detector.agreement.is_open

    def configured(self) -> None:
        """Follow a change of the ring's parameters."""
        has_detector = bool(self._core.parameters.silence_s)
        if has_detector != self._has_detector:
            self._has_detector = has_detector
            self._offers_lease = has_detector
        self._configured_at = self._host.now
        self.review_soon()

    def when_in_force(self, done: Callable[[], None]) -> None:
        """Call `done` when no change is pending, or after REPLY_WAIT_S."""
        if not self.is_pending:
            done()
            return
        self._waiting.append((self._host.now + REPLY_WAIT_S, done))
        self.review_soon()

    def receive_wanted(self, sender: NodeId, message: bytes) -> None:
        """Handle a member's new failure timeout."""
        ring_seq, timeout_ms = decode_step(message)
        if not timeout_ms:
            raise BadPacket("timeout change to zero", text=f"node {sender} asked for a failure timeout of 0")
        self._ring.timeout_wanted(sender, ring_seq, min(timeout_ms / 1000, FAILURE_TIMEOUT_MAX_S), self._host.now)
        self.review_soon()

    def receive_ready(self, sender: NodeId, message: bytes) -> None:
        """Handle a member's message that it is ready for the ring's next failure timeout."""
        ring_seq, number = decode_step(message)
        self._ring.timeout_ready(sender, ring_seq, number, self._host.now)

    def review_soon(self) -> None:
        """Take the next steps outside the present delivery or reload. Call this after each synchronization too."""
        if self.is_pending or self._offers_lease:
            self._host.set_timer("review", 0.0, self._review)

    @property
    def _own_ms(self) -> int:
        return round(self._core.parameters.silence_s * 1000)

    @property
    def _is_unknown_to_ring(self) -> bool:
        core = self._core
        if not core.detector.timeouts:
            # Beside corosync no ring has a lease.
            return self._offers_lease and core.records.all_have(capabilities.TOTEMD)
        return self._own_ms != round(core.detector.timeouts[core.me] * 1000) or self._own_ms != self._told_ms

    @property
    def _offers_sequencer(self) -> bool:
        """Whether a reload has given this node the capability, which only the record in a new ring can show."""
        records = self._core.records
        is_new = capabilities.SEQUENCER in records.own and not records.has(self._core.me, capabilities.SEQUENCER)
        return is_new and bool(self._core.detector.timeouts)

    @property
    def _told_ms(self) -> int:
        """This node's timeout as the ring will know it when all messages that are on their way have arrived."""
        detector = self._core.detector
        ring_seq, timeout_ms = self._wanted
        return timeout_ms if ring_seq == detector.ring.seq else round(detector.timeouts[self._core.me] * 1000)

    @property
    def _round(self) -> tuple[int, int]:
        detector = self._core.detector
        return detector.ring.seq, detector.agreement.round

    @property
    def _owes_readiness(self) -> bool:
        return self._core.me in self._core.detector.agreement.unready and self._round != self._ready

    def _review(self) -> None:
        if not self._host.between_rings:
            self._tell_own_settings()
            self._tell_readiness()
        self._end_waits()
        has_work = self._is_unknown_to_ring or self._offers_sequencer or self._owes_readiness
        if self._waiting or (has_work and not self._host.between_rings):
            self._host.set_timer("review", REVIEW_S, self._review)

    def _tell_own_settings(self) -> None:
        core, own_ms = self._core, self._own_ms
        ring_seq = core.detector.ring.seq
        if core.detector.timeouts or not self._is_unknown_to_ring:
            self._offers_lease = False
        if not self._is_unknown_to_ring and not self._offers_sequencer:
            return
        if own_ms and core.detector.timeouts and not self._offers_sequencer:
            if own_ms != self._told_ms and self._host.multicast(encode_step(TIMEOUT_WANTED_FUNCTION, ring_seq, own_ms)):
                self._wanted = ring_seq, own_ms
        elif self._host.now >= self._configured_at + RING_DELAY_S:
            self._offers_lease = False
            self._ring.gather_again(Cause(CauseKind.RECONFIGURED), self._host.now)

    def _tell_readiness(self) -> None:
        if self._host.between_rings or not self._owes_readiness or not self._ring.prepare_timeout(self._host.now):
            return
        if self._host.multicast(encode_step(TIMEOUT_READY_FUNCTION, *self._round)):
            self._ready = self._round

    def _end_waits(self) -> None:
        while self._waiting and (not self.is_pending or self._host.now >= self._waiting[0][0]):
            if self.is_pending:
                self._host.log("warning", "the new failure timeout is not in force yet; see `totemctl status`")
            _, done = self._waiting.pop(0)
            done()
