"""Path probes and the rules that read them, on simulated nodes. bench/incidents.py does the same on real ones."""

from dataclasses import replace
from itertools import product

import pytest

from markers import slow
from totemd.client.records import HistoryEvent, PathEvidence, decode_link_matrix
from totemd.diagnosis.causes import current_state
from totemd.diagnosis.explanation import explain
from totemd.diagnosis.hindsight import revised_sentences, revisions
from totemd.node.links import reachability
from totemd.node.paths.prober import REPLIES_PER_S
from totemd.node.paths.sightings import Anomaly
from totemd.totem.capabilities import TOTEMD
from totemd.web.incidents import group_by_incident
from totemd.wire.echo import Echo
from totemd.wire.packets import HoldCancel, PacketType, encode_echo, encode_hold_cancel
from worlds.node_world import World, lose
from worlds.noting import HistoryWorld


class Probing(HistoryWorld):
    """A cluster whose nodes probe, except those that play `corosync`. Packets for which `drops` is true are lost."""

    def __init__(self, count=3, corosync=()):
        self.drops = lambda **_: False
        self.echoes = []
        World.__init__(self, count, history=True, totem=(("token", "1000"),))
        for nodeid in self.hosts:
            self.start(nodeid)
            if nodeid in corosync:
                self.lives[nodeid].node.ring.records.declare(TOTEMD, supported=False)
            else:
                self.lives[nodeid].node.paths.enable()
        self.settle()
        self.run(3.0)

    def arrivals(self, network, source, target, data, *, unicast):
        if data[3] == PacketType.ECHO:
            self.echoes.append((source, target))
        if self.drops(ends={source, target}, size=len(data), unicast=unicast):
            return ()
        return super().arrivals(network, source, target, data, unicast=unicast)

    def diagnosis(self, nodeid=1):
        first = self.explained(nodeid)[0]
        return first.root_cause or first.cause, first.nodes


@pytest.mark.slow
def test_both_sides_blame_the_node_behind_an_mtu_black_hole():
    cluster = Probing()
    cluster.drops = lambda ends, size, **_: 3 in ends and size > 900
    cluster.send(1, 1200)
    cluster.run(25.0)
    assert cluster.diagnosis(1) == cluster.diagnosis(3) == ("mtu", (3,))


@pytest.mark.slow
def test_both_sides_blame_the_flapping_node():
    cluster = Probing()
    for _ in range(5):
        cluster.network.split("1,2|3")
        cluster.run(3.0)
        cluster.network.heal()
        cluster.run(2.0)
    assert cluster.diagnosis(1) == cluster.diagnosis(3) == ("flapping", (3,))


def test_all_members_see_a_cut_that_the_ring_survives():
    cluster = Probing(4)
    cluster.network.cut("1>3")
    cluster.run(25.0)
    assert {cluster.diagnosis(nodeid)[0] for nodeid in cluster.hosts} == {"cut"}


@pytest.mark.slow
def test_heavy_loss_is_not_flapping():
    cluster = Probing()
    lose(cluster, 3, 0.6)
    cluster.run(30.0)
    assert cluster.diagnosis() == ("loss", (3,))


@pytest.mark.slow
def test_stopped_multicast_is_named_until_it_works_again():
    cluster = Probing()
    cluster.drops = lambda unicast, **_: not unicast
    cluster.send(1)
    cluster.run(25.0)
    assert cluster.diagnosis()[0] == "multicast"
    assert len(cluster.explained(1)) == 1
    cluster.drops = lambda **_: False
    cluster.run(25.0)
    assert cluster.explained(1)[0].sentence.startswith("all is well")


@pytest.mark.parametrize(("count", "healthy_s"), [(2, 0), *slow((5, 70))])
def test_beats_missed_before_the_copies_begin_are_no_packet_loss(count, healthy_s):
    """[CUT-16] An idle ring takes several beats to notice that multicast has stopped."""
    cluster = Probing(count)
    cluster.run(healthy_s)
    cluster.drops = lambda unicast, **_: not unicast
    for _ in range(8):
        cluster.run(3.0)
        assert cluster.diagnosis()[0] != "loss"
    assert cluster.diagnosis()[0] == "multicast"


