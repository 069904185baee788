"""On knet, corosync's tools print byte-identical output for totemd and corosync nodes.

All tests share two clusters of three nodes with two links, as in test_tools_beside_corosync.
"""

import platform
import shutil
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from totemd_lab import faults
from totemd_lab.beside import SUBJECT, Beside, Mask, difference, masked, wait_ready
from totemd_lab.configuration import RingSettings
from totemd_lab.masks import LIST_MASKS
from totemd_lab.namespaces import LabMaker, NamespaceCluster
from totemd_lab.tools import Do, Run, Script, runs, transcript, watching

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.forked]

SETTINGS = RingSettings("knet", token_ms=2000, token_coefficient_ms=0, further_networks=("10.78.1.{}",))

KNET_MASKS = [
    *LIST_MASKS,
    Mask(
        r"^(stats\.knet\.node\d\.link\d\.(?!connected|enabled|mtu)\w+ \(\w+\)) = .*$", r"\1 = COUNT", "traffic so far"
    ),
]

LINKS = [
    "corosync-cfgtool -s",
    "corosync-cfgtool -sb",
    "corosync-cfgtool -n",
    "corosync-cmapctl -m stats -g stats.knet.node2.link0.connected stats.knet.node2.link1.connected",
]


@pytest.fixture(scope="module")
def beside(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Beside]:
    """Both clusters, all links up."""
    with closing(Beside(tmp_path_factory.mktemp("beside"), SETTINGS)) as both:
        yield both


def links_up(nodeid: int, count: int = 4) -> Run:
    """Wait until a node reports `count` links up and has discovered their MTU."""
    return Run("corosync-cfgtool -n", nodeid, until=rf"\A(?s:.*?enabled connected mtu: 1446){{{count}}}")


ALL_UP = [links_up(nodeid) for nodeid in (1, 2, 3)]


def plug(nodeid: int, link: int, *, up: bool) -> Do:
    return Do(lambda lab: lab.plug(lab.node(nodeid), up=up, link=link))


CUT: Script = [
    *ALL_UP,
    plug(2, 0, up=False),
    Run("corosync-cfgtool -s", 1, until="disconnected"),
    Run("corosync-cfgtool -sb", 2, until="1n1"),
    *runs(*LINKS),
    *runs(*LINKS, node=2),
    plug(2, 0, up=True),
    *ALL_UP,
    *runs(*LINKS),
]


def leave(lab: NamespaceCluster) -> None:
    lab.node(3).stop()
    lab.wait_formed()


def come(lab: NamespaceCluster) -> None:
    lab.start([lab.node(3)])
    wait_ready(lab)


WITHOUT_A_NODE: Script = [
    *ALL_UP,
    Do(leave),
    Run("corosync-cfgtool -sb", until="n31(?s:.*)n31"),
    *runs(*LINKS, "corosync-cfgtool -a 3", "corosync-cmapctl -g runtime.members.3.ip runtime.members.3.status"),
    Do(come),
    *ALL_UP,
]

CLEARED: Script = [
    *ALL_UP,
    Run("corosync-cmapctl -C knet"),
    Run("corosync-cmapctl -m stats -g stats.knet.node1.link0.latency_min stats.knet.node2.link1.up_count"),
    Run("corosync-cmapctl -m stats stats.knet.handle."),
    Run("corosync-cmapctl -m stats -s stats.knet.node2.link0.mtu u32 1"),
    Run("corosync-cmapctl -m stats -g stats.knet.node9.link0.mtu stats.knet.handle.none stats.knet.node2.link0.none"),
]

SHOWN = [
    *(f"corosync-cfgtool {words}" for words in ("-s", "-sb", "-n", "-a 1", "-a 2", "-a 9", "-s -i 10.78.1.1")),
    *(f"corosync-quorumtool {words}" for words in ("-s", "-si", "-l", "-la", "-lia", "-lp")),
    "corosync-cmapctl",
    "corosync-cmapctl -m stats stats.knet.",
]


@pytest.mark.parametrize(
    "script",
    [
        pytest.param([*ALL_UP, *runs(*SHOWN), *runs(*SHOWN, node=2)], id="all-up"),
        pytest.param(CUT, id="a-link-is-cut"),
        pytest.param(WITHOUT_A_NODE, id="without-a-node"),
        pytest.param(CLEARED, id="cleared"),
    ],
)
def test_same_output(beside: Beside, script: Script) -> None:
    beside.compare(lambda lab: transcript(lab, script), KNET_MASKS)


@pytest.mark.skipif(shutil.which("corosync-notifyd") is None, reason="needs Debian's corosync-notifyd")
def test_same_notifications(beside: Beside, tmp_path: Path) -> None:
    def script(lab: NamespaceCluster) -> str:
        transcript(lab, ALL_UP)
        watch = watching(lab.node(1), "corosync-notifyd -f -o -n", tmp_path)
        watch.wait_for("quorate")
        with faults.unplugged(lab, lab.node(2), link=1):
            told = [watch.wait_for(r"link \d to node \d is now disconnected")]
        told.append(watch.wait_for(r"link \d to node \d is now operational"))
        watch.kill()
        return "\n".join(told)

    beside.compare(script)


OPTIONS = """
    interface {
        linknumber: 2
        knet_transport: udp
        knet_link_priority: 5
        knet_ping_interval: 500
        knet_ping_timeout: 1500
    }
    interface {
        linknumber: 4
        knet_pong_count: 3
        knet_ping_precision: 1024
        mcastport: 6000
    }
}
nodelist {"""


def test_same_keys_of_settings(make_lab: LabMaker) -> None:
    """Uses two links, neither of them link 0, and sets all other options."""
    totem = {
        "knet_compression_model": "zlib",
        "knet_compression_threshold": "200",
        "knet_compression_level": "3",
        "knet_pmtud_interval": "20",
        "link_mode": "active",
    }
    texts = []
    for kind in ("C", SUBJECT):
        lab = make_lab(kind, replace(SETTINGS, token_ms=None, totem=totem))
        (node,) = lab.nodes
        text = node.conf.read_text().replace("}\nnodelist {", OPTIONS)
        text = text.replace("ring0_addr", "ring2_addr").replace("ring1_addr", "ring4_addr")
        # Without link 0, corosync identifies the local node only by hostname.
        node.conf.write_text(text.replace("name: n1", f"name: {platform.node()}"))
        lab.start()
        lab.wait_formed()
        keys = "corosync-cmapctl totem. runtime.config. runtime.members. nodelist."
        script = runs(keys, "corosync-cfgtool -s", "corosync-cfgtool -a 1", "corosync-cmapctl -m stats stats.knet.node")
        texts.append(masked(transcript(lab, script), KNET_MASKS))
        lab.close()
    assert "ring4_addr" in texts[0]
    assert not difference(*texts)


def test_same_links_of_ipv6(make_lab: LabMaker) -> None:
    settings = replace(
        SETTINGS,
        network="fd78::{}",
        further_networks=("fd79::{}",),
        prefix_length=64,
        totem={"crypto_hash": "sha1", "key": "k" * 128},
    )
    texts = []
    for kind in ("C", SUBJECT):
        lab = make_lab(kind * 2, settings)
        lab.start()
        lab.wait_formed()
        up = Run("corosync-cfgtool -n", until=r"(?s)connected mtu: 14\d\d.*connected mtu: 14\d\d")
        texts.append(transcript(lab, [up, *runs("corosync-cfgtool -s", "corosync-cfgtool -a 2")]))
        lab.close()
    assert "fd79::2" in texts[0]
    assert not difference(*texts)
