"""Rings go on by unicast where multicast fails, and avoid the unicast paths that fail."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from markers import slow
from simulator.history import Delivered, QuorumChanged
from simulator.verbs import will
from totemd.node.paths.reception import PROBATION_S, Reception
from totemd.totem.membership import merging
from totemd.wire import routes
from totemd.wire.packets import HoldCancel, PacketType, decode_packet
from totemd.wire.routes import CopyRequest, Wanted
from worlds.node_world import World

FAILURE_S = 1.0
BROADCAST_TYPES = {*routes.MARKED_TYPES, PacketType.MCAST}


class Ring(World):
    """A cluster with production timeouts, which notes the broadcasts' types that go by unicast."""

    def __init__(self, count, *totem):
        super().__init__(count, totem=(("token", "3000"), ("silence", "1000"), ("seqno_unchanged_const", "2"), *totem))
        self.unicasts = []

    def start(self, nodeid):
        super().start(nodeid)
        self.lives[nodeid].node.paths.enable()

    def form(self, within_s=3 * FAILURE_S):
        for nodeid in self.hosts:
            if nodeid not in self.lives or not self.lives[nodeid].alive:
                self.start(nodeid)
        assert self.run(within_s, lambda: self.settled() and all(life.node.has_quorum for life in self.living))
        return self

    def arrivals(self, network, source, target, data, *, unicast):
        if unicast and data[3] in BROADCAST_TYPES:
            self.unicasts.append((target, data[3]))
        return super().arrivals(network, source, target, data, unicast=unicast)

    def stop_multicast(self, nodes=()):
        self.network.stop_multicast(",".join(map(str, nodes or self.hosts)), "0")

    def warned(self, kind):
        """Return the nodes that have a warning of this kind."""
        found = {life.nodeid: life.node.status()["warnings"] for life in self.living}
        return {nodeid for nodeid, warnings in found.items() if any(each["kind"] == kind for each in warnings)}

    def delivery_s(self, sender, receivers, size=30):
        """Send a message, and return how long it takes to reach the `receivers`."""
        began, seen = self.now, len(self.history)
        assert self.send(sender, size) or self.run(10, lambda: self.send(sender, size))

        def times():
            events = (event for event in self.history[seen:] if isinstance(event, Delivered))
            return {event.node: event.time for event in events if event.message[0] == self.lives[sender].number}

        assert self.run(10, lambda: times().keys() >= set(receivers))
        return max(times()[nodeid] for nodeid in receivers) - began

    def lost_quorum(self, since):
        changes = (event for event in self.history if isinstance(event, QuorumChanged))
        return {event.node for event in changes if event.time > since and not event.quorate}


@pytest.mark.parametrize("cipher", ["aes128", *slow("none")])
@pytest.mark.parametrize(("count", "deaf"), [(2, ()), (3, (1,)), (3, (2, 3)), *slow((5, ()))])
def test_a_cold_start_needs_no_multicast(count, deaf, cipher):
    """[CUT-32] [CUT-33] [CUT-36]"""
    ring = Ring(count, ("crypto_cipher", cipher))
    ring.stop_multicast(deaf)
    assert ring.form().run(12, lambda: ring.warned("multicast") == set(ring.hosts))
    assert max(ring.delivery_s(nodeid, ring.hosts) for nodeid in ring.hosts) < 0.02


@pytest.mark.parametrize("noticed_s", [0, *slow(15)])
@pytest.mark.parametrize("how", ["leave", "will", "crash"])
@pytest.mark.parametrize("count", [3, pytest.param(16, marks=pytest.mark.slow)])
def test_a_restart_without_multicast_costs_no_quorum(count, how, noticed_s):
    """[CUT-35]"""
    ring = Ring(count, ("crypto_cipher", "aes128")).form()
    ring.run(3)
    ring.stop_multicast()
    since, others = ring.now, set(ring.hosts) - {1}
    ring.run(noticed_s)
    if how == "will":
        will(ring, ring.lives[1], 1, 0, 0)
    else:
        getattr(ring, how)(1)
    assert ring.delivery_s(2, others) < (3 if how == "crash" else 1.2) * FAILURE_S
    assert ring.run(1, lambda: not ring.lives[1].alive)
    ring.form()
    assert ring.lost_quorum(since) <= {1}
    ring.check()


@pytest.mark.slow
@pytest.mark.parametrize(("formed_s", "lost_s"), [(0.3, 0), (0.3, 0.3), (0.45, 0)])
@pytest.mark.parametrize("count", [3, 5, 16])
def test_late_daemons_without_multicast_keep_quorum_when_a_node_leaves(count, formed_s, lost_s):
    """[BACK-4] They have just heard each other, and must not put the silence down to their lateness."""
    ring = Ring(count, ("crypto_cipher", "aes128")).form()
    for life in ring.living:
        life.node.ring.core.detector.back_off(life.node.now, for_peer=False)
    ring.run(formed_s)
    ring.stop_multicast()
    since = ring.now
    ring.run(lost_s)
    ring.leave(1)
    ring.run(4)
    assert ring.lost_quorum(since) <= {1}
    assert ring.delivery_s(2, set(ring.hosts) - {1}) < 0.1


def unnoticed_silence():
    """Return an idle pair that has had no multicast for half a second, and has not asked for copies yet."""
    ring = Ring(2).form()
    ring.run(1)
    ring.stop_multicast()
    ring.unicasts.clear()
    ring.run(0.5)
    assert not ring.unicasts
    return ring.lives[1].node, ring.lives[2].node


