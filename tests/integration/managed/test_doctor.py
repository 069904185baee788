"""`totemctl doctor` on faulty networks: the nodes at both ends find the fault."""

import json
import subprocess
import sys

import pytest

from totemd_lab import faults
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import LabMaker, NamespaceCluster, TotemdNode
from totemd_lab.places import run

pytestmark = [pytest.mark.root, pytest.mark.forked]

LISTEN_S = 4.0
type Findings = dict[str, list[dict[str, str]]]


def examine(lab: NamespaceCluster, *nodeids: int) -> dict[int, Findings]:
    """Run the doctor concurrently on these nodes (default: all); return the findings by node and check."""
    started = {}
    for node in map(lab.node, nodeids) if nodeids else lab.nodes:
        assert isinstance(node, TotemdNode)
        command = [sys.executable, "-m", "totemd.cli.ctl", "--socket", str(node.socket), "--json", "doctor"]
        command += ["--config", str(node.conf), "--node", str(node.nodeid), "--seconds", str(LISTEN_S)]
        started[node.nodeid] = subprocess.Popen(node.place.command(command), stdout=subprocess.PIPE, text=True)
    found: dict[int, Findings] = {}
    for nodeid, process in started.items():
        out, _ = process.communicate(timeout=60)
        by_check: Findings = {}
        for finding in json.loads(out)["findings"]:
            by_check.setdefault(finding["check"], []).append(finding)
        problems = [
            finding for findings in by_check.values() for finding in findings if finding["verdict"] == "PROBLEM"
        ]
        assert process.returncode == (1 if problems else 0)
        found[nodeid] = by_check
    return found


def verdicts(findings: Findings, check: str) -> set[str]:
    return {finding["verdict"] for finding in findings.get(check, [])}


def test_a_healthy_network(make_lab: LabMaker) -> None:
    """The doctor uses only probes without daemons, and also the ring's evidence with them."""
    lab = make_lab("TT", RingSettings("udp"))
    for findings in examine(lab).values():
        assert verdicts(findings, "multicast") == verdicts(findings, "mtu") == {"ok"}, findings
        assert verdicts(findings, "address") == verdicts(findings, "interface") == verdicts(findings, "ports") == {"ok"}
        assert verdicts(findings, "daemon") == verdicts(findings, "igmp") == {"unknown"}
    lab.start()
    lab.wait_formed()
    for findings in examine(lab).values():
        assert verdicts(findings, "daemon") == verdicts(findings, "ports") == {"ok"}
        assert "too early to tell" in findings["igmp"][0]["text"]


@pytest.mark.parametrize("transport", ["udp", "udpu"])
def test_a_healthy_ring_over_ipv6_has_no_problem(make_lab: LabMaker, transport: str) -> None:
    """Fragmented packets also arrive."""
    network = "fd00:78::{}"
    lab = make_lab(
        "TTT",
        RingSettings(transport, 5405, "ff15::78", totem={"ip_version": "ipv6"}, network=network, prefix_length=64),
    )
    lab.start()
    lab.wait_formed()
    for findings in examine(lab).values():
        said = [finding for check in findings.values() for finding in check]
        assert [finding for finding in said if finding["verdict"] == "PROBLEM"] == []
        assert [finding["text"][:22] for finding in findings["mtu"][1:]] == ["full-size packets pass"] * 2


def test_each_link_of_knet(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings("knet", further_networks=("10.78.1.{}",)))
    lab.start()
    lab.wait_formed()
    for findings in examine(lab).values():
        said = [finding for check in findings.values() for finding in check]
        assert [finding for finding in said if finding["verdict"] == "PROBLEM"] == []
        assert [finding["text"] for finding in findings["ports"]] == [
            "link 0: UDP 5405 is used by totemd, as expected",
            "link 1: UDP 5406 is used by totemd, as expected",
        ]
        ways = [finding["text"].partition(" both ways")[0] for finding in findings["network"]]
        assert ways == [f"link {link}: unicast works" for link in (0, 0, 1, 1)]
        told = [finding["text"].partition(" to ")[0] for finding in findings["link"]]
        assert told == ["link 0", "link 0", "link 1", "link 1"]
        assert all(finding["text"].endswith(" % lost") for finding in findings["link"])


def test_a_switch_that_drops_multicast_is_detected(make_lab: LabMaker) -> None:
    lab = make_lab("TT", RingSettings("udp"))
    lab.hold(faults.multicast_lost(lab.node(2)))
    found = examine(lab)
    for nodeid, way in ((1, "to"), (2, "from")):
        (finding,) = (finding for finding in found[nodeid]["multicast"])
        assert finding["verdict"] == "PROBLEM"
        assert finding["text"].startswith(f"multicast {way} ")
        assert "querier" in finding["remedy"]


def test_small_path_mtu_and_a_down_interface_are_detected(make_lab: LabMaker) -> None:
    lab = make_lab("TTT", RingSettings("udp"))
    lab.hold(faults.mtu_changed(lab.node(2), 1400))
    run(lab.node(3).place, ["ip", "link", "set", "eth0", "down"])
    found = examine(lab)
    assert any("full-size packets to" in finding["text"] for finding in found[1]["mtu"]), found[1]
    assert any("full-size packets from" in finding["text"] for finding in found[2]["mtu"]), found[2]
    assert any("eth0 has MTU 1400;" in finding["text"] for finding in found[2]["mtu"])
    assert any(
        finding["action"] and finding["action"]["command"] == "ip link set eth0 up" for finding in found[3]["interface"]
    )
    assert verdicts(found[1], "network") == {"unknown"}


@pytest.mark.parametrize("version", ["ipv4", "ipv6"])
def test_a_single_doctor_detects_a_small_path_mtu(make_lab: LabMaker, version: str) -> None:
    ipv6 = RingSettings("udpu", totem={"ip_version": "ipv6"}, network="fd00:78::{}", prefix_length=64)
    lab = make_lab("TTT", ipv6 if version == "ipv6" else RingSettings("udp"))
    lab.hold(faults.mtu_changed(lab.node(2), 1400))
    found = {finding["text"]: finding["verdict"] for finding in examine(lab, 1)[1]["mtu"]}
    assert found["full-size packets are lost on the way to or from n2, but small ones pass"] == "PROBLEM"
    assert found["full-size packets pass to n3 and back"] == "ok"
