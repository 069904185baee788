"""A flood of hostile datagrams does not affect a ring's membership, message order or memory use."""

import sys
from pathlib import Path

import pytest

from totemd_lab import native
from totemd_lab.configuration import RingSettings
from totemd_lab.loads import SOURCE, Load, LoadPlan, check_one_order, mixed_sizes
from totemd_lab.namespaces import LabMaker, NamespaceCluster, NamespaceNode, TotemdNode
from totemd_lab.places import Place, Process

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.first]

FROM_STRANGER = 140_000
FROM_MEMBER = 60_000
BELIEVED = 100_000
RATE_PER_S = 15_000
"""The rate of each flood. A higher rate would overflow the kernel's buffers, which tests nothing."""

PATIENT = RingSettings(token_ms=10_000, token_coefficient_ms=0)
"""A long token timeout: floods saturate a small host's CPUs; the kernel may drop a token or four resends."""

SEED = 20

GROWTH_MAX_BYTES = 8 * 1024 * 1024
"""A leak of 64 bytes per dropped datagram would exceed this. 2 to 3 MiB is normal for any flood duration."""


def flood(
    lab: NamespaceCluster, place: Place, address: str, kind: str, count: int, rate_per_s: int = RATE_PER_S
) -> Process:
    """Start a flood from `address` to all other nodes."""
    targets = [node.address for node in lab.nodes if node.address != address]
    assert lab.settings.mcast_address is not None
    where = [lab.settings.mcast_address, str(lab.settings.port), address]
    argv = [
        sys.executable,
        "-m",
        "totemd_lab.network.flood",
        kind,
        str(count),
        str(rate_per_s),
        str(SEED),
        *where,
        *targets,
    ]
    return Process(place, argv, lab.directory / f"flood-{kind}", {"PYTHONPATH": str(SOURCE.parent)})


def dropped(node: NamespaceNode) -> int:
    """How many datagrams a node has counted as dropped."""
    assert isinstance(node, TotemdNode)
    stats = native.ask(node.socket, "stats", timeout_s=10)
    assert stats is not None
    return sum(stats["dropped"].values())


def test_flood(make_lab: LabMaker, libcpg_program: Path) -> None:
    lab = make_lab("TTT", PATIENT)
    lab.start()
    before = lab.wait_formed()
    sizes = {node.nodeid: node.rss_bytes() for node in lab.nodes}
    member = lab.node(3)
    floods = [
        flood(lab, *lab.add_stranger(), "hostile", FROM_STRANGER),
        flood(lab, member.place, member.address, "malformed", FROM_MEMBER),
    ]
    loads = []
    for node in lab.nodes:
        plan = LoadPlan(3, mixed_sizes(node.nodeid, 300, largest=8192), 900, timeout_s=120)
        loads.append(Load(node, plan, libcpg_program))
    for load in loads:
        load.finish()
    for process in floods:
        assert process.wait(200) == 0, process.output.read_text()
    check_one_order(loads)
    # If the kernel drops the token and its retransmissions, the ring re-forms with the same members.
    after = lab.wait_formed()
    assert (after.members, after.quorate) == (before.members, before.quorate), lab.describe()
    for node in lab.nodes:
        growth = node.rss_bytes() - sizes[node.nodeid]
        print(f"{node!r}: {dropped(node)} dropped, grown by {growth >> 10} KiB")
        assert growth < GROWTH_MAX_BYTES
        # At least half of each flood's datagrams reach every node.
        assert dropped(node) > FROM_STRANGER // 2, "the flood was lost before it reached the daemon"
        assert node.log.stat().st_size < 100_000, "the log must not grow with the flood"


def test_flood_without_source_address_checks(make_lab: LabMaker, libcpg_program: Path) -> None:
    """Without source address checks, forged packets are accepted and the membership changes repeatedly.

    No daemon may crash or leak memory, and the nodes form one ring again after the flood.
    """
    settings = RingSettings(token_ms=600, token_coefficient_ms=0, totem={"block_unlisted_ips": "no"})
    lab = make_lab("TTT", settings)
    lab.start()
    lab.wait_formed()
    sizes = {node.nodeid: node.rss_bytes() for node in lab.nodes}
    process = flood(lab, *lab.add_stranger(), "hostile", BELIEVED, rate_per_s=10_000)
    assert process.wait(100) == 0, process.output.read_text()
    lab.wait_formed(lab.nodes, timeout_s=30)
    for node in lab.nodes:
        growth = node.rss_bytes() - sizes[node.nodeid]
        print(f"{node!r}: grown by {growth >> 10} KiB")
        assert growth < GROWTH_MAX_BYTES
        assert "Traceback" not in node.log_text()
    plans = [LoadPlan(3, mixed_sizes(node.nodeid, 50, largest=8192), 150) for node in lab.nodes]
    loads = [Load(node, plan, libcpg_program) for node, plan in zip(lab.nodes, plans, strict=True)]
    for load in loads:
        load.finish()
    check_one_order(loads)