def test_a_single_copy_does_not_postpone_the_next_request(monkeypatch):
    node, peer = unnoticed_silence()
    asked = []
    monkeypatch.setattr(node.paths.fallback, "_ask", lambda nodeid, _: asked.append(nodeid))
    node.paths.fallback.accepts(2, routes.marked(merging.merge_detect(peer.ring.core), routes.COPY))
    node.paths.fallback._inquire([2], silent_s=0.2)
    assert asked == [2]


@pytest.mark.parametrize(("is_waiting", "has_quorum"), [(True, True), (True, False), (False, True)])
def test_only_a_waiting_node_with_quorum_asks_between_heartbeats(monkeypatch, is_waiting, has_quorum):
    """[BACK-4] Other requests would add to an overload, and save no lease."""
    node, _ = unnoticed_silence()
    asked = []
    monkeypatch.setattr(node.paths.fallback, "_ask", lambda nodeid, _: asked.append(nodeid))
    monkeypatch.setattr(node.ring.core.detector.voting, "claims_quorum", lambda: has_quorum)
    node.ring.core.detector.active = is_waiting
    node.paths.fallback._check_answers()
    assert asked == ([2] if is_waiting and has_quorum else [])


@pytest.mark.slow
def test_a_healthy_ring_sends_no_copies_and_a_repaired_one_ends_them():
    """[CUT-34]"""
    ring = Ring(3).form()
    ring.run(20)
    # A gap request may bring a message by unicast.
    assert {kind for _, kind in ring.unicasts} <= {PacketType.MCAST}
    installed = ring.lives[1].node.ring.ring
    ring.stop_multicast([3])
    assert ring.run(20, lambda: ring.warned("multicast") == {1, 2, 3})
    assert {target for target, kind in ring.unicasts if kind == PacketType.BEAT} == {3}
    ring.network.restore_multicast()
    ring.run(PROBATION_S - 1)
    assert ring.warned("multicast") == {1, 2, 3}
    ring.run(7)
    ring.unicasts.clear()
    ring.delivery_s(1, ring.hosts)
    ring.run(20)
    assert (ring.unicasts, ring.warned("multicast"), ring.lives[1].node.ring.ring) == ([], set(), installed)


@given(st.lists(st.tuples(st.booleans(), st.floats(0.4, 20)), max_size=60))
def test_intermittent_multicast_does_not_end_the_copies(spells):
    """[CUT-34]"""
    reception, now, failed_at = Reception(), 0.0, 0.0
    for works, lasts_s in spells:
        for _ in range(8):
            now += lasts_s / 8
            was_broken = reception.wanted is Wanted.BROKEN
            reception.copy_arrived(now, 0.025)
            if works:
                reception.multicast_arrived(now)
            else:
                failed_at = now
            assert not was_broken or reception.wanted is Wanted.BROKEN or now - failed_at >= PROBATION_S
        assert works or reception.is_lost


@given(st.integers(1, 2**32 - 1), st.sampled_from(Wanted), st.booleans())
def test_a_request_is_a_hold_cancel_for_no_ring(sender, wanted, reciprocal):
    """[CUT-31]"""
    data = routes.encode_request(sender, CopyRequest(wanted, reciprocal))
    packet = decode_packet(data)
    assert isinstance(packet, HoldCancel)
    assert (packet.sender, packet.ring.rep, packet.ring.seq) == (sender, 0, 0)
    assert routes.decode_request(data) == CopyRequest(wanted, reciprocal)
    assert {routes.decode_request(routes.marked(data, mark)) for mark in (0, routes.COPY, 2**32 - 1)} == {None}


@pytest.mark.parametrize(
    ("count", "source", "target"),
    [
        (3, 3, 2),
        *(pytest.param(3, *way, marks=pytest.mark.slow) for way in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1)]),
        *(pytest.param(7, *way, marks=pytest.mark.slow) for way in [(1, 4), (4, 1), (6, 4), (4, 7), (6, 7)]),
    ],
)
def test_a_broken_unicast_path_stalls_the_ring_only_at_first(count, source, target):
    """[CUT-37] [CUT-38]"""
    ring = Ring(count).form()
    ring.run(3)
    ring.network.stop_unicast(f"{source}>{target}")
    since, stalls = ring.now, []
    witness = min(set(ring.hosts) - {source, target})
    while ring.now < since + 30:
        for sender in (source, target, witness):
            if sender in ring.lives[witness].node.ring.members:
                ring.send(sender)
                ring.run(0.01)
        stalls.append(ring.delivery_s(witness, [witness]))
        ring.run(0.3)
    assert len([each for each in stalls if each > 0.3]) <= 1, stalls
    assert max(stalls) < 3 * FAILURE_S
    assert len(ring.lost_quorum(since)) <= 1


def test_whispers_avoid_a_broken_path():
    """[CUT-38]"""
    ring = Ring(3).form()
    ring.network.stop_unicast("3>2")
    unicasts = ring.lives[3].node.unordered_unicasts
    assert unicasts.say(2, b"group", 1, b"")
    ring.lives[3].call(lambda: None)  # The daemon learns of the new timer.
    ring.run(1)
    assert not unicasts.say(2, b"group", 1, b"")
    assert unicasts.say(1, b"group", 1, b"")
    ring.network.restore_unicast()
    ring.run(2)
    assert unicasts.say(2, b"group", 1, b"")
