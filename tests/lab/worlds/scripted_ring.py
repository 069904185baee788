"""One production ring in an installed configuration, for tests that play all other members packet by packet."""

from dataclasses import replace
from itertools import product
from typing import Any, NamedTuple

from totemd.config.model import TotemParameters
from totemd.ids import RingId
from totemd.totem.effects import Broadcast, Unicast
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
from totemd.wire.packets import (
    GUARANTEE_AGREED,
    GUARANTEE_APPOINTMENT,
    ORDINARY,
    OrfToken,
    decode_packet,
    encode_mcast,
    unbundled,
)
from totemd.wire.sequencing import ASKS_SHIFT, Progress, Submission
from worlds.ring_twins import Recorder

RING = RingId(1, 400)
OTHER_RINGS = (RingId(1, 396), RingId(1, 404), RingId(2, 400))
ALL = 0
"""The target of a broadcast."""
HEADER = 45
BOTH = (False, True)

# Sums of these times are exact, so a test can hit a boundary.
START = 64.0
ROUND_TRIP_S = 1 / 256
TICK_S = 1 / (1 << 20)


class Sent(NamedTuple):
    after_s: float
    target: int
    packet: Any


def subsets(items):
    for chosen in product(BOTH, repeat=len(items)):
        yield [item for item, is_chosen in zip(items, chosen, strict=True) if is_chosen]


def mcast(seq, sender=1, guarantee=GUARANTEE_AGREED, payload=None, *, number=0, asks=0, clock_us=0, ring=RING):
    """Return a message, whose payload is by default its sequence number."""
    payload = b"%d" % seq if payload is None else payload
    marks = clock_us | asks << ASKS_SHIFT
    return decode_packet(encode_mcast(sender, ORDINARY, seq, number, ring, guarantee, payload, marks))


def appointment(seq, sequencer):
    return mcast(seq, 1, GUARANTEE_APPOINTMENT, sequencer.to_bytes(4, "little"))


def submission(sender, index, stamp, **fields):
    """Return a submission for the first term, whose payload is by default its stamp."""
    return replace(Submission(sender, RING, 1, index, stamp, index, False, False, b"%d" % stamp), **fields)


class ScriptedNode(Recorder):
    """Node `me` of the members 1 to `nodes`. With a `sequencer`, message 1 has appointed it, and is stable."""

    def __init__(self, nodes=3, me=1, *, sequencer=0, capable=True, waits=False, **parameters):
        super().__init__(waits)
        self.now = START
        self.sent = []
        self.effects = []
        self.ring = Ring(me, TotemParameters(**parameters), RING.seq, self, lambda: 0.5, self._emit)
        self.core = core = self.ring.core
        self.peers = [nodeid for nodeid in range(1, nodes + 1) if nodeid != me]
        self._token_seq = 1000
        core.now = START
        membership = core.membership
        membership.memb = membership.new_memb = tuple(range(1, nodes + 1))
        membership.proc = dict.fromkeys(membership.memb)
        membership.ring = membership.old_ring = RING
        membership.token_ring_seq = RING.seq
        membership.state = State.OPERATIONAL
        membership.settled = True
        core.ordering.begin_recovery(START)
        core.ordering.begin_ring(0)
        core.ordering.synchronized()
        core.ordering.expect_token_by(START + 1000)
        core.traffic.begin_ring(nodes)
        core.sequencing.begin_ring(0, me - 1, capable=capable)
        core.sequencing.round_trip.note_lap(ROUND_TRIP_S * nodes / 2, nodes)
        if sequencer:
            core.ordering.safe_up_to = 1
            self.receive(appointment(1, sequencer))
        self.sent.clear()
        self.calls.clear()

    def _emit(self, effect):
        self.effects.append(effect)
        if isinstance(effect, Broadcast | Unicast):
            target = effect.nodeid if isinstance(effect, Unicast) else ALL
            self.sent += [Sent(self.now - START, target, decode_packet(data)) for data in unbundled(effect.data)]

    @property
    def delivered(self):
        return [arguments[1] for name, arguments in self.calls if name == "packet_delivered"]

    def take(self, kind):
        """Return what has been sent of this class since the last call."""
        taken = [sent for sent in self.sent if isinstance(sent.packet, kind)]
        self.sent = [sent for sent in self.sent if not isinstance(sent.packet, kind)]
        return taken

    def packets(self, kind):
        return [sent.packet for sent in self.take(kind)]

    def wait(self, seconds):
        """Run each timer at its deadline."""
        end = self.now + seconds
        for _ in range(1000):
            self.core.sequencing.check(
                self.core.me, self.core.ordering.aru, operational=self.ring.state is State.OPERATIONAL
            )
            if self.ring.next_deadline() > end:
                self.now = self.core.now = end
                return
            self.now = max(self.now, self.ring.next_deadline())
            self.ring.handle_timer(self.now)
        raise AssertionError("a timer keeps expiring")

    def receive(self, *packets):
        """Handle one batch of packets."""
        for packet in packets:
            self.ring.receive(packet, self.now)
        self.wait(0)

    def send(self, count=1, size=1, *, safe=False, needs_confirmation=True):
        """Queue packets that have one message each."""
        payload = b"\0\0\0\0\0\0\1".ljust(size, b"\0")[:size]
        for _ in range(count):
            assert self.ring.submit(payload, safe, needs_confirmation=needs_confirmation)
        self.wait(0)

    def report(self, senders, aru=None, stable=0):
        """Receive acknowledgements, by default for all messages."""
        aru = self.core.ordering.aru if aru is None else aru
        self.receive(*[Progress(sender, RING, aru, stable, False) for sender in senders])

    def token(self, **fields):
        """Return a new token, which by default says that all members have what this node has."""
        self._token_seq += len(self.peers) + 1
        ordering = self.core.ordering
        usual = OrfToken(
            self.peers[-1], 0, ordering.high, self._token_seq, ordering.aru, 0, self.ring.ring, 0, 0, 0, ()
        )
        return replace(usual, **fields)

    def visit(self, **fields):
        """Receive a new token, and return the forwarded one, or None."""
        self.take(OrfToken)
        self.receive(self.token(**fields))
        forwarded = self.packets(OrfToken)
        return forwarded[0] if forwarded else None
