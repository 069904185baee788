"""`totemctl doctor`: network checks between two doctors, and each doctor's host checks."""

import ast
import errno
import json
import os
import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fake_daemon import NODES as LISTED
from fake_daemon import STATUS, FakeDaemon
from markers import examples
from totemd.admin.monitoring.doctor import examine
from totemd.admin.session import Session
from totemd.cli import ctl
from totemd.client.records import LastChange, Member, NodeLink, Status, decode_status
from totemd.config import load
from totemd.config.model import Configuration
from totemd.diagnosis.doctor import checks as doctor_checks
from totemd.diagnosis.doctor import host as doctor_machine
from totemd.diagnosis.doctor import network as doctor_network
from totemd.diagnosis.doctor import peers as cluster_doctor
from totemd.diagnosis.doctor.exchange import MAGIC, SMALL_BYTES, Exchange, Peer
from totemd.diagnosis.doctor.host import IFF_MULTICAST, IFF_RUNNING, bridge_of, snooping
from totemd.diagnosis.doctor.links import each_link, named
from totemd.diagnosis.doctor.report import ReportLine, duration, line_of, ok
from totemd.diagnosis.finding import found as finding_of
from totemd.host.addresses import IFF_UP, Interface
from totemd.ids import RingId
from totemd_lab.unprivileged import acting_as

pytestmark = pytest.mark.realtime

NODES = {1: "192.0.2.1", 2: "192.0.2.2"}
FULL_BYTES = 1455
NOBODY = 65534


def configuration(local: int = 1, *, nodes: int = 3, totem: str = "", resolve: str = "192.0.2") -> Configuration:
    listed = "".join(
        f"node {{\n nodeid: {i}\n name: n{i}\n ring0_addr: {resolve}.{i}\n}}\n" for i in range(1, nodes + 1)
    )
    text = (
        f"totem {{\n version: 2\n cluster_name: sea\n transport: udp\n{totem}}}\nnodelist {{\n{listed}}}\n"
        "quorum {\n provider: corosync_votequorum\n}\n"
    )
    return load(text, file="c", resolve=lambda name, version: [name], local_addresses=[f"{resolve}.{local}"])


def lines(findings) -> list[ReportLine]:
    return [*map(line_of, findings)]


class Wire:
    """Two doctors on a fake network. `lost` selects the packets to drop by (sender, multicast, full size)."""

    def __init__(self, *lost: tuple[int, bool, bool], ahead_s: float = 0.0, way_s: float = 0.001) -> None:
        self.lost = set(lost)
        self.doctors = {
            nodeid: Exchange(nodeid, {other: NODES[other] for other in NODES if other != nodeid}, FULL_BYTES)
            for nodeid in NODES
        }
        self.ahead_s = {1: 0.0, 2: ahead_s}
        self.way_s = way_s
        self.now = 1000.0

    def run(self, rounds: int = 8) -> None:
        for round_ in range(rounds):
            for sender, receiver in ((1, 2), (2, 1)):
                for to_all in (False, True):
                    full = round_ % 2 == 1
                    probe = self.doctors[sender].probe(self.now + self.ahead_s[sender], to_all=to_all, full=full)
                    assert len(probe) == (FULL_BYTES if full else SMALL_BYTES)
                    self.now += self.way_s
                    if (sender, to_all, full) not in self.lost:
                        self.doctors[receiver].receive(probe, NODES[sender], self.now + self.ahead_s[receiver])
            self.now += 0.2

    def peer(self, nodeid: int = 1) -> Peer:
        """Return this doctor's record of its peer."""
        (peer,) = self.doctors[nodeid].peers.values()
        return peer

    def findings(self, nodeid: int = 1, *, multicast: bool = True) -> dict[str, ReportLine]:
        found = lines(cluster_doctor.check_peer(self.peer(nodeid), "ling", multicast=multicast, port=5415))
        return {finding.check: finding for finding in found}


def test_healthy_network_passes_all_checks() -> None:
    wire = Wire()
    wire.run()
    assert {check: finding.verdict for check, finding in wire.findings().items()} == {
        "multicast": "ok",
        "mtu": "ok",
        "clock": "ok",
    }
    assert "network" in wire.findings(multicast=False)


def test_probing_completes_once_all_results_are_known() -> None:
    wire = Wire()
    wire.run(1)
    assert not wire.doctors[1].complete(multicast=True)
    wire.run()
    assert wire.doctors[1].complete(multicast=True)
    without = Wire(*((sender, True, full) for sender in (1, 2) for full in (True, False)))
    without.run()
    assert without.doctors[1].complete(multicast=False)
    assert not without.doctors[1].complete(multicast=True)