def test_beats_missed_after_the_copies_have_begun_are_packet_loss():
    """[CUT-16]"""
    peer = reachability._Peer()
    peer.heard(1, 1.0, needs_copies=False)
    peer.heard(5, 5.0, needs_copies=True)
    assert peer.losses.share == 0
    peer.heard(7, 7.0, needs_copies=True)
    assert peer.losses.share > 0


@pytest.mark.parametrize("way", ["3>2", *slow("1>3")])
def test_every_member_names_a_broken_unicast_path(way):
    """[CUT-39]"""
    cluster = Probing()
    cluster.network.stop_unicast(way)
    cluster.run(45.0)
    for nodeid in cluster.hosts:
        cause, nodes = cluster.diagnosis(nodeid)
        assert (cause, set(nodes)) == ("unicast", {int(way[0]), int(way[2])})
    assert f"from node {way[0]} to node {way[2]} is lost" in cluster.explained(int(way[0]))[0].sentence
    cluster.network.restore_unicast()
    cluster.run(25.0)
    assert all(cluster.explained(nodeid)[0].sentence.startswith("all is well") for nodeid in cluster.hosts)


def test_neither_half_of_a_partition_is_advised_to_force_quorum():
    cluster = Probing(4)
    cluster.network.split("1,2|3,4")
    cluster.run(15.0)
    assert (cluster.diagnosis(1), cluster.diagnosis(4)) == (("partition", (3, 4)), ("partition", (1, 2)))
    assert not any("cluster expected" in each.remedy for nodeid in (1, 4) for each in cluster.explained(nodeid))


def test_forcing_quorum_is_advised_only_while_the_stopped_nodes_can_be_seen():
    cluster = Probing()
    cluster.leave(2)
    cluster.run(3.0)
    cluster.leave(3)
    cluster.run(10.0)
    assert "cluster expected" in cluster.explained(1)[0].remedy
    cluster.network.split("1,2|3")
    cluster.run(15.0)
    assert cluster.diagnosis() == ("reboot", (3,))
    assert "cluster expected" not in cluster.explained(1)[0].remedy


def test_a_healthy_ring_sends_few_echoes_and_has_a_full_matrix():
    cluster = Probing()
    cluster.echoes.clear()
    cluster.run(30.0)
    # Each node tests one path every 10 s.
    assert len(cluster.echoes) <= 3 * 3 * 2
    assert not cluster.seen(1)[0].paths
    links = decode_link_matrix({"links": cluster.lives[1].node.link_matrix()})
    assert len({(each.sender, each.receiver) for each in links}) == 6
    assert all(0 < each.latency_ms < 50 and each.loss_percent == 0 for each in links)


def test_corosync_gets_no_echoes():
    cluster = Probing(corosync=(3,))
    lose(cluster, 3, 0.5)
    cluster.run(30.0)
    assert {target for _, target in cluster.echoes} == {1, 2}


def test_replies_are_rate_limited_and_the_side_port_takes_only_echoes():
    cluster = Probing()
    node = cluster.lives[1].node
    sent = []
    node.context.emit = sent.append
    request = encode_echo(Echo(2, 1, 7, 5, False, 1, 40000, 0))
    for data in (b"", request[:-1], encode_hold_cancel(HoldCancel(2, node.ring.ring))):
        node.receive_on_side_port(data, node.address_of(2), node.now)
    node.receive_on_side_port(request, node.address_of(3), node.now)
    assert (sent, node.gate.dropped.total()) == ([], 4)
    for _ in range(100):
        node.receive_on_side_port(request, node.address_of(2), node.now)
    assert [(each.nodeid, each.port) for each in sent] == [(2, 40000)] * REPLIES_PER_S


@pytest.mark.slow
def test_a_second_daemon_counts_only_while_it_keeps_sending():
    cluster = Probing()
    causes = []
    for wait_s in (3.0, 3.0, 3.0, 25.0):
        cluster.lives[1].node.unlisted_peers.sightings.note(2, Anomaly.OTHER_DAEMON)
        cluster.run(wait_s)
        causes.append(cluster.diagnosis()[0] == "duplicate_id")
    assert causes == [False, False, True, False]


