"""Generated workloads and faults leave one order, and no packet of a member stops a ring."""

from itertools import permutations
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test
from watched_ring import HOP_S, WatchedRing

from totemd.totem.membership.state import State
from totemd.totem.ordering.sequence import MASK
from totemd.totem.sequencing.state import PENDING_MAX
from totemd.wire.packets import (
    GUARANTEE_APPOINTMENT,
    ORDINARY,
    Gap,
    HoldCancel,
    Mcast,
    OrfToken,
    decode_packet,
    encode_mcast,
)
from totemd.wire.sequencing import STAMP_MAX, Progress, Refusal, Submission

KINDS = (Mcast, Mcast, Submission, Refusal, Progress, Gap, HoldCancel, OrfToken)
SEEDS = [*range(5), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(5, 60))]


def uneven_ring(make_cluster, seed, nodes):
    """Return a ring whose links have unequal delays, and may lose, duplicate and reorder packets."""
    random = Random(seed)
    ring = WatchedRing(make_cluster, nodes, seed=seed, seqno_unchanged_const_rotations=3)
    cluster = ring.cluster
    cluster.extra_delay_s = {path: random.choice((0, 0, 1, 4)) * HOP_S for path in permutations(ring.nodes, 2)}
    cluster.delays_s = (HOP_S, random.choice((1, 2, 5)) * HOP_S)
    cluster.loss, cluster.duplication = random.choice((0, 0.02, 0.1)), random.choice((0, 0.2))
    return ring


def talk(ring, random, steps):
    """Send from several nodes. Long queues move the right to order, and outages give it to the token."""
    senders = random.sample(ring.nodes, random.randint(2, len(ring.nodes)))
    for _ in range(steps):
        count = random.choices((1, 3, PENDING_MAX + 1), (30, 6, 1))[0]
        ring.send(random.choice(senders), count, safe=random.random() < 0.1)
        if random.random() < 0.1:
            ring.lose(random.choice(KINDS), target=random.choice(ring.nodes))
        ring.run(random.choices((0.2, 2, 100), (15, 15, 1))[0] * random.random() * HOP_S)


def split(ring, random):
    sides = {nodeid: random.randrange(3) for nodeid in ring.nodes}
    ring.cluster.partition(*(tuple(nodeid for nodeid in sides if sides[nodeid] == side) for side in range(3)))


def cut_off_sequencer(ring, random):
    """Let the sequencer order submissions that few members see, and then isolate it. Return the other nodes."""
    sequencer = max(ring.sequencers()) or 1
    others = tuple(nodeid for nodeid in ring.nodes if nodeid != sequencer)
    loss = {nodeid: random.choice((0.2, 0.6, 1)) for nodeid in others}
    ring.cluster.drop = lambda source, target, data: random.random() < (loss[target] if source == sequencer else 0.2)
    talk(ring, random, 10)
    ring.lose()
    ring.cluster.partition((sequencer,), others)
    return others


@pytest.mark.parametrize("seed", SEEDS)
def test_one_order_across_partitions(make_cluster, seed):
    random = Random(f"faults {seed}")
    ring = uneven_ring(make_cluster, seed, random.randint(3, 5))
    talk(ring, random, 40)
    random.choice((split, cut_off_sequencer))(ring, random)
    talk(ring, random, 5)
    ring.lose()
    ring.run(random.choice((0.5, 1.5, 3, 3)))
    ring.judge()


@pytest.mark.parametrize("seed", SEEDS)
def test_one_order_if_only_some_members_complete_the_recovery(make_cluster, seed):
    random = Random(f"faults {seed}")
    ring = uneven_ring(make_cluster, seed, random.randint(3, 5))
    talk(ring, random, 5)
    others = [ring.core(nodeid).membership for nodeid in cut_off_sequencer(ring, random)]
    ring.cluster.loss = 0
    assert ring.run(10, lambda: all(each.state is State.RECOVERY for each in others))
    installers = random.randrange(1, len(others))
    ring.cluster.drop = lambda *_: sum(each.state is State.OPERATIONAL for each in others) >= installers
    assert ring.run(5, lambda: any(each.state is State.GATHER for each in others))
    assert sum(each.memb != ring.nodes for each in others) == installers
    ring.lose()
    split(ring, random)
    ring.run(4)
    ring.judge()