def test_multicast_that_is_lost_in_one_direction() -> None:
    wire = Wire((1, True, False), (1, True, True))
    wire.run()
    here, there = wire.findings(1)["multicast"], wire.findings(2)["multicast"]
    assert here.verdict == there.verdict == "PROBLEM"
    assert here.text.startswith("multicast to ling is lost")
    assert there.text.startswith("multicast from ling is lost")
    assert "4 min 20 s" in here.text
    assert "querier" in here.remedy


def test_full_packets_that_are_lost() -> None:
    wire = Wire((2, True, True), (2, False, True))
    wire.run()
    assert wire.findings(1)["mtu"].text == "full-size packets from ling are lost, small ones pass"
    assert wire.findings(2)["mtu"].text == "full-size packets to ling are lost, small ones pass"


def test_one_way_connectivity_is_a_problem() -> None:
    wire = Wire(*((1, to_all, full) for to_all in (True, False) for full in (True, False)))
    wire.run()
    (finding,) = wire.findings(1).values()
    assert finding.verdict == "PROBLEM"
    assert "but not the other way round" in finding.text


@pytest.mark.parametrize(
    ("ahead_s", "verdict", "said"),
    [
        (0.0, "ok", "is the same as this node's, within measurement accuracy (round trip 10 ms)"),
        (0.02, "ok", "is 20 ms ahead"),
        (-2.0, "advice", "is 2 s behind"),
        (18000.0, "PROBLEM", "is 5 h ahead"),
    ],
)
def test_clocks_are_compared(ahead_s: float, verdict: str, said: str) -> None:
    wire = Wire(ahead_s=ahead_s, way_s=0.005)
    wire.run()
    offset = wire.peer().offset
    assert offset is not None
    assert offset.ahead_s == pytest.approx(ahead_s, abs=0.02)
    finding = wire.findings()["clock"]
    assert finding.verdict == verdict
    assert said in finding.text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (0.00034, "0.3 ms"),
        (0.25, "250 ms"),
        (17.96, "18 s"),
        (59.97, "1 min"),
        (260, "4 min 20 s"),
        (17999.9999, "5 h"),
        (86399.9, "1 d"),
        (100_000_000, "1157 d 10 h"),
    ],
)
def test_durations_are_human_readable(seconds: float, text: str) -> None:
    assert duration(seconds) == text


@given(st.floats(0.01, 1e9))
def test_formatted_durations_are_accurate(seconds: float) -> None:
    """The tolerance of 1/23 is the worst-case precision of two adjacent units."""
    units = {"ms": 0.001, "s": 1, "min": 60, "h": 3600, "d": 86400}
    words = duration(seconds).split()
    assert len(words) <= 4
    said = sum(float(number) * units[unit] for number, unit in zip(words[::2], words[1::2], strict=True))
    assert said == pytest.approx(seconds, rel=1 / 23)


def test_unknown_senders_are_counted_and_ignored() -> None:
    wire = Wire()
    probe = wire.doctors[2].probe(5.0, to_all=True, full=False)
    wire.doctors[1].receive(probe, "192.0.2.77", 5.0)
    wire.doctors[1].receive(Exchange(9, NODES, FULL_BYTES).probe(5.0, to_all=True, full=False), NODES[2], 5.0)
    assert wire.doctors[1].strangers == {"192.0.2.77": 1, NODES[2]: 1}
    assert not wire.peer().here


@settings(max_examples=examples(300), deadline=None)
@given(st.binary(max_size=200), st.integers(0, 700), st.integers(0, 255))
def test_hostile_probes(data: bytes, place: int, value: int) -> None:
    wire = Wire()
    wire.run(2)
    doctor = wire.doctors[1]
    good = bytearray(wire.doctors[2].probe(wire.now, to_all=True, full=False))
    good[place % len(good)] = value
    for hostile in (data, MAGIC + data, MAGIC + len(data).to_bytes(2, "big") + data, bytes(good)):
        doctor.receive(hostile, NODES[2], wire.now)
    (lines(cluster_doctor.check_peer(wire.peer(), "ling", multicast=True, port=5415)))


def test_probes_of_many_nodes_stay_small() -> None:
    nodes = {nodeid: f"10.0.{nodeid >> 8}.{nodeid & 255}" for nodeid in range(1, 301)}
    one = Exchange(1, {nodeid: nodes[nodeid] for nodeid in nodes if nodeid != 1}, FULL_BYTES)
    told: set[int] = set()
    for nodeid in range(2, 301):
        others = {other: nodes[other] for other in nodes if other != nodeid}
        one.receive(Exchange(nodeid, others, FULL_BYTES).probe(1e9, to_all=True, full=True), nodes[nodeid], 1e9)
    listener = Exchange(2, {other: nodes[other] for other in nodes if other != 2}, FULL_BYTES)
    for _ in range(60):
        probe = one.probe(1e9 + 0.5, to_all=True, full=False)
        assert len(probe) == SMALL_BYTES
        listener.receive(probe, nodes[1], 1e9 + 0.6)
        told |= {1} if listener.peers[1].told else set()
    assert told == {1}


