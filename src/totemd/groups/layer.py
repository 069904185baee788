"""The groups layer, which carries messages for named groups in the ring's packets (protocol/, chapter "Groups").

`Packer` turns outgoing messages into packets, and `Reassembly` turns delivered packets back into messages.

A new ring goes through two phases. Each has its own send queue and reassembly buffers.

1. Synchronization: the services exchange their state. Messages left over from the old ring wait. The code calls this
   phase's queue and buffers "transitional", which does not refer to Totem's transitional configuration.
2. Regular operation: the waiting messages and all new ones are sent (`synchronization_completed`).

All nodes switch phases at the same position in the message order, so packets always reach the right buffers:

- A sender enters phase 1 when the ring is installed.
- A receiver enters phase 1 between the old ring's last packet and the new ring's first (`switch_reassembly`).
- Both enter phase 2 when the last synchronization barrier is delivered.

This layer also prevents four errors that corosync has:

- The sender's switch could split a message between the queues. So all fragments of a message are queued at once.
- A message could be sent partly on one ring and partly on the next, whose new members never get its start. So it is
  resent whole, after a packet that makes the old members discard their part.
- A packet could still be in the phase 1 queue at the last barrier, and stay there until the next synchronization.
- A node that delivers the last barrier late could send a phase 1 packet after it. The other nodes would reassemble
  that packet in their phase 2 buffers.

To prevent the last two errors, ordinary messages wait for phase 2 (`multicast(..., after_sync=True)`). The phase 1
queue then holds only synchronization messages. A node's barrier is the last of these, so no packet can follow it.
"""

from collections import Counter, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from totemd.errors import BadPacket
from totemd.groups.api import GroupsUpper, QueueLevel, RingPort
from totemd.groups.packing import Packer, Payload
from totemd.groups.reassembly import Reassembly
from totemd.ids import NodeId
from totemd.limits import MESSAGE_SIZE_MAX, SEND_QUEUE_BYTES
from totemd.totem.api import MembershipKind, RingMembership
from totemd.wire.groups import (
    SERVICE_GROUP,
    SYNC_GROUP,
    Buffer,
    decode_group_message,
    encode_group_packet,
    group_header,
    whole_bodies,
)

HELD_BYTES_MAX: Final = SEND_QUEUE_BYTES // 2
"""Maximum total size of the outgoing messages that are held back while the services synchronize after a ring change."""

# Sent before that message is resent from its start. It contains only an empty message to a group that nobody uses.
_RESTART: Final = encode_group_packet(0, 0, [group_header(b"void")])
"""The packet that aborts a fragmented message: receivers discard the fragments that they have from this node."""

_LEVELS: Final = tuple(QueueLevel)
"""Calling an enum runs the interpreter, also in the compiled build."""

_SPARE_PACKETS: Final = 2
_FLOW_CONTROL_OVERHEAD: Final = 24
"""The overhead per packet, in bytes, that flow control assumes when it estimates how many packets a message needs."""


@dataclass(slots=True)
class GroupsStats:
    """Counts of the messages and packets that the groups layer has sent, delivered and dropped since startup."""

    messages_sent: int = 0
    messages_refused: int = 0
    """Messages rejected because the send queue was full."""
    messages_held: int = 0
    """The number of outgoing messages that had to wait for the end of service synchronization."""
    packets_sent: int = 0
    packets_refused: int = 0
    """The number of outgoing packets that could not be queued because this node had already left the ring."""
    messages_delivered: int = 0
    packets_delivered: int = 0
    dropped: Counter[str] = field(default_factory=Counter)
    """Packets and messages that were malformed or for unknown groups, by reason."""


