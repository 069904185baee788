"""The state shared by the parts of the ring protocol: membership, ordering, failure detection and sequencing.

Each part consists of functions that take a `Core`, and `ring.Ring` dispatches to them. No code here reads a clock:
`Ring` sets `now` from its caller's argument on every input.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from totemd.config.model import TotemParameters
from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE, SEND_QUEUE_BYTES
from totemd.totem import capabilities
from totemd.totem.api import Upper
from totemd.totem.budget import STRETCH_MAX, Budget
from totemd.totem.detector.state import Detector
from totemd.totem.effects import Broadcast, Log, RingEffect, Unicast
from totemd.totem.membership.state import RING_SEQ_MARGIN, Membership, State
from totemd.totem.ordering.state import Ordering
from totemd.totem.ordering.traffic import Traffic
from totemd.totem.recorder import Recorder
from totemd.totem.records import MemberRecords
from totemd.totem.sequencing.state import Sequencing
from totemd.totem.stats import RingStats
from totemd.wire.packets import PacketType

type Random = Callable[[], float]
"""A source of random numbers in [0, 1). Like time, randomness is injected by the caller."""

FULL_SIZE_MAX: Final = 9000
"""Maximum size in bytes of the packets that test a link for MTU problems."""

_TYPE_OFFSET: Final = 3
_MESSAGE_TYPES: Final = (int(PacketType.MCAST), int(PacketType.BUNDLE), int(PacketType.PROGRESS))


def _ignore(_: object) -> None:
    """Do nothing (the default callback)."""


def _no_fragments() -> int:
    return FULL_SIZE_MAX


class Core:
    """One node's complete Totem protocol state, including membership, message ordering and failure detection."""

    def __init__(
        self,
        nodeid: NodeId,
        parameters: TotemParameters,
        stored_ring_seq: int,
        upper: Upper,
        random: Random,
        emit: Callable[[RingEffect], bool | None],
        ring_seq_margin: int = RING_SEQ_MARGIN,
    ) -> None:
        self.me = nodeid
        self.upper = upper
        self.random = random
        self.budget = Budget(random)
        self.now = 0.0
        self.emit = emit
        # A node processes its own joins and hold cancels like those of its peers. Tokens that it sends to itself bypass
        # the network.
        self.loopback: deque[bytes] = deque()
        self.on_broadcast: Callable[[bytes], None] = _ignore
        """Called after each broadcast other than a message, and after messages too if `copies_messages` is set."""
        self.sends_copies = False
        """Whether this node requests and sends unicast copies where multicast fails."""
        self.copies_messages = False
        self.on_unanswered: Callable[[NodeId], None] = _ignore
        """Called with a sequencer that does not answer this node."""
        self.fragment_size: Callable[[], int] = _no_fragments
        """Returns the size above which the transport splits a packet."""
        self.stats = RingStats()
        self.recorder = Recorder(self.stats)
        self.membership = Membership(nodeid, stored_ring_seq, ring_seq_margin)
        self.records = MemberRecords()
        self.records.provide(capabilities.NETMTU, lambda: b"%d" % self.parameters.netmtu_bytes)
        self.records.provide(capabilities.WINDOW_SIZE, lambda: b"%d" % self.parameters.window_size_packets)
        self.records.provide(capabilities.MAX_MESSAGES, lambda: b"%d" % self.parameters.max_messages_packets)
        self.ordering = Ordering()
        self.sequencing = Sequencing()
        self.traffic = Traffic()
        self.detector = Detector(nodeid, parameters.silence_s)
        self.set_parameters(parameters)

    def set_parameters(self, parameters: TotemParameters) -> None:
        """Apply new timeouts and constants. Running timers keep their deadlines."""
        self.parameters = parameters
        self._hold_s: float = parameters.token_hold_timeout_s
        # A retransmission must not release the token, because the lease is counted from the end of the rest.
        self._guarded_hold_s: float = min(self._hold_s, parameters.token_retransmit_timeout_s)
        self.records.declare(capabilities.SEQUENCER, supported=parameters.direct_token)
        self.traffic.set_failure_timeout(parameters.silence_s or parameters.token_timeout_s)
        self.detector.least_timeout_s = min(self.detector.least_timeout_s, parameters.silence_s)
        self.detector.quarantine.limit_waits(parameters.quarantine_wait_s)
        self.payload_size = parameters.netmtu_bytes - 2 * MCAST_HEADER_SIZE
        self.queue_max = SEND_QUEUE_BYTES // self.payload_size
        heartbeat = (
            parameters.heartbeat_failures_allowed * parameters.token_retransmit_timeout_s
            + parameters.max_network_delay_s
        )
        # A heartbeat timeout longer than the token timeout would never expire first.
        usable = parameters.heartbeat_failures_allowed > 0 and heartbeat < parameters.token_timeout_s
        self.heartbeat_timeout_s = heartbeat if usable else None

    def check(self) -> None:
        """Assert that the ring's protocol state is consistent. The simulator calls this after every input."""
        membership = self.membership
        if membership.has_left:
            return
        operational = membership.state is State.OPERATIONAL and bool(membership.memb)
        membership.check()
        self.ordering.check(operational=operational)
        self.sequencing.check(self.me, self.ordering.aru, operational=operational)
        self.detector.check(membership.memb, operational=operational)

    @property
    def rest_s(self) -> float:
        """How many seconds a node holds the token while the ring is idle. This is at most totem.hold."""
        if not self.detector.guards:
            return self._hold_s
        return min(self.detector.timing.rest_s, self._guarded_hold_s)

    @property
    def keeps_corosync_order(self) -> bool:
        """Whether a local libcpg client must see only orders of events that corosync could show it."""
        return self.parameters.token_for_libcpg and self.sequencing.serves_libcpg

    @property
    def stretch(self) -> float:
        """The factor for timers that repeat a packet: above 1 while this daemon or a peer is short of CPU time."""
        return STRETCH_MAX if self.detector.timing.backs_off else self.budget.stretch(self.now)

    @property
    def full_probe_size(self) -> int:
        """The size of a packet that tests a path's MTU. It fills one datagram: more would only load a slow link."""
        return min(self.payload_size + MCAST_HEADER_SIZE, FULL_SIZE_MAX, self.fragment_size())

    def log(self, level: str, text: str) -> None:
        """Queue a log line."""
        self.emit(Log(level, "TOTEM", text))

    def broadcast(self, data: bytes, *, to_self: bool) -> None:
        """Send a packet to all other nodes. With `to_self`, this node also processes the packet itself."""
        if not self.membership.silent:
            self.emit(Broadcast(data))
            if self.copies_messages or data[_TYPE_OFFSET] not in _MESSAGE_TYPES:
                self.on_broadcast(data)
        if to_self:
            self.loopback.append(data)

    def unicast(self, nodeid: NodeId, data: bytes) -> None:
        """Send a packet to one node, which may be this node itself."""
        if nodeid != self.me:
            self.emit(Unicast(nodeid, data))
        elif self.membership.storing:
            # A token to this node bypasses the network. Like any packet, it must wait until the ring sequence number is
            # on disk, or the number could be reused after a crash.
            self.membership.withhold_token(data)
        else:
            self.loopback.append(data)
