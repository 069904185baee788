"""Link states (up, suspect, down, recovered), and failover to the remaining links."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.config.model import LinkMode
from totemd.knet.cipher import OPEN, Protection
from totemd.knet.link import DOUBT_S
from totemd.wire.heartbeat import STALLED
from totemd.wire.packets import PacketType
from worlds.knet_paths import PING_INTERVAL_S, PING_TIMEOUT_S, Network, link_settings, packet

AES256 = Protection("aes256", "sha256", bytes(range(256)))


def used(node, nodeid=2):
    """Send a packet to `nodeid` and return the numbers of the links that carried it."""
    node.network.sent.clear()
    node.say(packet(b"x"), nodeid)
    numbers = [number for _, to, number, _ in node.network.sent if to == nodeid]
    node.network.wait(0.01)
    return numbers


def heard(node):
    """Return the payloads received since the last call."""
    contents = [data[13:] for data, _ in node.heard]
    node.heard.clear()
    return contents


def test_a_link_is_up_after_one_pong_more_than_asked_for():
    network = Network(2, start=False, link={"pong_count": 4})
    link = network.nodes[1].link(2)
    while not link.up:
        assert link.pongs < 5
        network.wait(0.01)
    assert link.pongs == 5
    assert link.counts.ups == 1
    assert network.nodes[1].changes[0] == (0, 2, True, 576)


def test_pongs_that_are_far_apart_do_not_bring_a_link_up():
    """Only one ping in ten gets through, so data sent on this link would be lost."""
    network = Network(2, start=False)
    for _ in range(8):
        network.cut(1, 2)
        network.wait(10 * PING_INTERVAL_S)
        network.heal()
        while not network.nodes[1].link(2).pongs:
            network.wait(0.01)
        assert network.nodes[1].link(2).pongs == 1
    assert not network.nodes[1].link(2).up


def test_a_silent_link_is_suspected_then_down_and_recovers():
    network = Network(2)
    link = network.nodes[1].link(2)
    assert link.works_both_ways
    network.cut(1, 2)
    network.wait(PING_INTERVAL_S + DOUBT_S + 0.02)
    assert link.up
    assert link.doubted
    network.wait(PING_TIMEOUT_S - PING_INTERVAL_S - DOUBT_S)
    assert not link.up
    assert link.counts.downs == 1
    network.wait(60)
    assert network.nodes[1].changes[-1] == (0, 2, False, 576)
    network.heal()
    network.wait(PING_INTERVAL_S + 1)
    assert link.up
    assert link.mtu_bytes == 1500


def test_a_link_that_carries_only_one_way_is_down_at_both_ends():
    network = Network(2)
    network.cuts.add((1, 2, 0))
    network.wait(PING_TIMEOUT_S + PING_INTERVAL_S)
    assert not network.nodes[1].link(2).up
    assert not network.nodes[2].link(1).up


@pytest.mark.parametrize("outage_s", [80, 88, 96])
def test_a_long_ping_interval_does_not_delay_the_return_of_a_link(outage_s):
    """[QUAR-9] These are the defaults for a token timeout of 100 s."""
    network = Network(2, link={"ping_interval_s": 25.0, "ping_timeout_s": 50.0})
    link = network.nodes[1].link(2)
    network.cut(1, 2)
    network.wait(outage_s)
    assert not link.up
    network.heal()
    network.wait(4)
    assert link.works_both_ways


def test_a_link_with_a_long_ping_interval_stays_up():
    """`knet_ping_interval` alone was raised, beyond the timeout."""
    network = Network(2, link={"ping_interval_s": 5.0})
    network.wait(60)
    assert [node.changes[-1] for node in network.nodes.values()] == [(0, 2, True, 1500), (0, 1, True, 1500)]
    assert not any(node.link(other).counts.downs for node, other in ((network.nodes[1], 2), (network.nodes[2], 1)))


@given(st.floats(0, 1e9))
def test_a_pong_with_zero_latency_counts(now):
    """Timestamps are transmitted in whole nanoseconds."""
    network = Network(2, start=False)
    network.now = now
    network.delays_s = (0, 0)
    node = network.boot(1)
    network.boot(2)
    network.wait(1)
    assert node.link(2).pongs >= 3


@pytest.mark.parametrize("misses_something", [False, True])
def test_a_stalled_node_does_not_mark_its_links_down(misses_something):
    network = Network(2)
    stopped, other = network.nodes[1], network.nodes.pop(2)
    network.now += 10
    network.nodes[2] = other
    if misses_something:
        # The ring's timers come before those of the links.
        stopped.say(packet(b"", PacketType.HEARTBEAT, STALLED))
    stopped.knet.handle_timer(network.now)
    stopped.flush()
    network.wait(PING_INTERVAL_S)
    assert stopped.link(2).counts.downs == 0
    network.cut(1, 2)
    network.wait(PING_TIMEOUT_S + 0.1)
    assert stopped.link(2).counts.downs == 1


def test_an_unresponsive_peer_is_pinged_at_the_normal_interval():
    network = Network(3, start=False)
    del network.nodes[3]
    network.wait(10)
    network.sent.clear()
    network.wait(100)
    to_3 = [size for sender, to, _, size in network.sent if (sender, to) == (1, 3)]
    assert len(to_3) == pytest.approx(100 / PING_INTERVAL_S, rel=0.1)


def test_an_absent_node_does_not_reduce_the_mtu():
    network = Network(3, start=False)
    del network.nodes[3]
    network.wait(3)
    assert len(network.nodes[1].say(packet(bytes(1400)))) == 1


def test_a_peer_that_restarts_is_heard_at_once():
    network = Network(2, links=2)
    for _ in range(3):
        for _ in range(100):
            network.nodes[2].say(packet(b"before"))
        network.wait(0.1)
        assert len(heard(network.nodes[1])) == 100
        network.boot(2)
        network.wait(1)
        network.nodes[2].say(packet(b"after"))
        network.nodes[1].say(packet(b"welcome"))
        network.wait(0.1)
        assert heard(network.nodes[1]) == [b"after"]
        assert heard(network.nodes[2]) == [b"welcome"]


def test_a_quickly_restarted_node_sees_its_links_up_at_once():
    """The peers have not noticed the restart, and in a large ring their regular pings are seconds apart."""
    network = Network(2, link={"ping_interval_s": 3.0, "ping_timeout_s": 6.0})
    network.wait(10)
    del network.nodes[2]
    network.wait(0.5)
    link = network.boot(2).link(1)
    network.wait(1)
    assert link.works_both_ways
    assert network.nodes[1].link(2).counts.downs == 0


def test_a_restart_during_a_link_outage_is_recovered_from():
    """The node cannot announce its sequence number reset, and reuses numbers that the peer saw recently."""
    network = Network(3)
    for _ in range(200):
        network.nodes[1].say(packet(b"before"))
    network.wait(0.1)
    network.cut(1, 2)
    network.boot(1)
    network.wait(3)
    for _ in range(50):
        network.nodes[1].say(packet(b"unheard"))
    network.heal()
    network.wait(3)
    heard(network.nodes[2])
    network.nodes[1].say(packet(b"after"))
    network.wait(0.1)
    assert heard(network.nodes[2]) == [b"after"]


def test_the_last_will_is_accepted_regardless_of_sequence_numbers():
    network = Network(2)
    node = network.nodes[1]
    for _ in range(10):
        node.say(packet(b"before"))
    network.wait(0.1)
    heard(network.nodes[2])
    for _ in range(3):
        # Repeat the will as often as the crash notifier does, because datagrams may be reordered.
        for datagram in node.knet.wrap_will(packet(b"goodbye"), 0):
            network.send(node, node.link(2), datagram)
        network.wait(0.01)
    assert set(heard(network.nodes[2])) == {b"goodbye"}


# Link selection


def test_passive_takes_the_link_with_the_highest_priority_then_the_lowest_number():
    network = Network(2, links=3)
    node = network.nodes[1]
    assert used(node) == [0]
    priorities = [link_settings(number, priority=priority) for number, priority in enumerate((1, 5, 5))]
    node.configure(type(network.settings)(links=tuple(priorities)))
    assert used(node) == [1]
    network.cut(1, 2, 1)
    network.wait(PING_INTERVAL_S + DOUBT_S + 0.02)
    assert used(node) == [2], "as soon as the better one is doubted"
    network.heal()
    network.wait(5)
    assert used(node) == [1]


def test_active_takes_all_and_each_packet_counts_once():
    network = Network(2, links=3, mode=LinkMode.ACTIVE)
    assert used(network.nodes[1]) == [0, 1, 2]
    assert heard(network.nodes[2]) == [b"x"]
    network.cut(1, 2, 1)
    network.wait(3)
    assert used(network.nodes[1]) == [0, 2]


def test_rr_alternates_and_skips_suspect_links():
    network = Network(2, links=3, mode=LinkMode.RR)
    node = network.nodes[1]
    turns = [used(node) for _ in range(6)]
    assert turns[:3] == turns[3:]
    assert sorted(turns[:3]) == [[0], [1], [2]]
    network.cut(1, 2, 1)
    network.wait(PING_INTERVAL_S + DOUBT_S + 0.02)
    assert node.link(2, 1).up
    assert sorted(used(node) for _ in range(4)) == [[0], [0], [2], [2]]


@pytest.mark.parametrize("mode", LinkMode)
def test_all_links_are_used_while_the_ring_has_gaps(mode):
    network = Network(2, links=3, mode=mode)
    node = network.nodes[1]
    node.say(packet(b"", PacketType.HEARTBEAT, STALLED))
    assert used(node) == [0, 1, 2]
    network.wait(1)
    assert len(used(node)) == (3 if mode is LinkMode.ACTIVE else 1)


@pytest.mark.parametrize(
    ("kind", "on_one_link"), [(PacketType.ORF_TOKEN, 1), (PacketType.COMMIT_TOKEN, 1), (PacketType.SUBMISSION, 4)]
)
def test_a_token_or_submission_that_stays_unanswered_goes_over_all_links(kind, on_one_link):
    node = Network(2, links=2).nodes[1]
    token = packet(b"", kind)
    for _ in range(on_one_link):
        node.say(token, 2)
        assert used(node) == [0]
    node.say(token, 2)
    assert used(node) == [0, 1]


def test_all_links_are_tried_when_none_is_up():
    network = Network(2, links=2, start=False)
    assert used(network.nodes[1]) == [0, 1]
    assert heard(network.nodes[2]) == [b"x"]


def test_links_and_nodes_come_and_go_by_configuration():
    network = Network(3, links=2)
    node = network.nodes[1]
    kept = node.link(2, 1)
    node.configure(type(network.settings)(links=(network.settings.links[1],)), nodeids=(1, 2))
    assert [peer.nodeid for peer in node.knet.others()] == [2]
    assert used(node) == [1]
    assert node.link(2, 1) is kept
    node.configure(network.settings)
    network.wait(3)
    assert used(node, 3) == [0]


# Many links


@pytest.mark.slow
def test_hundreds_of_links_add_no_per_datagram_cost():
    """Counts timer runs instead of measuring time: their rate is bounded regardless of the number of links."""
    network = Network(8, links=8, start=False)
    node = network.nodes[1]
    network.wait(4)
    assert all(link.up for peer in node.knet.others() for link in peer.links.values())
    looked = 0
    handle_timer = node.knet.handle_timer

    def count(now):
        nonlocal looked
        looked += 1
        handle_timer(now)

    node.knet.handle_timer = count
    network.wait(3)
    assert 0 < looked <= 3 * 100


# Sizes


@given(path=st.integers(576, 9000), interface=st.sampled_from([1500, 9000]))
@settings(max_examples=examples(30))
def test_path_mtu_is_discovered(path, interface):
    network = Network(2, start=False)
    network.mtu[0] = path
    for node in network.nodes.values():
        node.knet.interface_carries(0, interface, network.now)
    network.wait(10)
    carries = network.nodes[1].link(2).mtu_bytes
    assert min(path, interface) - 16 < carries <= min(path, interface)
    network.nodes[1].say(packet(bytes(30000)))
    network.wait(0.1)
    assert heard(network.nodes[2]) == [bytes(30000)]


@given(first=st.integers(1000, 1500), then=st.integers(576, 1500))
@settings(max_examples=examples(30))
def test_path_mtu_changes_are_detected(first, then):
    """Pings keep getting through during the MTU change."""
    network = Network(2, start=False)
    network.mtu[0] = first
    network.wait(8)
    network.mtu[0] = then
    node = network.nodes[1]
    node.link(2).counts.count_data(1, first)
    network.wait(4)
    assert node.link(2).mtu_bytes <= then
    assert node.link(2).counts.downs == 0
    node.say(packet(bytes(30000)))
    network.wait(35)
    assert heard(network.nodes[2]) == [bytes(30000)]
    assert then - 16 < node.link(2).mtu_bytes <= then


def test_path_mtu_is_discovered_despite_packet_loss():
    network = Network(2, links=1, start=False, seed=3)
    network.mtu[0] = 1400
    network.loss = 0.1
    network.wait(120)
    network.loss = 0
    network.wait(35)
    assert 1384 < network.nodes[1].link(2).mtu_bytes <= 1400


@pytest.mark.parametrize(
    ("protection", "ipv6", "room"),
    [(OPEN, False, 1446), (AES256, False, 1397), (AES256, True, 1365)],
)
def test_payload_size_matches_corosync(protection, ipv6, room):
    network = Network(2, protection=protection, ipv6=ipv6)
    node = network.nodes[1]
    assert node.knet.payload_bytes(node.link(2)) == room
    assert [len(node.say(packet(bytes(room - 13 + more)))) for more in (0, 1)] == [1, 2]
    network.wait(0.1)
    assert len(network.nodes[2].heard) == 2
    assert max(size for *_, size in network.sent) <= 1500


def test_a_configured_mtu_is_applied_and_can_be_removed():
    network = Network(2, link={"mtu_bytes": 1000})
    node = network.nodes[1]
    assert node.link(2).mtu_bytes == 1000
    assert len(node.say(packet(bytes(1000)))) == 2
    node.configure(type(network.settings)(links=(link_settings(),)))
    network.wait(1)
    assert node.link(2).mtu_bytes == 1500
    node.configure(network.settings)
    assert node.link(2).mtu_bytes == 1000


def test_a_lower_interface_mtu_applies_at_once():
    network = Network(2)
    node = network.nodes[1]
    node.knet.interface_carries(0, 1200, network.now)
    assert node.link(2).mtu_bytes == 1200
    node.knet.interface_carries(0, 1500, network.now)
    node.flush()
    network.wait(1)
    assert node.link(2).mtu_bytes == 1500


@pytest.mark.parametrize("mtu", [68, 74])
def test_a_tiny_interface_mtu_does_not_stop_the_daemon(mtu):
    network = Network(2, protection=Protection("none", "sha1", bytes(256)))
    node = network.nodes[1]
    node.knet.interface_carries(0, mtu, network.now)
    assert node.say(packet(bytes(1000))) == []
    assert node.knet.dropped == {"too long to be sent": 1}


def test_a_link_reports_its_ping_loss():
    network = Network(2)
    link = network.nodes[1].link(2)
    assert link.losses.share == 0
    network.loss = 0.1
    network.wait(300)
    # A ping and its answer get through in 81 of 100 cases.
    assert 0.08 < link.losses.share < 0.35
    network.heal()
    network.wait(600)
    assert link.losses.share < 0.01


def test_an_unsolicited_reply_changes_nothing():
    network = Network(2)
    link = network.nodes[1].link(2)
    link.probe_answered(0, network.now, network.nodes[1].knet)
    assert link.mtu_bytes == 1500


def pings_of(node):
    """Return a list that collects the time, peer and link number of each ping that the node sends from now on."""
    pings, ping = [], node.knet.ping

    def record(link, now):
        pings.append((now, link.nodeid, link.number))
        ping(link, now)

    node.knet.ping = record
    return pings


@settings(max_examples=examples(20), deadline=None)
@given(count=st.integers(3, 6), links=st.integers(1, 3), trouble=st.sampled_from(("slow", "cut", "stalled")))
def test_a_retransmitted_token_tests_its_receiver_first(count, links, trouble):
    network = Network(count, links=links)
    node = network.nodes[1]
    pings = pings_of(node)
    every_link = [(nodeid, number) for nodeid in range(2, count + 1) for number in range(links)]
    for _ in range(2):
        # Begin just after the regular pings.
        network.wait(3 * PING_INTERVAL_S - network.now % PING_INTERVAL_S + 0.01)
        pings.clear()
        if trouble == "cut":
            network.cut(1, 2)
        token = packet(b"", PacketType.ORF_TOKEN)
        for _ in range(4):
            node.say(token, 2)
            network.wait(0.01)
        assert sorted(ping[1:] for ping in pings) == every_link[:links]
        if trouble == "stalled":
            node.say(packet(b"", PacketType.HEARTBEAT, STALLED))
        network.wait(DOUBT_S)
        assert sorted(ping[1:] for ping in pings) == (every_link[:links] if trouble == "slow" else every_link)
        network.heal()


@settings(max_examples=examples(30), deadline=None)
@given(uptime_s=st.floats(1000, 1e8), after_s=st.floats(0, PING_INTERVAL_S))
def test_an_extra_ping_does_not_shift_the_regular_pings(uptime_s, after_s):
    network = Network(2, start=False)
    network.now = uptime_s
    node = network.boot(1)
    network.boot(2)
    network.wait(3)
    pings = pings_of(node)
    network.wait(2 * PING_INTERVAL_S + after_s)
    regular_at = pings[0][0]
    node.say(packet(b"", PacketType.HEARTBEAT, STALLED))
    network.wait(0.01)
    pings.clear()
    network.wait(4.5 * PING_INTERVAL_S)
    intervals = [(at - regular_at) / PING_INTERVAL_S for at, _, _ in pings[:4]]
    assert intervals == pytest.approx([round(intervals[0]) + number for number in range(4)], abs=1e-3)