# --- host checks


def verdicts(findings: list[ReportLine]) -> dict[str, str]:
    """Map each check to its verdict. PROBLEM overrides the check's other findings."""
    ordered = sorted(findings, key=lambda finding: finding.verdict == "PROBLEM")
    return {finding.check: finding.verdict for finding in ordered}


@pytest.mark.parametrize(
    ("interface", "check", "verdict"),
    [
        (None, "address", "PROBLEM"),
        (Interface("eth0", IFF_MULTICAST, 1500), "interface", "PROBLEM"),
        (Interface("eth0", IFF_UP | IFF_MULTICAST, 1500), "interface", "PROBLEM"),
        (Interface("eth0", IFF_UP | IFF_RUNNING, 1500), "interface", "PROBLEM"),
        (Interface("eth0", IFF_UP | IFF_RUNNING | IFF_MULTICAST, 1482), "mtu", "advice"),
        (Interface("eth0", IFF_UP | IFF_RUNNING | IFF_MULTICAST, 1483), "mtu", "ok"),
    ],
)
def test_interfaces(interface: Interface | None, check: str, verdict: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor_checks, "interface_of", lambda address: interface)
    assert verdicts(lines(doctor_checks.check_address(configuration())))[check] == verdict


@pytest.mark.parametrize(("mtu", "verdict"), [(1500, "PROBLEM"), (8982, "PROBLEM"), (8983, "ok")])
def test_interface_mtu_below_netmtu(mtu: int, verdict: str, monkeypatch: pytest.MonkeyPatch) -> None:
    interface = Interface("eth0", IFF_UP | IFF_RUNNING | IFF_MULTICAST, mtu)
    monkeypatch.setattr(doctor_checks, "interface_of", lambda address: interface)
    found = lines(doctor_checks.check_address(configuration(totem=" netmtu: 9000\n")))
    assert verdicts(found)["mtu"] == verdict
    if verdict != "ok":
        assert f"totem.netmtu: {mtu + 17} on all nodes" in found[-1].remedy


def test_bridges_that_snoop(tmp_path: Path) -> None:
    bridge = tmp_path / "br0" / "bridge"
    bridge.mkdir(parents=True)
    (tmp_path / "eth0").mkdir()
    (tmp_path / "eth0" / "master").symlink_to(tmp_path / "br0")
    (tmp_path / "eth1").mkdir()
    assert [bridge_of(name, tmp_path) for name in ("br0", "eth0", "eth1")] == ["br0", "br0", None]
    assert snooping("br0", tmp_path) is None
    (bridge / "multicast_snooping").write_text("1\n")
    (bridge / "multicast_querier").write_text("0\n")
    assert snooping("br0", tmp_path) == (True, False)


def test_snooping_without_a_querier_is_explained(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor_checks, "bridge_of", lambda interface: "br0")
    monkeypatch.setattr(doctor_checks, "snooping", lambda bridge: (True, False))
    (finding,) = lines(doctor_checks._check_bridge("eth0"))
    assert finding.verdict == "advice"
    assert "works at first" in finding.text
    assert "/sys/class/net/br0/bridge/multicast_querier" in finding.remedy


def test_names_that_are_unresolvable_or_resolve_to_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    def resolve(name: str, version: str) -> list[str]:
        if name == "unknown.1":
            raise OSError("no such host")
        return {"unknown.2": ["127.0.1.1"]}.get(name, ["192.0.2.3"])

    monkeypatch.setattr(doctor_checks, "resolve", resolve)
    found = configuration(3, resolve="192.0.2")
    named = load(
        "".join(
            ["totem {\n version: 2\n cluster_name: sea\n transport: udp\n}\nnodelist {\n"]
            + [f"node {{\n nodeid: {i}\n ring0_addr: unknown.{i}\n}}\n" for i in (1, 2, 3)]
            + ["}\n"]
        ),
        file="c",
        resolve=lambda name, version: [f"192.0.2.{name[-1]}"],
        local_addresses=["192.0.2.3"],
    )
    first, second = lines(doctor_checks.check_names(named))
    assert "unknown.1 cannot be resolved" in first.text
    assert "/etc/hosts" in first.remedy
    assert "resolves to the loopback address" in second.text
    assert verdicts(lines(doctor_checks.check_names(found))) == {"names": "ok"}


