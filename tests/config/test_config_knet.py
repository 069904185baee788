"""Transport knet in corosync.conf: files as pcs and pvecm write them, and what is refused."""

import pytest

from totemd.config import compare
from totemd.config.model import LinkMode, TransportKind
from totemd.errors import ConfigError

NODE = "node {{\nring0_addr: 10.0.0.{0}\nring1_addr: 10.0.1.{0}\nname: n{0}\nnodeid: {0}\n}}\n"
TWO_LINKS = "".join(map(NODE.format, (1, 2, 3)))
PCS = "transport: knet\ncluster_name: lab\ncrypto_cipher: aes256\ncrypto_hash: sha256\ncluster_uuid: d95f"
PVECM = (
    "cluster_name: lab\nconfig_version: 4\ninterface {\nknet_link_priority: 10\nlinknumber: 0\n}\n"
    "interface {\nlinknumber: 1\n}\nip_version: ipv4-6\nlink_mode: passive\nsecauth: on"
)


@pytest.mark.parametrize(("totem", "priority"), [(PCS, 1), (PVECM, 10)], ids=["pcs", "pvecm"])
def test_files_from_other_tools_load_unchanged(load_conf, conf, totem, priority):
    loaded = load_conf(conf(totem=totem, nodes=TWO_LINKS))
    knet = loaded.transport.knet
    assert (loaded.transport.kind, loaded.warnings, loaded.seal) == (TransportKind.KNET, (), None)
    assert (knet.cipher, knet.hash, knet.keyfile) == ("aes256", "sha256", "/etc/corosync/authkey")
    assert [(link.number, link.port, link.priority) for link in knet.links] == [(0, 5405, priority), (1, 5406, 1)]
    # Derived from the token timeout for three nodes.
    assert [(link.ping_interval_s, link.ping_timeout_s) for link in knet.links] == [(0.912, 1.825)] * 2
    assert loaded.nodes[2].links == ((0, "10.0.0.3"), (1, "10.0.1.3"))
    assert loaded.totem.netmtu_bytes == 65536


def test_local_node_is_found_by_any_link_address(load_conf, conf):
    assert load_conf(conf(totem="link_mode: rr", nodes=TWO_LINKS), local=["10.0.1.2"]).local.nodeid == 2
    assert load_conf(conf(totem="link_mode: rr", nodes=TWO_LINKS)).transport.knet.mode is LinkMode.RR


def test_link_0_need_not_exist(load_conf, conf):
    nodes = TWO_LINKS.replace("ring0_addr", "ring3_addr")
    loaded = load_conf(conf(totem="transport: knet", nodes=nodes))
    assert [link.port for link in loaded.transport.knet.links] == [5406, 5408]
    assert loaded.local.address == "10.0.1.1"


def test_an_inline_key_is_accepted_and_hidden(load_conf, conf):
    loaded = load_conf(conf(totem="crypto_hash: sha1\nkey: tell nobody"))
    assert (loaded.transport.knet.cipher, loaded.transport.knet.key) == ("none", b"tell nobody")
    assert "tell nobody" not in str(loaded.entries)


def test_a_hash_alone_is_warned_of(load_conf, conf):
    (warning,) = load_conf(conf(totem="crypto_hash: sha1\nkey: k")).warnings
    assert (warning.key, "crypto_cipher" in warning.text) == ("totem.crypto_hash", True)


@pytest.mark.parametrize(
    ("interface", "times", "told"),
    [
        ("knet_ping_timeout: 5", (0.912, 0.06), {"knet_ping_timeout": "5 ms is too short; using the minimum of 60 ms"}),
        (
            "knet_ping_interval: 1",
            (0.03, 1.825),
            {"knet_ping_interval": "1 ms is too short; using the minimum of 30 ms"},
        ),
        (
            "knet_pong_count: 4000",
            (0.03, 0.06),
            {
                "knet_ping_interval": "the default of 0 ms, derived from token and knet_pong_count, is too short; "
                "using the minimum of 30 ms",
                "knet_ping_timeout": "the default of 0 ms, derived from token and knet_pong_count, is too short; "
                "using the minimum of 60 ms",
            },
        ),
    ],
)
def test_extreme_ping_timers_are_clamped(load_conf, conf, interface, times, told):
    """The user has given seconds instead of milliseconds, or very large values."""
    loaded = load_conf(conf(totem="transport: knet\nsecauth: off", interface=interface))
    (link,) = loaded.transport.knet.links
    assert (link.ping_interval_s, link.ping_timeout_s) == times
    assert {warning.key: warning.text for warning in loaded.warnings} == {
        f"totem.interface.0.{key}": text for key, text in told.items()
    }