@pytest.fixture(scope="module")
def without_node_3():
    cluster = Probing()
    cluster.crash(3)
    cluster.run(8.0)
    return cluster.seen(1)


DEAF = {"unicast": False, "sends_steadily": True, "heard_ago_s": 0.2}


@pytest.mark.parametrize(
    ("cause", "evidence"),
    [
        ("nat", {"other_address": "10.9.9.9"}),
        ("encryption", {"encrypts": False}),
        ("duplicate_address", {"host": True, "port_closed": True, "new_hardware_address": "02:00:00:00:00:99"}),
        ("duplicate_address", {**DEAF, "port_closed": True, "new_hardware_address": "02:00:00:00:00:99"}),
        ("firewall", {**DEAF, "port_closed": True}),
        ("cut", DEAF),
        ("firewall", {"unicast": False, "side_port": True, "host": True, "port_closed": True}),
        ("crash", {"unicast": False, "side_port": False, "host": True, "port_closed": True}),
        ("hang", {"unicast": False, "host": True}),
        ("crash", {"unicast": False, "answers_tcp": True, "port_closed": True}),
        ("daemon_silent", {"unicast": False, "answers_tcp": True}),
        ("daemon_silent", {"host": True}),
        ("silence", {"unicast": False, "host": False}),
        ("overload", {"stall_ms": 2000, "unicast": True, "round_trip_ms": 900.0}),
        ("delay", {"unicast": True, "round_trip_ms": 900.0}),
        ("unknown", {"unicast": True, "full_size": True, "heard_ago_s": 0.2}),
    ],
)
def test_evidence_selects_the_cause(without_node_3, cause, evidence):
    status, nodes = without_node_3
    (found,) = explain(replace(status, paths=(PathEvidence(3, "silent", 20.0, **evidence),)), nodes, (), 0.0)
    assert (found.root_cause or found.cause, found.nodes) == (cause, (3,))
    assert ("an MTU black hole" in found.ruled_out) == (cause == "unknown")
    assert "broken multicast" not in found.ruled_out


def test_an_earlier_incident_dated_tomorrow_is_no_evidence(without_node_3):
    status, nodes = without_node_3
    latest = HistoryEvent(1, 9, 50.0, "membership", (3,), "", {"ring_seq": 20, "left": {"left": [3]}})
    earlier = HistoryEvent(2, 4, 86400.0, "membership", (3,), "", {"ring_seq": 12, "left": {"crashed": [3]}})
    (found,) = explain(replace(status, paths=()), nodes, (latest, earlier), 60.0)
    assert (found.cause, found.evidence) == ("left", (latest,))


def test_a_cut_soon_after_a_crash_is_not_blamed_on_the_crash():
    cluster = HistoryWorld()
    cluster.crash(3)
    cluster.run(5.0)
    cluster.start(3)
    cluster.settle()
    cluster.network.split("1,2|3")
    cluster.run(5.0)
    cluster.network.heal()
    cluster.settle()
    assert "its network had been cut" in cluster.explained(1)[0].sentence


def test_a_host_that_rate_limits_icmp_is_not_taken_for_down():
    peer = Probing().lives[1].node.paths.peer(3)
    peer.host_answered(1.0, port_closed=False)
    peer.host_probes.extend((0.0, 3.0))
    assert not peer.has_stopped_answering_icmp
    peer.host_probes.append(6.0)
    assert peer.has_stopped_answering_icmp
    peer.answered_tcp(6.1)
    for now, host in ((9.0, None), (12.0, None), (15.0, False)):
        peer.host_probes.append(now)
        assert peer.evidence(now, is_member=False)["host"] is host