@pytest.mark.parametrize(
    ("nodes", "totem", "verdict", "text"),
    [
        (3, "", "ok", "failure timeout: 3.65 s (the effective token timeout); failover: about 4.2 s after a host"),
        (32, "silence: 1000\n", "ok", "failure timeout: 1 s (set by totem.silence); failover: about 1.6 s"),
        (3, "token: 30000\n", "advice", "failover: about 31.2 s after a host fails, at once after a daemon crashes"),
        (3, "silence: 0\n", "advice", "no quorum lease"),
    ],
)
def test_the_failover_time_of_a_file(nodes: int, totem: str, verdict: str, text: str) -> None:
    (finding,) = lines(doctor_checks.check_timeouts(configuration(nodes=nodes, totem=totem)))
    assert finding.verdict == verdict
    assert text in finding.text


@pytest.mark.parametrize(("nodes", "text"), [(3, "any 1 node may fail"), (5, "any 2 nodes"), (2, "only two")])
def test_failure_tolerance_is_reported(nodes: int, text: str) -> None:
    (finding,) = lines(doctor_checks.check_quorum(configuration(nodes=nodes)))
    assert text in finding.text


@pytest.mark.parametrize("nodes", range(2, 9, 2))
def test_a_quorum_device_counts_for_quorum_but_not_for_files(nodes: int) -> None:
    found = configuration(nodes=nodes)
    quorum = replace(found.quorum, device_model="net", device_votes=1, expected_votes=nodes + 1)
    tolerance, limit = lines(doctor_checks.check_quorum(replace(found, quorum=quorum)))
    assert f"any {nodes // 2} node" in tolerance.text
    assert "does not cover the shared files and locks" in limit.text
    assert ("invite --witness" in limit.remedy) == (nodes == 2)


def test_of_two_nodes_with_two_node_either_may_fail() -> None:
    found = configuration(nodes=2)
    (finding,) = lines(doctor_checks.check_quorum(replace(found, quorum=replace(found.quorum, two_node=True))))
    assert "if either node fails, the other continues" in finding.text
    assert "configure fencing" in finding.text


def test_whether_the_disk_can_be_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (good,) = lines(doctor_checks.check_disk(tmp_path))
    (missing,) = lines(doctor_checks.check_disk(tmp_path / "none"))
    assert (good.verdict, missing.verdict) == ("ok", "unknown")
    assert not list(tmp_path.iterdir())

    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", full)
    (found,) = lines(doctor_checks.check_disk(tmp_path))
    assert (found.verdict, found.remedy) == ("PROBLEM", f"free some space (`df -h {tmp_path}`, `df -i {tmp_path}`)")
    assert "No space left on device; this node cannot store configuration changes" in found.text


def test_key_files(tmp_path: Path) -> None:
    sealed = configuration(totem=f" crypto_cipher: aes256\n keyfile: {tmp_path}/key\n")
    (missing,) = lines(doctor_checks.check_key(sealed))
    (tmp_path / "key").write_bytes(bytes(range(128)))
    (tmp_path / "key").chmod(0o640)
    (readable,) = lines(doctor_checks.check_key(sealed))
    (tmp_path / "key").chmod(0o600)
    (good,) = lines(doctor_checks.check_key(sealed))
    (tmp_path / "key").write_bytes(b"x")
    (short,) = lines(doctor_checks.check_key(sealed))
    (unsealed,) = lines(doctor_checks.check_key(configuration()))
    found = [missing, readable, good, short, unsealed]
    assert [finding.verdict for finding in found] == ["PROBLEM", "PROBLEM", "ok", "PROBLEM", "advice"]
    assert readable.remedy == f"run `chmod 600 {tmp_path}/key`"


def test_key_file_checks_with_knet(tmp_path: Path) -> None:
    """The traffic is encrypted by knet, not by totemd's native encryption."""
    encrypted = "transport: knet\n crypto_cipher: aes256\n crypto_hash: sha256\n"
    told = []
    (tmp_path / "key").write_bytes(bytes(range(256)) * 4)
    (tmp_path / "key").chmod(0o600)
    for key in (f"keyfile: {tmp_path}/key", f"keyfile: {tmp_path}/none", f"key: {'k' * 256}"):
        told += lines(doctor_checks.check_key(configuration(totem=f" {encrypted} {key}\n")))
    told += lines(doctor_checks.check_key(configuration(totem=" transport: knet\n")))
    assert [finding.verdict for finding in told] == ["ok", "PROBLEM", "ok", "advice"]
    assert (
        told[0].text
        == f"packets are encrypted by aes256/sha256; the key file {tmp_path}/key is readable only by its owner"
    )


@pytest.mark.parametrize(("free", "verdict"), [(True, "ok"), (False, "PROBLEM")])
def test_ports_in_use_by_another_process(free: bool, verdict: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor_checks, "port_is_free", lambda address, port: free)
    assert verdicts(lines(doctor_checks.check_ports(configuration(), None)))["ports"] == verdict


