"""Unlisted peers are logged once, then hourly, and appear in status while they keep sending."""

from types import SimpleNamespace

import pytest

from totemd.node.links.gate import UNLISTED_SOURCE
from totemd.node.links.unlisted_peers import KNOWN_MAX, OTHER_KEY, OTHER_PROTECTION, UnlistedPeers
from worlds.small_configuration import small_configuration


class Here:
    """A fake NodeContext that collects log lines."""

    def __init__(self):
        self.now = 1000.0
        self.configuration = small_configuration("10.0.0.1", "10.0.0.2")
        self.lines = []
        self.rejected_by = set()
        self.unlisted_peers = UnlistedPeers(self, self.rejected_by.__contains__)

    def log(self, level, subsystem, text):
        assert (level, subsystem) == ("warning", "TOTEM")
        self.lines.append(text)

    def in_ring(self, nodeid):
        return False

    def hear(self, source, *, seconds, reason=UNLISTED_SOURCE):
        """Report four dropped packets per second from `source`."""
        for _ in range(4 * seconds):
            self.unlisted_peers.dropped(source, reason)
            self.now += 0.25


@pytest.fixture
def here():
    return Here()


def test_a_neighbour_costs_one_line_an_hour(here):
    here.hear("10.0.0.9", seconds=3 * 3600 + 10)
    assert len(here.lines) == 4
    assert here.lines[0].startswith(f"datagram from 10.0.0.9 dropped: {UNLISTED_SOURCE}; the sender ")
    assert here.lines[1].startswith("dropped 14400 datagrams from 10.0.0.9 in the last hour: ")


def test_status_names_a_neighbour_while_it_is_heard(here):
    here.unlisted_peers.dropped("10.0.0.9", UNLISTED_SOURCE)
    assert here.unlisted_peers.warnings() == []
    here.hear("10.0.0.9", seconds=1)
    (warning,) = here.unlisted_peers.warnings()
    assert (warning.kind, warning.nodes) == ("neighbour", ())
    assert "packets of another ring come from 10.0.0.9; " in warning.text
    here.now += 61
    assert here.unlisted_peers.warnings() == []


def test_no_warning_for_a_peer_that_explained_its_rejection(here):
    here.hear("10.0.0.2", seconds=1, reason=OTHER_PROTECTION)
    (warning,) = here.unlisted_peers.warnings()
    assert warning.nodes == (2,)
    here.rejected_by.add(2)
    assert here.unlisted_peers.warnings() == []


def test_the_suggested_cause_depends_on_the_cluster_type(here):
    transport = here.configuration.transport
    for cluster_id, address, words in (
        (bytes(16), "239.1.1.1", "totemctl cluster join --replace"),
        (None, "239.1.1.1", "change the mcastport"),
        (None, None, "remove this node from the sender's nodelist"),
    ):
        changed = SimpleNamespace(**{**vars_of(transport), "mcast_address": address})
        here.configuration = SimpleNamespace(cluster_name="sea", cluster_id=cluster_id, transport=changed, nodes=())
        here.unlisted_peers = UnlistedPeers(here, lambda nodeid: False)
        here.hear("10.0.0.9", seconds=1, reason=OTHER_KEY)
        assert words in here.unlisted_peers.warnings()[0].text
        assert words in here.lines[-1]


def vars_of(record):
    return {name: getattr(record, name) for name in record.__dataclass_fields__}


def test_many_addresses_fill_neither_log_nor_memory(here):
    for number in range(10 * KNOWN_MAX):
        here.unlisted_peers.dropped(f"10.1.{number // 250}.{number % 250}", UNLISTED_SOURCE)
    assert len(here.lines) == KNOWN_MAX
    here.now += 3601
    here.unlisted_peers.dropped("10.0.0.9", "shorter than a header")
    assert here.lines[-1] == "datagram from 10.0.0.9 dropped: shorter than a header"


def test_a_rejected_node_does_not_take_newer_members_for_another_cluster(here):
    here.hear("10.0.0.9", seconds=1, reason=OTHER_KEY)
    here.rejected_by.add(2)
    assert here.unlisted_peers.warnings() == []
    here.in_ring = lambda nodeid: True
    assert len(here.unlisted_peers.warnings()) == 1
