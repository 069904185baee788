"""Converting hand-written, pcs-generated and other files into a managed cluster's configuration."""

import pytest

from totemd.config.model import Configuration, TransportKind
from totemd.errors import OperatorError
from totemd.managed.editing.conversion import AdoptedNode, adopted_text
from worlds.joining_world import identity, loaded

CLUSTER_ID = bytes(range(16))

PCS = """\
totem {
    version: 2
    cluster_name: sea
    transport: knet
    ip_version: ipv4-6
    link_mode: active
    crypto_cipher: aes128
    crypto_hash: sha256
    token: 5000

    interface {
        linknumber: 0
        knet_link_priority: 10
        mcastport: 5505
    }
    interface {
        linknumber: 1
        mcastport: 5506
    }
}
# the nodes
nodelist {
    node {
        ring0_addr: 192.0.2.1
        ring1_addr: 198.51.100.1
        name: n1
        nodeid: 1
    }
    node {
        ring0_addr: two.example
        ring1_addr: 198.51.100.2
        name: n2
        nodeid: 2
        quorum_votes: 2
    }
}
quorum {
    provider: corosync_votequorum
}
"""

MANAGED = """\
totem {
    config_version: 1
    version: 2
    cluster_name: sea
    transport: udpu
    ip_version: ipv4-6
    crypto_cipher: aes128
    token: 5000

    interface {
        linknumber: 0
        mcastport: 5505
    }
    cluster_id: 000102030405060708090a0b0c0d0e0f
}
# the nodes
nodelist {
    node {
        ring0_addr: 192.0.2.1
        ring1_addr: 198.51.100.1
        name: n1
        nodeid: 1
        uuid: UUID1
        public_key: KEY1
    }
    node {
        ring0_addr: 192.0.2.2
        ring1_addr: 198.51.100.2
        name: n2
        nodeid: 2
        quorum_votes: 2
        uuid: UUID2
        public_key: KEY2
    }
}
quorum {
    provider: corosync_votequorum
}
"""


def read(text: str) -> Configuration:
    from totemd.config import load

    return load(text, file="corosync.conf", resolve=lambda name, version: ["192.0.2.2"], local_addresses=["192.0.2.1"])


def adopted(text: str, transport: TransportKind) -> tuple[str, list[str]]:
    configuration = read(text)
    nodes = {
        node.nodeid: AdoptedNode(f"n{node.nodeid}", identity(node.nodeid).uuid, identity(node.nodeid).public_key)
        for node in configuration.nodes
    }
    return adopted_text(text, configuration, nodes, cluster_id=CLUSTER_ID, transport=transport)


def test_everything_but_knet_only_settings_is_kept() -> None:
    text, left_out = adopted(PCS, TransportKind.UDPU)
    configuration = loaded(text)
    expected = MANAGED
    for node in configuration.nodes:
        assert node.uuid == identity(node.nodeid).uuid.hex()
        assert node.public_key == identity(node.nodeid).public_key
        expected = expected.replace(f"UUID{node.nodeid}", node.uuid)
    lines = [line for line in text.splitlines() if "public_key" not in line]
    assert lines == [line for line in expected.splitlines() if "public_key" not in line]
    assert left_out == ["link_mode", "crypto_hash", "knet_link_priority", "interface 1"]
    assert configuration.cluster_id == CLUSTER_ID
    assert configuration.warnings == ()


@pytest.mark.parametrize(
    ("given", "suite"),
    [
        ("", "aes256"),
        ("secauth: off", "aes256"),
        ("crypto_cipher: none", "aes256"),
        ("crypto_cipher: chacha20", "chacha20"),
    ],
)
def test_the_adopted_configuration_is_always_encrypted(given: str, suite: str) -> None:
    text = f"""\
totem {{
 version: 2
 config_version: 7
 transport: udp
 cluster_name: sea
 {given}
}}
nodelist {{
 node {{
  ring0_addr: 192.0.2.1
 }}
}}
"""
    nodeid = read(text).local.nodeid
    assert nodeid > 1, "it is the address"
    configuration = loaded(adopted(text, TransportKind.UDP)[0])
    assert (configuration.config_version, configuration.local.nodeid) == (8, nodeid)
    assert configuration.seal is not None
    assert configuration.seal.suite == suite


def test_multicast_over_ipv6() -> None:
    text = PCS.replace("192.0.2.1", "2001:db8::1").replace("two.example", "2001:db8::2").replace("ipv4-6", "ipv6-4")
    text = text.replace("198.51.100", "192.0.2")
    configuration = loaded(adopted(text, TransportKind.UDP)[0], "2001:db8::1")
    assert configuration.transport.ipv6


def test_adoption_requires_link_0() -> None:
    with pytest.raises(OperatorError, match="node n1 has no ring0_addr"):
        adopted(PCS.replace("ring0_addr", "ring2_addr"), TransportKind.UDPU)