def test_ports_of_a_daemon_that_denies_this_user_access(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "closed").mkdir(0o000)
    monkeypatch.setattr(doctor_checks, "port_is_free", lambda address, port: False)
    monkeypatch.setattr(doctor_checks, "input_filters", lambda: None)
    monkeypatch.setattr("totemd.admin.monitoring.doctor.read_configuration", lambda *_, **__: configuration())
    session = Session(str(tmp_path / "closed" / "socket"), token=None)
    with nullcontext() if os.geteuid() else acting_as(NOBODY):
        assert verdicts(lines(examine(session)))["ports"] == "unknown"


def test_ports_of_a_daemon_that_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    """A formed ring proves that packets pass. Unused ports mean that the daemon runs with other settings."""
    monkeypatch.setattr(doctor_checks, "input_filters", lambda: None)
    monkeypatch.setattr(doctor_checks, "port_is_free", lambda address, port: False)
    found = verdicts(lines(doctor_checks.check_ports(configuration(nodes=1), ring_of(1.0))))
    assert found == {"ports": "ok", "firewall": "unknown"}
    two = replace(ring_of(1.0), members=ring_of(1.0).members * 2)
    assert verdicts(lines(doctor_checks.check_ports(configuration(nodes=2), two)))["firewall"] == "ok"
    monkeypatch.setattr(doctor_checks, "port_is_free", lambda address, port: True)
    assert verdicts(lines(doctor_checks.check_ports(configuration(), ring_of(1.0))))["ports"] == "PROBLEM"


def rules_in_a_namespace(*commands: str) -> list[str] | None:
    """Install nftables rules in a new network namespace, and return what `input_filters` reports there."""
    script = "import sys; from totemd.diagnosis.doctor.host import input_filters; print(input_filters())"
    inner = " && ".join([*(f"nft '{command}'" for command in commands), f'"{sys.executable}" -c "{script}"'])
    done = subprocess.run(["unshare", "--net", "sh", "-c", inner], capture_output=True, text=True, check=True)
    found: list[str] | None = ast.literal_eval(done.stdout)
    return found


@pytest.mark.root
def test_chains_that_drop() -> None:
    table, chain = "add table inet guard", "add chain inet guard way { type filter hook input priority 0; policy %s; }"
    assert rules_in_a_namespace() == []
    assert rules_in_a_namespace(table, chain % "accept") == []
    assert rules_in_a_namespace(table, chain % "drop") == ["inet guard way"]
    rule = "add rule inet guard way tcp dport 22 drop"
    assert rules_in_a_namespace(table, chain % "accept", rule) == ["inet guard way"]


@pytest.mark.parametrize("output", ["", "{}", "[]", '{"nftables": 3}', '{"nftables": [{"rule": 1}]}', "x" * 1000])
def test_rules_that_cannot_be_read(output: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "nft").write_text(f"#!/bin/sh\ncat <<'END'\n{output}\nEND\n")
    (tmp_path / "nft").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert doctor_machine.input_filters() is None
    monkeypatch.setenv("PATH", "")
    assert doctor_machine.input_filters() is None


@pytest.mark.parametrize(
    ("filters", "verdict", "said"),
    [
        (None, "unknown", "nft list ruleset"),
        ([], "ok", "no local firewall rule drops"),
        (["inet f i"], "advice", "insert rule"),
    ],
)
def test_the_firewall(filters: list[str] | None, verdict: str, said: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor_checks, "input_filters", lambda: filters)
    monkeypatch.setattr(doctor_checks, "port_is_free", lambda address, port: True)
    found = [one for one in lines(doctor_checks.check_ports(configuration(nodes=3), None)) if one.check == "firewall"]
    assert [one.verdict for one in found] == [verdict]
    assert said in str(found[0])
    assert "5405" in str(found[0])


