"""An encrypted ring of real daemons: captured traffic is unreadable, and injected traffic has no effect."""

import os
import signal
import sys
import time
from pathlib import Path

import pytest

from totemd.seal.datagram import MAGIC
from totemd_lab import native
from totemd_lab.clients import connect, deliveries, wait_members
from totemd_lab.configuration import RingSettings
from totemd_lab.loads import SOURCE
from totemd_lab.namespaces import LabMaker, NamespaceCluster, NamespaceNode, TotemdNode
from totemd_lab.network.wire import frames, payloads
from totemd_lab.places import Process
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root]

FLOOD = int(os.environ.get("TOTEMD_LAB_FORGERIES", "60000"))
RATE_PER_S = int(os.environ.get("TOTEMD_LAB_FORGERIES_PER_S", "20000"))
"""Forged packets per second. 0 is unlimited: the kernel then drops ring packets too, which may lose tokens."""

SECRET = b"the quick brown fox jumps over the lazy dog"
GROWTH_MAX_BYTES = 32 * 1024 * 1024


def settings(key: Path, transport: str) -> RingSettings:
    key.write_bytes(os.urandom(128))
    key.chmod(0o600)
    return RingSettings(
        transport,
        # The floods saturate all CPUs of a small host.
        token_ms=10_000,
        token_coefficient_ms=0,
        totem={"secauth": "on", "keyfile": str(key), "cluster_name": "hake-ling-tope"},
        quorum={"expected_votes": "3"},
    )


def tool(lab: NamespaceCluster, node: NamespaceNode, name: str, *words: object) -> Process:
    argv = [sys.executable, "-m", "totemd_lab.network.wire", *map(str, words)]
    return Process(node.place, argv, lab.directory / name, {"PYTHONPATH": str(SOURCE.parent)})


def tapped(lab: NamespaceCluster, seconds: float) -> tuple[Path, Process]:
    """Start capturing node 1's traffic."""
    file = lab.directory / f"tap-{time.monotonic_ns()}"
    output = f"{file.name}.output"
    process = tool(lab, lab.node(1), output, "tap", file, seconds)
    assert wait_until(lambda: "ready" in (lab.directory / output).read_text(), 10)
    return file, process


def sealing(node: NamespaceNode) -> dict[str, int]:
    assert isinstance(node, TotemdNode)
    stats = native.ask(node.socket, "stats", timeout_s=10)
    assert stats is not None
    counters: dict[str, int] = stats["sealing"]
    return counters


def talk(lab: NamespaceCluster, count: int) -> None:
    """Send messages from node 3 to node 2, and assert that all arrive in order."""
    with (
        connect(lab.node(2)) as one,
        one.join("secrets") as here,
        connect(lab.node(3)) as two,
        two.join("secrets") as there,
    ):
        wait_members(here, 2)
        for number in range(count):
            there.multicast(SECRET * 20 + b"%d" % number)
        heard = deliveries(here, count, 30.0)
    assert [message.data for message in heard] == [SECRET * 20 + b"%d" % number for number in range(count)]


@pytest.mark.parametrize("transport", ["udp", "udpu"])
def test_an_encrypted_ring_leaks_no_plaintext(make_lab: LabMaker, tmp_path: Path, transport: str) -> None:
    lab = make_lab("TTT", settings(tmp_path / "key", transport))
    # Start the capture before the first packet.
    file, process = tapped(lab, 30)
    lab.start()
    before = lab.wait_formed()
    talk(lab, 50)
    process.signal(signal.SIGTERM)
    process.wait(10)
    everything = b"".join(frames(file))
    heard = payloads(file)
    assert len(heard) > 50
    assert {data[: len(MAGIC)] for data in heard} == {MAGIC}
    for word in (SECRET[:12], b"hake-ling-tope", b"secrets", b"corosync", b"totemd"):
        assert word not in everything, word
    flood(lab, file)
    assert lab.wait_formed() == before, lab.describe()
    talk(lab, 20)
    assert lab.wait_formed() == before


def flood(lab: NamespaceCluster, file: Path) -> None:
    """Send forged packets from an outside host and a member's host. Nodes must count them and be unaffected."""
    sizes = {node.nodeid: node.rss_bytes() for node in lab.nodes}
    used = {node.nodeid: node.cpu_s() for node in lab.nodes}
    counted = {node.nodeid: sealing(node) for node in lab.nodes}
    place, address = lab.add_stranger()
    group = [lab.settings.mcast_address] if lab.settings.transport == "udp" else []
    targets = [*group, *(node.address for node in lab.nodes)]
    argv = [
        sys.executable,
        "-m",
        "totemd_lab.network.wire",
        "flood",
        file,
        FLOOD,
        RATE_PER_S,
        1,
        address,
        5405,
        *targets,
    ]
    process = Process(place, [*map(str, argv)], lab.directory / "flood", {"PYTHONPATH": str(SOURCE.parent)})
    talk(lab, 100)
    assert process.wait(300) == 0, process.output.read_text()
    print(process.output.read_text().strip())
    time.sleep(0.5)
    for node in lab.nodes:
        dropped = {word: count - counted[node.nodeid].get(word, 0) for word, count in sealing(node).items() if count}
        growth = node.rss_bytes() - sizes[node.nodeid]
        took_s = node.cpu_s() - used[node.nodeid]
        print(f"{node!r}: {dropped}, grown by {growth >> 10} KiB, {took_s:.1f} s of processor time")
        assert sum(dropped.values()) > FLOOD // 6, "the flood was lost before it reached the daemon"
        assert {"replayed", "forged or damaged", "unknown key"} <= dropped.keys()
        assert growth < GROWTH_MAX_BYTES
        assert node.log.stat().st_size < 100_000, "the log must not grow with the flood"
        assert "Traceback" not in node.log_text()
