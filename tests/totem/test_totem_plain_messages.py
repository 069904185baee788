"""The fast path for message batches yields the same state and deliveries as the general path."""

from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import totemd.totem.ring
from totemd.ids import NodeId, RingId
from totemd.totem.core import Core
from totemd.totem.membership.state import State
from totemd.totem.ordering.fast_messages import take_in_order
from totemd.totem.ring import Ring
from totemd.wire.packets import Mcast, decode_packet, encode_mcast
from worlds.ring_twins import Recorder, hand_on, state_of, twin_of

pytestmark = pytest.mark.slow

Datagrams = list[tuple[bytes, NodeId | str]]

SENDERS: dict[NodeId | str, NodeId] = {str(nodeid): nodeid for nodeid in range(1, 5)}


def ring_of(core: Core) -> Ring:
    """Wrap an existing core in a new Ring."""
    ring = Ring.__new__(Ring)
    ring._core = core
    return ring


def state_after_batch(core: Core) -> dict[str, object]:
    """Return the state with only the time of the term's clock, which takes one reading per batch."""
    state: dict[str, Any] = state_of(core)
    state["sequencing"]["term"]["clock"] = core.sequencing.term.clock.microseconds(core.now)
    return state


def one_by_one(core: Core, datagrams: Datagrams) -> None:
    """Receive each datagram through the general path, as the gate and the ring do."""
    ring = ring_of(core)
    for data, source in datagrams:
        packet = decode_packet(data)
        assert isinstance(packet, Mcast)
        if int(source) != core.me:
            ring.receive(packet, core.now)


def in_runs(core: Core, datagrams: Datagrams) -> int:
    """Receive datagrams in batches, as the node does; return how many took the fast path."""
    ring, at, plain = ring_of(core), 0, 0
    while at < len(datagrams):
        taken = ring.receive_plain_messages(datagrams, at, SENDERS, core.now)
        if not taken:
            one_by_one(core, datagrams[at : at + 1])
        at += taken or 1
        plain += taken
    return plain


class Comparison:
    """Replaces `take_in_order`, and compares each batch with the general path on a copy of the core."""

    def __init__(self) -> None:
        self.taken = self.left = 0

    def __call__(self, core: Core, datagrams: Datagrams, begin: int, senders: Any) -> int:
        before, _, _ = twin_of(core)
        twin, twin_effects, twin_calls = twin_of(core)
        upper, emit = core.upper, core.emit
        effects: list[Any] = []
        core.upper = recorder = Recorder(upper.waits_for_token())
        core.emit = effects.append
        taken = take_in_order(core, datagrams, begin, senders)
        core.upper, core.emit = upper, emit
        if not taken:
            assert state_of(core) == state_of(before)
            self.left += 1
        one_by_one(twin, datagrams[begin : begin + taken])
        assert effects == twin_effects
        assert recorder.events == twin_calls.events
        assert state_of(core) == state_of(twin)
        self.taken += taken
        hand_on(effects, recorder, emit, upper)
        return taken


def test_message_fast_path_matches_the_full_path(make_cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    comparison = Comparison()
    monkeypatch.setattr(totemd.totem.ring, "take_in_order", comparison)
    for seed in range(6):
        random = Random(seed)
        cluster = make_cluster(2 + seed % 3, seed=seed)
        cluster.start()
        assert cluster.run(30.0, cluster.formed)
        cluster.run(0.005)
        cluster.loss = 0.05 * (seed % 2)
        for number in range(60):
            for _ in range(random.choice((1, 1, 1, 5))):
                member = cluster.members[random.randrange(len(cluster.members)) + 1]
                member.send(b"%d" % number, safe=random.random() < 0.1)
            cluster.run(random.uniform(0.0005, 0.004))
    assert comparison.taken > 100
    assert comparison.left > 100


def a_ring_of_three(make_cluster: Any) -> Core:
    cluster = make_cluster(3, seed=4)
    cluster.start()
    assert cluster.run(30.0, cluster.formed)
    cluster.run(0.05)
    core: Core = cluster.members[2].ring.core
    assert core.membership.state is State.OPERATIONAL
    return core


CHANGES = st.fixed_dictionaries(
    {},
    optional={
        "sender": st.integers(1, 4),
        "kind": st.integers(0, 3),
        "skip": st.integers(-2, 3),
        "ring": st.sampled_from([-4, 4]),
        "guarantee": st.integers(0, 2),
        "source": st.integers(1, 4),
    },
)


def test_batches_with_interleaved_packets_match_single_processing(make_cluster: Any) -> None:
    ring_of_three = a_ring_of_three(make_cluster)

    @given(
        changes=st.lists(CHANGES, min_size=1, max_size=30),
        order=st.randoms(use_true_random=False),
        shuffles=st.booleans(),
        sequencer=st.sampled_from([0, 1, 3]),
    )
    @settings(max_examples=150, deadline=None)
    def play(changes: list[dict[str, int]], order: Random, shuffles: bool, sequencer: NodeId) -> None:
        core, _, _ = twin_of(ring_of_three)
        core.sequencing.term.sequencer = sequencer
        seq, datagrams = core.ordering.high, []
        for number, change in enumerate(changes):
            seq = max(0, seq + 1 + change.get("skip", 0))
            sender: NodeId = change.get("sender", 1 + 2 * (number % 2))
            ring = RingId(core.membership.ring.rep, core.membership.ring.seq + change.get("ring", 0))
            guarantee = change.get("guarantee", 0)
            data = encode_mcast(sender, change.get("kind", 2), seq, number, ring, guarantee, b"%d" % number)
            datagrams.append((data, str(change.get("source", sender))))
        if shuffles:
            order.shuffle(datagrams)
        one, one_effects, one_calls = twin_of(core)
        two, two_effects, two_calls = twin_of(core)
        one_by_one(one, datagrams)
        in_runs(two, datagrams)
        assert two_effects == one_effects
        assert two_calls.events == one_calls.events
        assert state_after_batch(two) == state_after_batch(one)

    play()


def test_a_batch_in_sequence_is_taken_whole(make_cluster: Any) -> None:
    core = a_ring_of_three(make_cluster)
    datagrams = [
        (encode_mcast(1, 2, core.ordering.high + 1 + number, number, core.membership.ring, 0, b"%d" % number), "1")
        for number in range(50)
    ]
    twin, _, calls = twin_of(core)
    assert in_runs(twin, datagrams) == 50
    assert [arguments[1] for _, arguments in calls.calls] == [b"%d" % number for number in range(50)]


def test_a_batch_stops_at_the_window_limit(make_cluster: Any) -> None:
    """If a member keeps sending without the token, the window limit is the same as for single messages."""
    core = a_ring_of_three(make_cluster)
    datagrams = [
        (encode_mcast(1, 2, core.ordering.high + 1 + number, number, core.membership.ring, 0, b""), "1")
        for number in range(16_500)
    ]
    one, _, _ = twin_of(core)
    two, _, _ = twin_of(core)
    one_by_one(one, datagrams)
    in_runs(two, datagrams)
    assert len(two.ordering.window) == len(one.ordering.window) < 16_384
    assert state_after_batch(two) == state_after_batch(one)