@pytest.mark.parametrize("has_qemu", [False, True])
def test_the_advice_opens_the_migration_ports_only_for_qemu(has_qemu: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(doctor_checks, "input_filters", lambda: ["inet f i"])
    monkeypatch.setattr(doctor_checks, "port_is_free", lambda address, port: True)
    monkeypatch.setattr("shutil.which", lambda name: has_qemu and name.startswith("qemu-system-"))
    advice = str(lines(doctor_checks.check_ports(configuration(nodes=3), None)))
    assert ("tcp dport 5460-5467 accept" in advice) == has_qemu
    whole_ring = SimpleNamespace(members=(1, 2, 3))
    advice = str(lines([doctor_checks._check_firewall(configuration(nodes=3), whole_ring, "5405")]))
    assert ("tcp dport 5460-5467 accept" in advice) == has_qemu


def test_unsynchronized_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    for kept, verdict in ((True, "ok"), (False, "advice"), (None, "unknown")):
        monkeypatch.setattr(doctor_checks, "clock_is_synchronized", lambda kept=kept: kept)
        assert verdicts(lines(doctor_checks.check_clock())) == {"clock": verdict}
    assert doctor_machine.clock_is_synchronized() in (True, False, None)


def ring_of(age_s: float) -> Status:
    member = {"nodeid": 2, "name": "n2", "address": "", "votes": 1, "local": False}
    status = decode_status(
        {
            "nodeid": 1,
            "quorate": True,
            "votes": {"expected": 2, "highest": 2, "total": 2, "quorum": 2},
            "members": [member],
        }
    )
    object.__setattr__(status, "last_change", LastChange("joined", RingId(1, 4), age_s))
    return status


@pytest.mark.parametrize(
    ("status", "heard", "lasted_s", "verdict"),
    [
        (ring_of(300.0), False, 4.0, "ok"),
        (ring_of(30.0), True, 4.0, "unknown"),
        (ring_of(30.0), True, 300.0, "ok"),
        (None, True, 4.0, "unknown"),
        (None, True, 300.0, "ok"),
        (None, False, 300.0, "unknown"),
    ],
)
def test_snooping_check_depends_on_the_probe_duration(
    status: Status | None, heard: bool, lasted_s: float, verdict: str
) -> None:
    peer = Peer(2, NODES[2])
    peer.flows["from"].update({(True, False): 1}, lasted_s)
    assert line_of(cluster_doctor.check_snooping(status, [peer] if heard else [])).verdict == verdict


def test_multicast_must_last_from_every_peer() -> None:
    peers = [Peer(nodeid, "") for nodeid in (2, 3)]
    for peer, last_s in zip(peers, (300.0, 10.0), strict=True):
        peer.flows["from"].update({(True, False): 1}, last_s)
    assert line_of(cluster_doctor.check_snooping(None, peers)).verdict == "unknown"


@settings(max_examples=examples(20))
@given(st.sampled_from([1, 2]), st.integers(0, 50), st.integers(8, 50), st.sampled_from([1, 3, 4]))
def test_an_outage_or_heavy_loss_of_multicast_is_seen_at_both_ends(sender, begins_s, lasts_s, every) -> None:
    ends = {1: Exchange(1, {2: NODES[2]}, FULL_BYTES), 2: Exchange(2, {1: NODES[1]}, FULL_BYTES)}
    for second in range(60):
        is_lost = second % every if every > 1 else begins_s <= second < begins_s + lasts_s
        for nodeid, end in ends.items():
            for to_all in (False,) if nodeid == sender and is_lost else (True, False):
                ends[3 - nodeid].receive(end.probe(second + 1.0, to_all=to_all, full=True), NODES[nodeid], 1.0, second)
    for nodeid, end in ends.items():
        found = cluster_doctor.check_peer(end.peers[3 - nodeid], "it", multicast=True, port=5415)
        (fault,) = (each for each in found if each.cause == "multicast")
        assert (fault.failed, fault.facts.get("way")) == (True, "to" if nodeid == sender else "from")


@pytest.mark.parametrize(
    ("status", "multicast_s", "unicast_s", "multicast", "igmp"),
    [
        pytest.param(None, 300, 300, "works both ways", "ok", id="healthy"),
        pytest.param(None, 298, 300, "works both ways", "ok", id="last packets lost"),
        pytest.param(None, 280, 280, "works both ways", "ok", id="peer ends after the timeout"),
        pytest.param(None, 10, 10, "works both ways", "unknown", id="peer ends before the timeout"),
        pytest.param(None, 0, 300, "is lost", None, id="unicast only"),
        pytest.param(None, 120, 300, "from n2 stopped 2 min into", None, id="stops before the timeout"),
        pytest.param(None, 270, 300, "stopped 4 min 30 s into", None, id="stops after the timeout"),
        pytest.param(ring_of(900.0), 260, 300, "stopped", None, id="stops in a stable ring"),
    ],
)
def test_multicast_must_outlast_the_snooping_timeout(
    monkeypatch: pytest.MonkeyPatch,
    status: Status | None,
    multicast_s: int,
    unicast_s: int,
    multicast: str,
    igmp: str | None,
) -> None:
    began = now = 1000.0
    other = Exchange(2, {1: NODES[1]}, FULL_BYTES)
    sockets = Mock(multicast_target=("group", 5415))
    sockets.sender.sendto = lambda data, _: other.receive(data, NODES[1], now)

    def next_second(*_: object) -> tuple[list[Mock], list[Mock], list[Mock]]:
        nonlocal now
        now += 1
        arrived = [
            (other.probe(now, to_all=to_all, full=True), [], 0, (NODES[2], 5415))
            for to_all, until_s in ((True, multicast_s), (False, unicast_s))
            if now - began <= until_s
        ]
        sockets.token_receiver.recvmsg.side_effect = [*arrived, BlockingIOError]
        return [sockets.token_receiver], [], []

    monkeypatch.setattr(doctor_network, "time", SimpleNamespace(monotonic=lambda: now, time=lambda: now))
    monkeypatch.setattr(doctor_network, "RingSockets", lambda _: sockets)
    monkeypatch.setattr(doctor_network, "select", SimpleNamespace(select=next_second))
    monkeypatch.setattr(cluster_doctor, "echo", lambda *_: {})
    found = {one.check: one for one in lines(cluster_doctor.check_network(configuration(nodes=2), status, None, 300.0))}
    assert multicast in found["multicast"].text
    assert found["multicast"].verdict == ("ok" if multicast == "works both ways" else "PROBLEM")
    assert (found["igmp"].verdict if "igmp" in found else None) == igmp
    assert any(one.text.startswith("multicast keeps working") for one in found.values()) == (igmp == "ok")


# --- the command


def test_a_configuration_that_cannot_be_read(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl.main(["doctor", "--config", str(tmp_path / "none"), "--json"]) == 1
    (finding, *_) = json.loads(capsys.readouterr().out)["findings"]
    assert finding["verdict"] == "PROBLEM"
    assert "none" in finding["text"]


@pytest.mark.slow
def test_two_doctors_on_loopback(tmp_path: Path) -> None:
    """Uses real sockets, as on two hosts. The doctors exit as soon as both have complete results."""
    listed = "".join(f"node {{\n nodeid: {i}\n name: n{i}\n ring0_addr: 127.0.0.{i}\n}}\n" for i in (1, 2))
    (tmp_path / "c").write_text(
        "totem {\n version: 2\n cluster_name: doctors\n transport: udp\n"
        f" interface {{\n  mcastport: 15405\n }}\n}}\nnodelist {{\n{listed}}}\n"
    )
    command = [sys.executable, "-m", "totemd.cli.ctl", "--socket", str(tmp_path / "none"), "--json"]
    command += ["doctor", "--config", str(tmp_path / "c"), "--seconds", "30", "--port", "15425"]
    started = [subprocess.Popen([*command, "--node", name], stdout=subprocess.PIPE, text=True) for name in ("n1", "n2")]
    for process in started:
        out, _ = process.communicate(timeout=60)
        found = {finding["check"]: finding["verdict"] for finding in json.loads(out)["findings"]}
        assert found["multicast"] == "ok", out
        assert found["mtu"] == "ok"
        assert process.returncode == 0


def doctor_file(tmp_path: Path, port: int) -> str:
    (tmp_path / "c").write_text(
        f"totem {{\n version: 2\n cluster_name: a\n transport: udpu\n interface {{\n  mcastport: {port}\n }}\n}}\n"
        "nodelist {\n node {\n nodeid: 1\n ring0_addr: 127.0.0.1\n }\n"
        " node {\n nodeid: 2\n ring0_addr: 127.0.0.2\n }\n}\n"
    )
    return str(tmp_path / "c")


def test_highest_port_numbers(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    words = [
        "--socket",
        str(tmp_path / "none"),
        "--json",
        "doctor",
        "--config",
        doctor_file(tmp_path, 65530),
    ]
    assert ctl.main([*words, "--node", "1", "--seconds", "0.1"]) in (0, 1)
    found = [finding["text"] for finding in json.loads(capsys.readouterr().out)["findings"]]
    assert any("probe port UDP 65520" in text for text in found), found
    assert ctl.main([*words, "--port", "70000"]) == 64


def test_port_too_high_for_a_second_link_is_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    node = "node {{\n nodeid: {0}\n name: n{0}\n ring0_addr: 127.0.0.{0}\n ring1_addr: 127.0.1.{0}\n}}\n"
    listed = node.format(1) + node.format(2)
    (tmp_path / "two").write_text(f"totem {{\n version: 2\n cluster_name: a\n}}\nnodelist {{\n{listed}}}\n")
    words = ["--socket", f"{tmp_path}/none", "doctor", "--config", f"{tmp_path}/two", "--node", "1"]
    assert ctl.main([*words, "--seconds", "0.1", "--port", "65534"]) == 64
    text = "--port 65534 is too high: the test port for link 1 would exceed 65535"
    assert f"{text}; the maximum is 65533" in capsys.readouterr().err


def test_a_broken_file_falls_back_to_the_active_configuration(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    text = Path(doctor_file(tmp_path, 15445)).read_text()
    (tmp_path / "c").write_text("totem {\n nonsense\n")
    shown = {
        "version": 7,
        "committed_version": 7,
        "confirmed": True,
        "digest": "",
        "kind": "edit",
        "who": "",
        "when": 0,
    }
    shown.update({"what": "", "text": text, "file": "", "edited": True, "problem": "", "pending": None})
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("config_show", shown)
        words = ["--socket", str(daemon.path), "doctor", "--config", str(tmp_path / "c"), "--seconds", "0.1"]
        assert ctl.main([*words, "--json"]) == 1
        findings = json.loads(capsys.readouterr().out)["findings"]
        assert "uses the running daemon's configuration" in findings[0]["remedy"]
        assert {"time-outs", "ports", "network"} <= {finding["check"] for finding in findings}
        assert ctl.main(words) == 1
        assert "exchanging test packets" in capsys.readouterr().err


def way(number: int, nodeid: int, **figures: float) -> dict[str, object]:
    """Return a link's status. The link is up if any statistics are given."""
    reason = None if figures else "the other end does not answer"
    return {"number": number, "address": f"10.78.{number}.{nodeid}", "up": bool(figures), "reason": reason, **figures}


def shown_of_links(
    links: dict[int, list[dict[str, object]]], directory: Path, capsys: pytest.CaptureFixture[str]
) -> tuple[list[str], dict[str, Any]]:
    """Run the doctor against a fake daemon that reports `links`. Return its lines about links and its JSON."""
    with FakeDaemon(directory / "socket") as daemon:
        daemon.on("status", STATUS)
        daemon.on("nodes", {"nodes": [{**node, "links": links.get(node["nodeid"], [])} for node in LISTED["nodes"]]})
        words = ["--socket", str(daemon.path), "doctor", "--config", doctor_file(directory, 15465)]
        words += ["--node", "1", "--seconds", "0.1"]
        ctl.main(words)
        lines = [line for line in capsys.readouterr().out.splitlines() if line.split()[1] == "link"]
        ctl.main([*words, "--json"])
        return lines, json.loads(capsys.readouterr().out)


def test_latency_and_loss_of_each_link(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    links = {
        2: [way(0, 2, latency_ms=0.213, loss_percent=0.0), way(1, 2, latency_ms=12.34, loss_percent=41.7)],
        3: [way(0, 3, latency_ms=1.0, loss_percent=2.0), way(1, 3)],
    }
    lines, found = shown_of_links(links, tmp_path, capsys)
    assert lines == [
        "ok       link            link 0 to n2 is up: 0.2 ms, 0 % lost",
        "ok       link            link 0 to n3 is up: 1.0 ms, 2 % lost",
        "ok       link            link 1 to n2 is up: 12.3 ms, 42 % lost",
    ]
    figures = [[(node["latency_ms"], node["loss_percent"]) for node in link["nodes"]] for link in found["links"]]
    assert figures == [[(0.213, 0.0), (1.0, 2.0)], [(12.34, 41.7), (None, None)]]


def test_daemons_that_report_fewer_link_statistics(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Covers daemons with a single, unmonitored network."""
    lines, found = shown_of_links({2: [way(0, 2, latency_ms=0.26)]}, tmp_path, capsys)
    assert lines == ["ok       link            link 0 to n2 is up: 0.3 ms"]
    lines, found = shown_of_links({}, tmp_path, capsys)
    assert (lines, found.keys()) == ([], {"findings"})


def test_each_link_is_checked_independently() -> None:
    listed = "".join(
        f"node {{\n nodeid: {i}\n name: n{i}\n ring0_addr: 192.0.2.{i}\n ring1_addr: 198.51.100.{i}\n}}\n"
        for i in (1, 2)
    )
    totem = f"totem {{\n version: 2\n cluster_name: sea\n transport: udp\n cluster_id: {'ab' * 16}\n}}\n"
    text = f"{totem}nodelist {{\n{listed}}}\n"
    both = load(text, file="c", resolve=lambda name, version: [name], local_addresses=["192.0.2.1"])
    members = (Member(2, "n2", "", 1, False, (NodeLink(0, "192.0.2.2", True), NodeLink(1, "198.51.100.2", False))),)
    first, second = each_link(both, replace(ring_of(300.0), members=members))
    assert [(number, one.transport.port, one.local.address) for number, one, _ in (first, second)] == [
        (0, 5405, "192.0.2.1"),
        (1, 5407, "198.51.100.1"),
    ]
    assert [node.address for node in second[1].nodes] == ["198.51.100.1", "198.51.100.2"]
    assert first[2] is not None
    assert second[2] is not None
    assert (first[2].members, second[2].members) == (members, ())
    plain = f"totem {{\n version: 2\n cluster_name: sea\n}}\nnodelist {{\n{listed}}}\n"
    knet = load(plain, file="c", resolve=lambda name, version: [name], local_addresses=["192.0.2.1"])
    assert [(number, one.transport.kind.value, one.transport.port) for number, one, _ in each_link(knet, None)] == [
        (0, "udpu", 5405),
        (1, "udpu", 5406),
    ]
    found = [finding_of("address.missing", address="10.78.1.1", link=0), ok("clock", "the same")]
    (line,) = lines(named(both, 1, found))
    assert (line.text[:20], line.remedy[-10:]) == ("link 1: no interface", "ring1_addr")
    assert list(named(configuration(), 0, found)) == found