@pytest.mark.parametrize("departure", ["silent", "machine_silent", "no_daemon", "unresponsive", "crashed"])
def test_no_guess_outlasts_the_evidence_about_the_host(without_node_3, departure):
    status, nodes = without_node_3
    left = HistoryEvent(1, 9, 50.0, "membership", (3,), "", {"left": {departure: [3]}})
    up = [{"host": True}, {"host": True, "port_closed": True}, {"answers_tcp": True}]
    for unicast, evidence in product((None, False), (*up, {"host": False})):
        now = replace(status, paths=(PathEvidence(3, departure, 20.0, unicast=unicast, **evidence),))
        (found,) = explain(now, nodes, (left,), 60.0)
        assert ((found.root_cause or found.cause) == "silence") == (evidence not in up)
        if departure.endswith("silent"):
            (incident,) = group_by_incident((left,), nodes, revisions(now, nodes, (left,)))
            assert incident.now_known == (found.sentence,) * (evidence in up)


@pytest.mark.parametrize(
    ("evidence", "after_silence", "after_crash", "after_leaving"),
    [
        ({}, "silence", "crash", "left"),
        ({"host": False}, "silence", "crash.host_down", "left"),
        ({"host": False, "unicast": False}, "silence", "crash.host_down", "silence"),
        ({"host": True}, "daemon_silent", "crash", "left"),
        ({"host": True, "unicast": False}, "hang", "hang", "hang"),
        ({"answers_tcp": True, "unicast": False}, "daemon_silent", "crash", "left"),
        ({"host": True, "port_closed": True}, "crash", "crash", "left"),
        ({"port_closed": True}, "silence", "crash", "left"),
        ({"heard_ago_s": 0.0}, "unknown", "unknown", "unknown"),
        ({"heard_ago_s": 7200.0}, "silence", "crash", "left"),
    ],
)
def test_what_the_probes_make_of_a_departure(evidence, after_silence, after_crash, after_leaving):
    states = [current_state(PathEvidence(3, how, 7200.0, **evidence), None) for how in ("silent", "crashed", "left")]
    assert states == [after_silence, after_crash, after_leaving]


@pytest.mark.parametrize("gap_s", [20.0, 2 * 3600.0, 30 * 3600.0])
def test_each_of_two_departures_is_revised_by_its_own_host(without_node_3, gap_s):
    status, nodes = without_node_3
    nodes = (*nodes, replace(nodes[2], nodeid=4, name="n4"))
    events = [
        HistoryEvent(1, nodeid, nodeid * gap_s, "membership", (nodeid,), "", {"left": {"silent": [nodeid]}})
        for nodeid in (3, 4)
    ]
    evidence = {"": {"host": False}, "hang": {"host": True}, "crash": {"host": True, "port_closed": True}}
    for codes in product(evidence, repeat=2):
        known = dict(zip((3, 4), codes, strict=True))
        paths = [PathEvidence(nodeid, "silent", gap_s, unicast=False, **evidence[known[nodeid]]) for nodeid in known]
        revised = revisions(replace(status, paths=tuple(paths)), nodes, events)
        expected = [(nodeid, nodeid, code) for nodeid, code in known.items() if code]
        assert sorted((one.number, one.nodeid, one.code) for one in revised) == expected
        for event in events:
            assert len(revised_sentences(revised, [event])) == bool(known[event.number])
            assert revised_sentences(revised, [replace(event, node=2)]) == ()


def test_a_closed_port_stays_known_between_the_rare_replies_of_its_host():
    peer = Probing().lives[1].node.paths.peer(3)

    def probe(now, *, icmp=(), tcp=True):
        peer.host_probes.append(now)
        for port_closed in icmp:
            peer.host_answered(now, port_closed=port_closed)
        if tcp:
            peer.answered_tcp(now)
        return peer.evidence(now, is_member=False)["port_closed"]

    assert not probe(100.0)
    assert peer.needs_host_probe(100.5, 3.0)
    assert probe(100.5, icmp=(True, False))
    assert not peer.needs_host_probe(101.0, 3.0)
    assert all(probe(now) for now in range(103, 130, 3))
    # A daemon has started, and hangs.
    assert not any(probe(now, icmp=(False,) * (now == 130)) for now in range(130, 160, 3))
    assert [probe(now, icmp=(True,) * (now == 160), tcp=False) for now in range(160, 172, 3)] == [True] * 3 + [False]