class Groups:
    """The groups layer (corosync's totempg), which packs messages into ring packets and reassembles received ones.

    At startup and after each ring change, it holds ordinary messages back until the services have synchronized. The
    node must call `synchronization_completed` when the last synchronization barrier is delivered.
    """

    def __init__(
        self,
        ring: RingPort,
        upper: GroupsUpper,
        payload_size: int,
        *,
        groups: tuple[bytes, ...] = (SERVICE_GROUP, SYNC_GROUP),
    ) -> None:
        """Create the groups layer for packets with up to `payload_size` bytes of payload.

        Received messages are delivered only if their group name is in `groups`.
        """
        self.stats = GroupsStats()
        self.reassembly = Reassembly()
        self._ring = ring
        self._upper = upper
        self._groups = frozenset(groups)
        self._packer = Packer(payload_size)
        self._per_packet = payload_size - _FLOW_CONTROL_OVERHEAD
        self._queue_size = SEND_QUEUE_BYTES // payload_size
        self._serves = SERVICE_GROUP in groups
        self._service_header = group_header(SERVICE_GROUP)
        self._synchronized = False
        self._held: deque[tuple[bytes, bool]] = deque()
        self._held_bytes = 0
        self._level = QueueLevel.LOW
        # The level is recomputed only when the free space changes.
        self._level_free = -1
        """The free space that the send queue had when its fill level was last computed."""
        self._left: tuple[NodeId, ...] = ()

    # Called by the layer above

    def multicast(
        self,
        group: bytes,
        body: bytes,
        *,
        safe: bool = False,
        after_sync: bool = False,
        needs_confirmation: bool = True,
    ) -> bool:
        """Send `body` to `group` on all members, including this node. Return False if the send queue has no room.

        `safe` selects Totem's safe delivery instead of agreed delivery. For `needs_confirmation`, see `RingPort`.

        With `after_sync`, the message waits until any running service synchronization has ended. Callers must set
        `after_sync` unless the message is itself part of the synchronization.

        Raise ValueError if the body is longer than MESSAGE_SIZE_MAX.
        """
        # Without `after_sync`, a message sent during synchronization uses the transitional queue, and could overtake
        # earlier ones that wait in the regular queue.
        if len(body) > MESSAGE_SIZE_MAX:
            raise ValueError(f"message too large to multicast: {len(body)} bytes, at most {MESSAGE_SIZE_MAX}")
        header = group_header(group)
        size = len(header) + len(body)
        if after_sync and not self._synchronized:
            accepted = self._held_bytes + size <= HELD_BYTES_MAX
            if accepted:
                self._hold(header + body, safe)
        else:
            accepted = self._may_send() and self._has_room(size)
            if accepted:
                self._pack(header, body, safe, needs_confirmation)
        if not accepted:
            self.stats.messages_refused += 1
        return accepted

    def multicast_all(
        self, heads: Sequence[bytes], data: Sequence[Buffer], *, fill: bool, needs_confirmation: bool = True
    ) -> int:
        """Multicast a batch of service messages in agreed order, and return how many of them were queued.

        Message i is `heads[i]` followed by `data[i]`, and must not exceed MESSAGE_SIZE_MAX. Queuing stops when the send
        queue is nearly full or, with `fill`, completely full. Nothing is queued during service synchronization. The
        caller should retry the first remaining message with `multicast`.
        """
        if not self._synchronized or (self._held and not self._may_send()):
            return 0
        ring, packer, per_packet = self._ring, self._packer, self._per_packet
        free = ring.send_queue_free
        if not fill and self._level_at(free) is QueueLevel.CRITICAL:
            return 0
        available = free - _SPARE_PACKETS
        count = 0
        for index, piece in enumerate(data):
            head = self._service_header + heads[index]
            if available < (len(head) + len(piece)) // per_packet + 1:
                break
            count += 1
            payloads = packer.add(head, piece, False, needs_confirmation)
            if payloads:
                for payload in payloads:
                    self._submit(payload)
                free = ring.send_queue_free
                if not fill and self._level_at(free) is QueueLevel.CRITICAL:
                    break
                available = free - _SPARE_PACKETS
        if count:
            self.stats.messages_sent += count
            ring.request_token()
        return count

    def synchronization_completed(self) -> None:
        """Resume sending and reassembling ordinary messages, because service synchronization has completed."""
        # No flush: the packer holds only whole messages, so they can go to the regular queue instead of getting stuck
        # in the transitional one.
        self._ring.synchronized()
        self.reassembly.switch(transitional=False)
        self._synchronized = True
        self._release()

    @property
    def queue_level(self) -> QueueLevel:
        """The fill level of the ring's send queue, for flow control: LOW, GOOD, HIGH or CRITICAL.

        The level goes up a step at 40, 60 and 75 % full. To avoid flapping, it goes back down only at about 30, 50 and
        70 %.
        """
        return self._level_at(self._ring.send_queue_free)

    def _level_at(self, free: int) -> QueueLevel:
        if free == self._level_free:
            return self._level
        self._level_free = free
        available = max(0, free - _SPARE_PACKETS - 1)
        used_percent = 100 - min(available, self._queue_size) * 100 // self._queue_size
        at_least = (used_percent >= 40) + (used_percent >= 60) + (used_percent >= 75)
        at_most = (used_percent >= 30) + (used_percent > 50) + (used_percent > 70)
        self._level = _LEVELS[min(max(int(self._level), at_least), at_most)]
        return self._level

    @property
    def dropped(self) -> dict[str, int]:
        """The number of received packets and messages that were dropped instead of delivered, by reason."""
        parts = self.reassembly.stats
        return {
            "unknown tail": parts.unknown_tails,
            "unfinished message": parts.unfinished,
            "message too long": parts.too_long,
            "too many senders": parts.too_many_senders,
            **dict(sorted(self.stats.dropped.items())),
        }

    # Called by the ring

    def packet_delivered(self, sender: NodeId, payload: bytes) -> None:
        self.stats.packets_delivered += 1
        reassembly = self.reassembly
        if sender in reassembly.current:
            if reassembly.take_middle(sender, payload):
                return
        elif self._serves:
            bodies = whole_bodies(payload, self._service_header)
            if bodies is not None and self._upper.messages_delivered(sender, bodies):
                self.stats.messages_delivered += len(bodies)
                return
        try:
            messages = reassembly.receive(sender, payload)
        except BadPacket as error:
            self.stats.dropped[error.reason] += 1
            return
        for message in messages:
            try:
                self._deliver(sender, message)
            except BadPacket as error:
                self.stats.dropped[error.reason] += 1

    def members_departing(self, left: tuple[NodeId, ...]) -> None:
        self._upper.members_departing(left)

    def membership_changed(self, change: RingMembership) -> None:
        if change.kind is MembershipKind.TRANSITIONAL:
            self._synchronized = False
            # Keep their buffers for now: the old ring's last packets follow, and may complete their messages.
            self._left = change.left
        self._upper.membership_changed(change)
        if change.kind is MembershipKind.TRANSITIONAL:
            # This is the last chance to add packed messages to the old queue, which keeps them in order.
            self._flush()
            self._ring.restart_unfinished(_RESTART)

    def token_received(self) -> None:
        if self._held:
            self._release()
        self._flush()

    def token_sent(self) -> None:
        self._upper.token_sent()

    def waits_for_token(self) -> bool:
        return bool(self._held) or not self._packer.empty or self._upper.waits_for_token()

    def switch_reassembly(self) -> None:
        self.reassembly.forget(self._left)
        self.reassembly.switch(transitional=True)

    # Sending

    def _has_room(self, size: int) -> bool:
        """Return whether the ring's send queue has room for a message of `size` bytes."""
        # The estimate is conservative, and reserves room for small messages that are still being packed.
        available = self._ring.send_queue_free - _SPARE_PACKETS
        return available >= size // self._per_packet + 1

    def _may_send(self) -> bool:
        """Return whether a new message may be queued now without overtaking messages that must go first.

        Ordinary messages are postponed during service synchronization. Once it has ended, this method moves them to the
        send queue, and returns False if some do not fit. In every other case it returns True.
        """
        if self._held and self._synchronized:
            self._release()
        return not (self._held and self._synchronized)

    def _hold(self, message: bytes, safe: bool) -> None:
        self.stats.messages_held += 1
        self._held.append((message, safe))
        self._held_bytes += len(message)

    def _release(self) -> None:
        while self._held and self._synchronized and self._has_room(len(self._held[0][0])):
            message, safe = self._held.popleft()
            self._held_bytes -= len(message)
            self._pack(b"", message, safe, needs_confirmation=True)

    def _pack(self, head: bytes, body: bytes, safe: bool, needs_confirmation: bool) -> None:
        self.stats.messages_sent += 1
        for payload in self._packer.add(head, body, safe, needs_confirmation):
            self._submit(payload)
        self._ring.request_token()

    def _flush(self) -> None:
        """Move the partly filled packet of small messages to the ring's send queue, if the queue has room."""
        # The queue can be full right after a ring change. The packer then keeps the packet for later.
        if not self._packer.empty and self._ring.send_queue_free:
            payload = self._packer.flush()
            if payload is not None:
                self._submit(payload)

    def _submit(self, payload: Payload) -> None:
        if self._ring.submit(payload.data, payload.safe, payload.goes_on, payload.needs_confirmation):
            self.stats.packets_sent += 1
        else:
            self.stats.packets_refused += 1

    # Receiving

    def _deliver(self, sender: NodeId, message: bytes) -> None:
        if self._serves and message.startswith(self._service_header):
            body = message[len(self._service_header) :]
            self.stats.messages_delivered += 1
            if not self._upper.messages_delivered(sender, [body]):
                self._upper.message_delivered(SERVICE_GROUP, sender, body)
            return
        names, body = decode_group_message(message)
        for name in names if len(names) == 1 else dict.fromkeys(names):
            if name in self._groups:
                self.stats.messages_delivered += 1
                self._upper.message_delivered(name, sender, body)
            else:
                self.stats.dropped["unknown group"] += 1
