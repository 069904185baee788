"""A formed cluster of rings whose packets are recorded, and whose deliveries are judged."""

from collections import defaultdict
from dataclasses import replace
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise

from totemd.totem.api import MembershipKind
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.effects import Broadcast, Unicast
from totemd.wire.packets import Mcast, decode_packet

HOP_S = 0.001


class WatchedRing:
    """Node 1 begins as the sequencer, and the token rests there. Each message is named by a rising number."""

    def __init__(self, make_cluster, nodes=3, *, seed=0, **parameters):
        self.cluster = cluster = make_cluster(nodes, seed=seed)
        self.nodes = tuple(cluster.members)
        self.packets = []
        self.sent = {nodeid: [] for nodeid in self.nodes}
        self.safe = set()
        cluster.parameters = replace(cluster.parameters, **parameters)
        cluster.delays_s = (HOP_S, HOP_S)
        cluster.start()
        assert self.run(10, lambda: cluster.formed() and self.core(1).ordering.parked), "the token never rests"
        self.run(30 * HOP_S)
        cluster.on_effect = self._record

    def _record(self, source, effect):
        if isinstance(effect, (Broadcast, Unicast)):
            self.packets.append((source, decode_packet(effect.data)))

    def core(self, nodeid):
        return self.cluster.members[nodeid].ring.core

    def run(self, seconds, until=lambda: False):
        """Like `RingNetwork.run`, but check the invariants after every input."""

        def checked():
            for member in self.cluster.members.values():
                member.ring.core.check()
            return until()

        return self.cluster.run(seconds, checked)

    def send(self, nodeid, count=1, *, safe=False, size=0):
        for _ in range(count):
            number = sum(map(len, self.sent.values()))
            if self.cluster.members[nodeid].send((b"%d" % number).ljust(size), safe=safe):
                self.sent[nodeid].append(number)
                if safe:
                    self.safe.add(number)

    def lose(self, kind=(), *, source=None, target=None):
        """From now on, lose exactly the packets of these classes on this path; without arguments, none."""
        self.cluster.drop = lambda sender, receiver, data: (
            source in (None, sender) and target in (None, receiver) and isinstance(decode_packet(data), kind)
        )

    def inject(self, nodeid, packet):
        member = self.cluster.members[nodeid]
        member.ring.receive(packet, self.cluster.now)
        self.cluster.perform(member)

    def configure(self, nodeid, **parameters):
        self.cluster.members[nodeid].ring.set_parameters(replace(self.core(nodeid).parameters, **parameters))

    def gather(self, nodeid):
        member = self.cluster.members[nodeid]
        member.ring.gather_again(Cause(CauseKind.REQUESTED), self.cluster.now)
        self.cluster.perform(member)

    def seen(self, kind, source=None):
        return [packet for sender, packet in self.packets if isinstance(packet, kind) and source in (None, sender)]

    def sequencers(self):
        return {self.core(nodeid).sequencing.term.sequencer for nodeid in self.nodes}

    def delivered(self, nodeid):
        return [int(payload) for _, payload in self.cluster.members[nodeid].messages]

    def all_delivered(self):
        count = sum(map(len, self.sent.values()))
        return all(len(member.messages) == count for member in self.cluster.members.values())

    def heal(self):
        """End all faults, and wait until a further message of each node has reached all nodes."""
        self.lose()
        self.cluster.partition()
        self.cluster.loss = 0.0
        for _ in range(8):
            assert self.run(30, self.cluster.formed), "no ring forms"
            if self._exchange():
                return
        raise AssertionError("the ring is blocked, keeps changing, or keeps losing messages")

    def _exchange(self):
        for nodeid in self.nodes:
            self.send(nodeid)
        last = {numbers[-1] for numbers in self.sent.values()}
        for _ in range(100):
            if self.run(0.02, lambda: not self.cluster.formed()):
                return False
            if all(last.issubset(self.delivered(nodeid)) for nodeid in self.nodes):
                return True
        return False

    def judge(self):
        """Heal the cluster, and check the promises of the chapters "Ordering" and "Recovery"."""
        self.heal()
        numbered = {}
        for message in self.seen(Mcast):
            assert numbered.setdefault((message.ring, message.seq), message.raw) == message.raw, "a number is reused"
        order = TopologicalSorter()
        for nodeid in self.nodes:
            own = [int(payload) for sender, payload in self.cluster.members[nodeid].messages if sender == nodeid]
            assert own == self.sent[nodeid], f"self-delivery on node {nodeid}"
            for earlier, later in pairwise(self.delivered(nodeid)):
                order.add(later, earlier)
        try:
            order.prepare()
        except CycleError as error:
            raise AssertionError(f"contradictory orders: {error.args[1]}") from None
        self._judge_rings()

    def _judge_rings(self):
        home = {}
        for ring, spans in self._spans().items():
            longest = max((regular for regular, _, _ in spans), key=len)
            companions = {}
            for regular, transitional, following in spans:
                both = regular + transitional
                assert regular == longest[: len(regular)], "a gap"
                assert companions.setdefault(following, both) == both, "virtual synchrony"
                assert self.safe.intersection(longest) <= set(both), "safe delivery"
                assert all(home.setdefault(number, ring) == ring for number in both), "delivered in two rings"
            for regular, transitional, _ in spans:
                both = set(regular + transitional)
                for numbers in self.sent.values():
                    arrived = [number in both for number in numbers if home.get(number) == ring]
                    assert arrived == sorted(arrived, reverse=True), "a gap in a sender's messages"

    def _spans(self):
        """Return for each ring what each member delivered in it: (regular, transitional, the member's next ring)."""
        spans = defaultdict(list)
        for member in self.cluster.members.values():
            ring, parts = None, [[]]
            for entry in member.log:
                if isinstance(entry, tuple):
                    parts[-1].append(int(entry[1]))
                elif entry.kind is MembershipKind.TRANSITIONAL:
                    parts.append([])
                else:
                    spans[ring].append((*parts, entry.ring))
                    ring, parts = entry.ring, [[]]
            spans[ring].append((parts[0], [], None))
        return spans
