"""What one node knows about the load that the ring puts on the network (protocol/, chapter "Congestion control")."""

from collections import deque
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.limits import MCAST_HEADER_SIZE
from totemd.totem.ordering.congestion import PACKET_BYTES, QUEUEING_S, QUEUEING_SHARE, Baseline, CongestionWindow
from totemd.totem.ordering.flow import BURST_PACKETS

WINDOW_BYTES_MAX: Final = 1 << 20
"""No receive buffer overflows with this much."""
SUBMISSIONS_BYTES_MAX: Final = 1 << 16

# A ring begins with bursts that a port of 1 Mbit/s carries in 0.1 to 0.2 s.
INITIAL_BYTES: Final = 12_000
INITIAL_UPLINK_BYTES: Final = 20_000
"""All unicast copies together, and all members' submissions together."""

DATAGRAM_BYTES: Final = 1380
"""What fits into one Ethernet frame with knet's header and any cipher."""
DATAGRAMS_MAX: Final = 24
"""A packet that takes more datagrams might never get through a queue of 64 KiB."""
PACKETS_PER_WINDOW: Final = 4
"""A window holds at least this many large packets, and the sequencer polls the members as often in it."""

# Under heavy jitter only about two thirds of the reordered messages come that soon, but a lost one hardly ever does.
LATE_SHARE: Final = 0.25
"""The network reorders if more than this share of the requested messages arrive before any answer could."""


class Repairs:
    """The messages that members have requested and got in the current round."""

    def __init__(self) -> None:
        self._sent_at: dict[tuple[NodeId, int], float] = {}
        """When each member was last sent each message."""
        self._now = -inf
        """The time of the request that is being answered."""
        self._round_s = 0.0
        """How long an answer may take to arrive."""
        self._ends_at = -inf
        """The end of the current round."""
        self.sent_bytes = 0
        """The answers to all members in this round."""
        self.member_bytes: dict[NodeId, int] = {}
        """The answers to each member in this round."""
        self.lost_bytes: dict[NodeId, int] = {}
        """What each member has requested in this round."""

    def advance(self, now: float, round_s: float) -> None:
        """Begin a new round if the last one is over."""
        self._now = now
        self._round_s = round_s
        if now >= self._ends_at:
            self._ends_at = now + round_s
            self.sent_bytes = 0
            self.member_bytes = {}
            self.lost_bytes = {}
            self._sent_at = {key: at for key, at in self._sent_at.items() if now < at + round_s}

    def is_on_its_way(self, member: NodeId, seq: int) -> bool:
        """Return whether an earlier copy may still wait in a queue."""
        return self._now < self._sent_at.get((member, seq), -inf) + self._round_s

    def note_sent(self, member: NodeId, seq: int, size_bytes: int) -> None:
        self.sent_bytes += size_bytes
        self.member_bytes[member] = self.member_bytes.get(member, 0) + size_bytes
        self._sent_at[member, seq] = self._now


class Reordering:
    """Judges from the last requested messages whether a gap means that the network has only reordered them."""

    def __init__(self) -> None:
        # The messages of one request arrive in the order of their delay, so the last few often look lost.
        # The memory therefore holds a whole request, and all entries have the same weight.
        self._was_late: deque[bool] = deque(maxlen=BURST_PACKETS)

    def note(self, *, was_late: bool) -> None:
        """Record whether a requested message has arrived before any answer could."""
        self._was_late.append(was_late)

    @property
    def is_likely(self) -> bool:
        return sum(self._was_late) > LATE_SHARE * len(self._was_late)


class Traffic:
    """The congestion windows, and the bookkeeping of the token's rotations and of repairs."""

    def __init__(self) -> None:
        self.has_multicast = True
        """False if the transport sends a unicast copy of each broadcast to each node."""
        self.window = CongestionWindow(WINDOW_BYTES_MAX)
        """For messages and their retransmissions, whoever orders them."""
        self.shared = CongestionWindow(WINDOW_BYTES_MAX)
        """For all senders together in a rotation of the token. It also grows with the others' turns."""
        self.submissions = CongestionWindow(SUBMISSIONS_BYTES_MAX)
        """For this node's pending submissions."""
        self.reordering = Reordering()
        self.begin_ring(1)

    def begin_ring(self, members: int) -> None:
        others = max(1, members - 1)
        self.copies = 1 if self.has_multicast else others
        """How often a broadcast passes this node's uplink."""
        self.window.restart(min(INITIAL_BYTES, INITIAL_UPLINK_BYTES // self.copies))
        self.shared.restart(self.window.size_bytes)
        self.submissions.restart(max(2 * PACKET_BYTES, INITIAL_UPLINK_BYTES // others))
        # The token
        self.lap = Baseline()
        """How long a rotation takes without load."""
        self.lap_begun_at = inf
        """When the token last visited; inf if it may have rested since."""
        self.lap_seq = 0
        """The token's `seq` when it last arrived."""
        self.lap_added_bytes = 0
        """The message window's `added_bytes` at that time."""
        self.own_bytes = 0
        """What this node has multicast at its last visit."""
        self.room_bytes = 0
        """What it may still multicast at this visit."""
        self.credit_bytes = 2 * PACKET_BYTES
        """Its unused fair share, with which a short queue goes out although the window is full."""
        self.passed_turns = 0
        """The visits in a row at which it has waited for more room."""
        # Gap requests and their answers
        self.requested_at: dict[int, float] = {}
        """When this node first requested each missing message, or would have if the network kept the order."""
        self.caught_up_at = -inf
        """When this node last asked the other members of a minority for their latest messages."""
        self.repairs = Repairs()
        self.overflowed_packets = 0
        """Repairs after an overflow. The token reports them to the other senders."""

    @property
    def paced_s(self) -> float:
        """The wait before a further repetition: several losses in a row are less likely than a queue."""
        return self.window.target_s / 3

    def may_repair(self, member: NodeId, size_bytes: int) -> bool:
        """Return whether the member's port and this node's uplink have room for another answer in this round."""
        window_bytes = self.window.size_bytes
        fits_port = self.repairs.member_bytes.get(member, 0) + size_bytes <= window_bytes
        # The window counts a broadcast once, however many copies of it the uplink carries.
        fits_uplink = self.repairs.sent_bytes + size_bytes <= window_bytes * self.copies
        return fits_port and fits_uplink

    def set_failure_timeout(self, seconds: float) -> None:
        target_s = min(QUEUEING_S, seconds / QUEUEING_SHARE)
        self.window.target_s = target_s
        self.shared.target_s = target_s
        self.submissions.target_s = target_s


def payload_limit(window_bytes: int) -> int:
    """Return the size to which larger packets are cut, so that a window holds several."""
    datagrams = window_bytes // (PACKETS_PER_WINDOW * DATAGRAM_BYTES)
    datagrams = max(1, min(DATAGRAMS_MAX, datagrams))
    return datagrams * DATAGRAM_BYTES - MCAST_HEADER_SIZE