def test_any_sequence_of_faults_leaves_one_order(make_cluster):
    places = st.integers(0, 3)

    class Machine(RuleBasedStateMachine):
        ring = None

        @initialize(nodes=st.integers(1, 4), seed=st.integers(0, 1 << 16))
        def form(self, nodes, seed):
            self.ring = uneven_ring(make_cluster, seed, nodes)

        def node(self, place):
            return place % len(self.ring.nodes) + 1

        @rule(senders=st.lists(places, max_size=3), count=st.sampled_from((1, 1, 2, PENDING_MAX)), safe=st.booleans())
        def send(self, senders, count, safe):
            for place in senders:
                self.ring.send(self.node(place), count, safe=safe)
                self.ring.run(HOP_S / 5)

        @rule(hops=st.sampled_from((1, 4, 20, 300)))
        def wait(self, hops):
            self.ring.run(hops * HOP_S)

        @rule(kind=st.sampled_from(((), object, *KINDS)), place=places)
        def lose(self, kind, place):
            self.ring.lose(kind, target=self.node(place))

        @rule(place=places, enabled=st.booleans())
        def configure(self, place, enabled):
            self.ring.configure(self.node(place), direct_token=enabled)

        @rule(place=places)
        def gather(self, place):
            self.ring.gather(self.node(place))

        def teardown(self):
            if self.ring is not None:
                self.ring.judge()

    run_state_machine_as_test(Machine, settings=settings(max_examples=25, stateful_step_count=25, deadline=None))


def arbitrary_packet(random, sender, core):
    """Return a well-formed packet with numbers that are right, nearly right or absurd."""

    def near(number):
        return (number + random.choice((0, 0, 0, 0, 1, -1, 3, 600, 1 << 31))) & MASK

    ring, term, aru = core.membership.ring, core.sequencing.term, core.ordering.aru
    stamp = random.choice((0, term.last_stamp + 1, 1 << 32, STAMP_MAX))
    flags = random.random() < 0.5, random.random() < 0.5
    appointee = random.randint(0, 4).to_bytes(random.choice((1, 4, 9)), "little")
    index = near(term.expected.get(sender, 0))
    packets = (
        Submission(sender, ring, near(term.number), index, stamp, random.choice((-1, 1 << 30)), *flags, b"-1"),
        Refusal(sender, ring, near(term.number), near(term.submitted - 1), stamp),
        Progress(sender, ring, near(aru), near(aru), flags[0]),
        Gap(sender, ring, near(aru), random.randint(0, 255)),
        decode_packet(encode_mcast(sender, ORDINARY, near(aru + 1), 0, ring, GUARANTEE_APPOINTMENT, appointee, stamp)),
    )
    return random.choice(packets)


@given(seed=st.integers(0, 1 << 16), count=st.integers(1, 12))
@settings(max_examples=40, deadline=None)
def test_the_ring_continues_or_reforms_whatever_a_member_claims(make_cluster, seed, count):
    random = Random(seed)
    # A false acknowledgement releases a message that a member lacks. Only [ORD-14] or the detector ends that ring.
    ring = WatchedRing(make_cluster, silence_s=random.choice((0.0, 1.0)), fail_recv_const_rotations=100)
    for _ in range(count):
        sender, target = random.sample(ring.nodes, 2)
        ring.inject(target, arbitrary_packet(random, sender, ring.core(target)))
        ring.send(random.choice(ring.nodes))
        ring.run(random.choice((0.1, 1, 10)) * HOP_S)
    # A false appointment takes the number of a message, which is then lost, as with any false mcast.
    ring.run(1)
    ring.heal()
