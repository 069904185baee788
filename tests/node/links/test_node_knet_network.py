"""Link status as reported to clients: two knet nodes with two links, one of which is cut."""

from dataclasses import replace

import pytest

from totemd.config import load
from totemd.config.model import CmapEntry, CmapType
from totemd.errors import Code, ServiceError
from totemd.knet import Knet
from totemd.knet.cipher import OPEN, Protection
from totemd.node import Node
from totemd.node.effects import SendNow
from totemd.services.cmap import CmapChanged
from worlds.small_configuration import small_text

KEY = bytes(range(256))
STEP_S = 0.01


def configuration(nodeid, links, others=(1, 2), totem=""):
    text = small_text(*(f"10.78.0.{other}" for other in others), transport="knet", totem=totem)
    for other in others:
        addresses = "\n".join(f"ring{link}_addr: 10.78.{link}.{other}" for link in links)
        text = text.replace(f"ring0_addr: 10.78.0.{other}", addresses)
    here = [f"10.78.{link}.{nodeid}" for link in links]
    return load(text, file="corosync.conf", resolve=lambda name, version: [], local_addresses=here)


class Pair:
    """Two nodes connected directly by their links."""

    def __init__(self, links, protection):
        self.now = 100.0
        self.cut = set()
        self._sent = []
        self.nodes = {nodeid: self._make(nodeid, configuration(nodeid, links), protection) for nodeid in (1, 2)}
        for node in self.nodes.values():
            node.start(self.now)

    def _make(self, nodeid, settings, protection):
        def emit(effect):
            if isinstance(effect, SendNow):
                self._sent.append((nodeid, effect))

        return Node(
            settings,
            stored_ring_seq=40,
            incarnation="a1",
            own_uid=0,
            random=lambda: 0.5,
            emit=emit,
            now=self.now,
            knet=lambda own, changed: Knet(own, protection, bytes, changed),
        )

    def run(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            self.now += STEP_S
            sent, self._sent = self._sent, []
            for sender, effect in sent:
                links = self.nodes[3 - sender].links
                if effect.link not in self.cut:
                    links.open(effect.data, f"10.78.{effect.link}.{sender}", effect.link, self.now)
            for node in self.nodes.values():
                node.handle_timer(self.now)


@pytest.fixture
def pair():
    pair = Pair((0, 3), Protection("aes256", "sha256", KEY))
    pair.run(5)
    return pair


def values(node, prefix):
    return {key.removeprefix(prefix): entry.value for key, entry in node.cmap.statistics.iterate(prefix)}


def test_a_link_that_is_cut_is_down_for_everybody(pair):
    node = pair.nodes[1]
    assert [link.connected for link in node.network.links()] == [((1, True), (2, True))] * 2
    pair.cut.add(3)
    pair.run(5)
    first, second = node.network.links()
    assert (first.number, first.address, first.connected) == (0, "10.78.0.1", ((1, True), (2, True)))
    assert (second.number, second.address, second.connected) == (3, "10.78.3.1", ((1, True), (2, False)))
    status = node.network.status(2)
    assert status.reachable
    assert [(way.number, way.source, way.destination, way.connected) for way in status.ways] == [
        (0, "10.78.0.1", "10.78.0.2", True),
        (3, "10.78.3.1", "10.78.3.2", False),
    ]
    assert {way.mtu_bytes for way in status.ways} == {1397}, "what it carried stays known"
    (warning,) = node.status()["warnings"]
    assert (warning["kind"], warning["nodes"]) == ("link down", [1, 2])
    assert warning["text"] == "link 3 to node 2 (10.78.3.2) is down: the other end does not answer"
    up, down = node.nodes()[1]["links"]
    assert (up["number"], up["up"], up["reason"], up["mtu_bytes"]) == (0, True, None, 1500)
    assert 0 < up["latency_ms"] <= 4 * STEP_S * 1000
    assert (down["number"], down["up"], down["latency_ms"], down["mtu_bytes"]) == (3, False, None, None)
    assert down["reason"] == "the other end does not answer"


def test_the_reason_is_that_of_the_last_ping(pair):
    """The route to the peer was missing for a while and is back, but now the peer does not answer."""
    links = pair.nodes[1].links
    pair.cut.add(3)
    pair.run(5)
    links.cannot_send(3, "10.78.3.2", "Network is unreachable", 40)
    assert values(pair.nodes[1], "stats.knet.node2.link3.")["tx_total_errors"] == 40
    assert links.report(2)[1]["reason"] == "Network is unreachable"
    pair.run(1)
    assert links.report(2)[1]["reason"] == "the other end does not answer"
    links.cannot_open(3, "the port is taken")
    pair.run(1)
    assert links.report(2)[1]["reason"] == "the port is taken"
    links.interface_carries(3, 1500, pair.now)
    pair.run(1)
    assert links.report(2)[1]["reason"] == "the other end does not answer"


def test_an_address_returning_at_startup_does_not_start_the_ring():
    """The ring starts once peers can be heard. Until then it receives none of their packets."""
    pair = Pair((0,), OPEN)
    node = pair.nodes[1]
    for up in (False, True):
        pair.run(0.05)
        node.interface_changed(up=up, now=pair.now)
    pair.run(0.1)
    assert node.membership is None
    assert node.envelope.delays_ring_start()
    pair.run(3)
    assert node.membership.members == (1,)


class OtherKeys(Pair):
    """Each node has its own key."""

    def _make(self, nodeid, settings, protection):
        return super()._make(nodeid, settings, replace(protection, key=bytes((nodeid,)) * 128))

    def look_for_keys(self):
        """Simulate the daemon's key lookup, which finds no other key in the files."""
        for node in self.nodes.values():
            protection = node.knet.knet.protection
            settings = replace(node.configuration.transport.knet, cipher="aes256", hash="sha256", key=protection.key)
            node.key_found(settings, self.now)


def test_nodes_with_different_keys_are_reported():
    pair = OtherKeys((0,), Protection("aes256", "sha256", b""))
    node = pair.nodes[1]
    pair.run(1)
    pair.look_for_keys()
    pair.run(1)
    assert node.unlisted_peers.warnings() == [], "a change of keys may be under way"
    pair.look_for_keys()
    pair.run(8)
    (warning,) = node.unlisted_peers.warnings()
    assert warning.text == (
        "packets that cannot be decrypted come from 10.78.0.2; "
        "give all nodes the same key file, crypto_cipher, crypto_hash and transport"
    )
    (link,) = node.links.report(2)
    assert link["reason"] == "its packets are sent with a key or crypto settings that differ from this node's"
    # The peer gets this node's key, and later starts a key change.
    settings = pair.nodes[2].configuration.transport.knet
    pair.nodes[2].key_found(replace(settings, cipher="aes256", hash="sha256", key=bytes((1,)) * 128), pair.now)
    pair.run(70)
    assert node.links.report(2)[0]["up"]
    assert node.unlisted_peers.warnings() == []
    for _ in range(5):
        node.links.open(bytes(80), "10.78.0.2", 0, pair.now)
    assert node.unlisted_peers.warnings() == []


def test_unlisted_nodes_and_wrong_addresses_are_reported(pair):
    told = []
    node = pair.nodes[1]
    node.unlisted_peers.dropped = lambda source, reason: told.append((source, reason))
    protection = node.knet.knet.protection
    strangers = {nodeid: Knet(nodeid, protection, bytes, lambda link: None) for nodeid in (2, 3)}
    for nodeid, stranger in strangers.items():
        (datagram,) = stranger.wrap_will(b"", 0)[:1]
        assert node.links.open(datagram, f"10.78.0.{nodeid + 7}", 0, pair.now) is None
    assert told == [
        ("10.78.0.9", "the source address is not node 2's ring0_addr in the nodelist"),
        ("10.78.0.10", "source address is not in the nodelist"),
    ]


def test_there_is_a_link_to_oneself_if_there_is_link_0(pair):
    own = pair.nodes[2].network.status(2)
    assert [(way.number, way.destination, way.mtu_bytes) for way in own.ways] == [(0, "10.78.0.2", 65535)]
    other = Pair((2, 3), OPEN).nodes[2].network.status(2)
    assert (other.reachable, other.ways) == (True, ())


def test_an_unlisted_node_has_no_addresses_or_status(pair):
    assert pair.nodes[1].network.addresses(9) == ()
    with pytest.raises(ServiceError) as caught:
        pair.nodes[1].cfg.node_status(9)
    assert caught.value.code is Code.FAILED_OPERATION


def test_counters_of_a_link(pair):
    # Pings are aligned to the clock, so one has just been sent. Wait for its answer.
    pair.run(3 * STEP_S)
    node = pair.nodes[1]
    found = values(node, "stats.knet.node2.link3.")
    assert (found["connected"], found["up_count"], found["down_count"], found["mtu"]) == (1, 1, 0, 1397)
    assert found["tx_ping_packets"] == found["rx_pong_packets"] != 0
    assert found["rx_ping_bytes"] == 26 * found["rx_ping_packets"]
    assert found["tx_ping_bytes"] == 80 * found["tx_ping_packets"]
    assert 0 < found["latency_min"] <= found["latency_ave"] <= found["latency_max"]
    handle = values(node, "stats.knet.handle.")
    assert handle["rx_crypt_packets"] == sum(
        values(node, f"stats.knet.node2.link{link}.")["rx_total_packets"] for link in (0, 3)
    )
    assert handle["tx_crypt_time_min"] == 2**64 - 1
    node.cmap.statistics.set("stats.clear.knet", CmapEntry(CmapType.U32, 1))
    cleared = values(node, "stats.knet.")
    assert {key for key, value in cleared.items() if value} == {
        f"{link}.{field}"
        for link in ("node1.link0", "node2.link0", "node2.link3")
        for field in ("connected", "enabled", "mtu")
    }


class Tracker:
    def __init__(self):
        self.told = []

    def push(self, event):
        assert isinstance(event, CmapChanged)
        if event.key.endswith(".connected"):
            self.told.append((event.kind.name, event.key))


def test_trackers_see_added_and_removed_links(pair):
    node, tracker = pair.nodes[1], Tracker()
    node.cmap.statistics.track(tracker, "stats.knet.", prefix=True)
    for others in ((1, 2, 3), (1, 2)):
        node.configuration_read(configuration(1, (0, 3), others), pair.now)
    links = ("stats.knet.node3.link0.connected", "stats.knet.node3.link3.connected")
    assert sorted(tracker.told) == [(kind, link) for kind in ("ADD", "DELETE") for link in links]


def test_compression_is_counted():
    sender, receiver = (Knet(nodeid, OPEN, bytes, lambda link: None) for nodeid in (1, 2))
    for knet in (sender, receiver):
        settings = configuration(knet.nodeid, (0,), totem="knet_compression_model: zlib\nknet_compression_level: 6")
        nodes = {node.nodeid: dict(node.links) for node in settings.nodes}
        knet.configure(settings.transport.knet, nodes, 0.0, checks_sources=True)
    packet = bytes(1000)
    for data in (packet, packet[:50]):
        (datagram,) = sender.wrap(data, None, 0.0)
        assert receiver.open(datagram, "10.78.0.1", 0, 0.0) == (data, 1)
    assert (sender.compressed.count, sender.compressed.original_bytes, sender.uncompressed) == (1, 1000, 1)
    assert (receiver.expanded.count, receiver.expanded.original_bytes) == (1, 1000)
    assert receiver.expanded.size_bytes == sender.compressed.size_bytes < 100


def test_a_reload_may_remove_a_link_that_a_member_still_has(pair):
    """Ring members stay configured, with their old links, until the next ring forms."""
    before, after = configuration(1, (0, 3)), configuration(1, (0,), others=(1,))
    pair.nodes[1].links.configure(replace(after, nodes=before.nodes))
    assert [way["number"] for way in pair.nodes[1].links.report(2)] == [0]