ERRORS = [
    ("crypto_cipher: aes256", "totem.crypto_cipher", "needs a hash", {"totem": "crypto_cipher: aes256"}),
    ("crypto_cipher: chacha20", "totem.crypto_cipher", "knet does not support", {"totem": "crypto_cipher: chacha20"}),
    ("knet_transport: sctp", "totem.interface.0.knet_transport", "write udp", {"interface": "knet_transport: sctp"}),
    ("nozzle {", "nozzle", "remove this section", {"rest": "nozzle {\nname: noz0\n}"}),
    ("knet_mtu: 100", "totem.knet_mtu", "576 to 65535", {"totem": "knet_mtu: 100"}),
    ("node {", "nodelist.node.0.nodeid", "from 1 to 65535", {"nodes": "node {\nring0_addr: 10.0.0.1\n}\n"}),
    ("nodeid: 65536", "nodelist.node.0.nodeid", "65535", {"nodes": "node {\nring0_addr: alpha\nnodeid: 65536\n}\n"}),
    (
        "ring1_addr: 10.0.1.2",
        "nodelist.node.1.ring1_addr",
        "an address on each link",
        {"nodes": "node {\nring0_addr: 10.0.0.1\nnodeid: 1\nname: n1\n}\n" + NODE.format(2)},
    ),
    ("node {", "nodelist.node.0.name", "needs a name", {"nodes": TWO_LINKS.replace("name: n1\n", "")}),
    (
        "ring1_addr: fd00::2",
        "nodelist.node.1.ring1_addr",
        "different IP versions",
        {"nodes": TWO_LINKS.replace("10.0.1.2", "fd00::2")},
    ),
    ("nodelist {", "nodelist", "no cluster is configured", {"nodes": "node {\nring0_addr: 127.0.0.1\nnodeid: 1\n}\n"}),
    ("transport: knet", "totem.transport", "udp or udpu", {"totem": f"transport: knet\ncluster_id: {'0' * 32}"}),
]


@pytest.mark.parametrize(("marker", "key", "words", "arguments"), ERRORS, ids=[error[0] for error in ERRORS])
def test_errors_name_file_line_and_key(load_conf, conf, marker, key, words, arguments):
    text = conf(**{"totem": "cluster_name: c", **arguments})
    with pytest.raises(ConfigError) as caught:
        load_conf(text)
    assert (caught.value.key, caught.value.line) == (key, text.split("\n").index(marker) + 1)
    assert words in caught.value.text


def test_other_transports_warn_of_knet_only_keys(load_conf, conf):
    (warning,) = load_conf(conf(totem="transport: udpu\nknet_compression_model: zlib")).warnings
    assert warning.key == "totem.knet_compression_model"
    assert "only transport knet" in warning.text


def test_link_0_may_be_removed_by_a_reload(load_conf, conf):
    """The daemon then monitors its address on another link."""
    before = load_conf(conf(totem="transport: knet", nodes=TWO_LINKS))
    left = TWO_LINKS.replace("ring0_addr: 10.0.0", "# was: 10.0.0")
    plan = compare(before, load_conf(conf(totem="transport: knet", nodes=left), local=["10.0.1.1"]))
    assert plan.accepted
    transport = plan.configuration.transport
    assert [link.number for link in transport.knet.links] == [1]
    assert (transport.local_address, transport.port) == ("10.0.1.1", 5406)


@pytest.mark.parametrize(
    ("totem", "warned"),
    [
        ("", True),
        ("transport: knet", True),
        ("secauth: off", False),
        ("crypto_cipher: none", False),
        ("secauth: on", False),
    ],
)
def test_a_ring_is_never_unencrypted_by_omission_without_a_warning(load_conf, conf, totem, warned):
    warnings = load_conf(conf(totem=totem)).warnings
    assert [(each.key, "NOT encrypted" in each.text) for each in warnings] == [("totem.secauth", True)] * warned


def test_two_links_cannot_share_a_socket(load_conf, conf):
    def text(first, second):
        node = f"node {{\nname: a\nnodeid: 1\nring0_addr: {first}\nring1_addr: {second}\n}}\n"
        return conf(totem="secauth: off", interface="linknumber: 1\nmcastport: 5405", nodes=node)

    with pytest.raises(ConfigError, match=r"links 0 and 1 both use 10\.0\.0\.1 port 5405"):
        load_conf(text("10.0.0.1", "10.0.0.1"))
    loaded = load_conf(text("fe80::1%eth0", "fe80::1%eth1"), local=["fe80::1"])
    assert loaded.local.links == ((0, "fe80::1"), (1, "fe80::1"))
    assert loaded.local.bind_addresses == {0: "fe80::1%eth0", 1: "fe80::1%eth1"}
