"""`totemctl node set` on daemons in network namespaces, including docs/change-node.md typed as printed."""

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from totemd.client import blocking
from totemd.client.records import QuorumStatus
from totemd_lab import native
from totemd_lab.configuration import RingSettings
from totemd_lab.console import Step, steps
from totemd_lab.namespaces import LabMaker, NamespaceCluster, TotemdNode
from totemd_lab.places import run
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.forked]

PAGE = Path(__file__).parents[3] / "docs" / "change-node.md"
HOSTS = ("hake", "ling", "tope")
READ_ONLY = re.compile(r"totemctl cluster (status|config history|link$)|journalctl")


def start(make_lab: LabMaker, count: int, transport: str, network: str) -> NamespaceCluster:
    """Start a managed cluster with one link, on eth0. The hosts also have eth1, on another switch."""
    totem = {"silence": "5000", "ip_version": "ipv6" if ":" in network else "ipv4"}
    settings = RingSettings(
        network=network, token_ms=600, token_coefficient_ms=0, totem=totem, further_networks=("10.78.9.{}",)
    )
    lab = make_lab("T" * count, settings, managed=True)
    text = re.sub(r".*ring1_addr.*\n", "", lab.node(1).conf.read_text())
    text = re.sub(r"name: n(\d)", lambda found: f"name: {HOSTS[int(found[1]) - 1]}", text)
    for node in lab.nodes:
        node.conf.write_text(text.replace("transport: udp", f"transport: {transport}"))
    lab.start()
    formed(lab)
    return lab


def formed(lab: NamespaceCluster) -> None:
    lab.wait_formed(quorate=True)


@contextmanager
def undisturbed(lab: NamespaceCluster) -> Iterator[None]:
    """Check that no node sees a membership change or loses quorum, however briefly."""
    ring = lab.wait_formed()
    with ExitStack() as opened:
        clients = [opened.enter_context(blocking.connect(node.socket)) for node in lab.running()]
        tracks = [client.track() for client in clients]
        yield
        assert lab.wait_formed() == ring, lab.describe()
        for client, track in zip(clients, tracks, strict=True):
            events = []
            while found := client.next_event(track, timeout_s=0.1):
                events.append(found[1])
            assert {event.quorate for event in events if isinstance(event, QuorumStatus)} == {True}, lab.describe()


def shell(node: TotemdNode, command: str) -> tuple[int, str]:
    """Run a command on a node's host. The lab stands in for systemd."""
    program, *words = shlex.split(command)
    if program == "journalctl":
        return 0, node.log_text()
    if program == "systemctl":
        if words[0] in ("stop", "restart"):
            node.stop()
        if words[0] in ("start", "restart"):
            node.start()
        return 0, ""
    if program == "totemctl":
        state = ["--state-dir", str(node.state)] if "--without-quorum" in words else []
        done = node.ctl(*words, *state, check=None, timeout_s=30)
        return done.returncode, done.stdout + done.stderr
    return 0, run(node.place, [program, *words]).stdout


def follow(lab: NamespaceCluster, step: Step) -> None:
    results = []

    def as_printed() -> bool:
        results.append(shell(lab.node(HOSTS.index(step.host) + 1), step.command))
        return results[-1][0] == step.status and bool(step.pattern.match(results[-1][1]))

    worked = wait_until(as_printed, 20) if READ_ONLY.match(step.command) else as_printed()
    assert worked, f"{PAGE.name}:{step.line}: {step.command}\n{results[-1]}\n{lab.describe()}"


def follow_sections(lab: NamespaceCluster, *headings: str) -> None:
    for heading in headings:
        for step in steps(PAGE, heading):
            follow(lab, step)


def set_node(node: TotemdNode, words: str, status: int = 0) -> dict:
    found, output = shell(node, f"totemctl node set {words} --json")
    assert found == status, f"{output}\n{node.log_text()}"
    return json.loads(output.splitlines()[0])


def ip(node: TotemdNode, verb: str, address: str, interface: str = "eth0") -> None:
    shell(node, f"ip address {verb} {address}/24 dev {interface} {'nodad' if ':' in address else ''}")


def test_the_manual_page(make_lab: LabMaker) -> None:
    lab = start(make_lab, 3, "udp", "192.0.2.{}")
    with undisturbed(lab):
        follow_sections(lab, "Move a running node", "Move the cluster to another subnet")
        follow_sections(lab, "Move the cluster to a separate network", "Rename a node", "Change votes")
    follow_sections(lab, "Move a stopped node", "Recover without quorum")
    assert wait_until(lambda: not list(lab.directory.glob("*/state/address-*")), 10)


@pytest.mark.parametrize(
    ("transport", "old", "new"),
    [("udpu", "10.78.0.{}", "10.79.0.{}"), ("udp", "fd78::{}", "fd79::{}"), ("udpu", "fd78::{}", "fd79::{}")],
)
def test_two_nodes_move_to_another_subnet(make_lab: LabMaker, transport: str, old: str, new: str) -> None:
    lab = start(make_lab, 2, transport, old)
    hake, ling = lab.nodes
    assert native.ask(ling.socket, "cluster_invite", 30)["contacts"] == [[old.format(2), 5406]]
    with undisturbed(lab):
        for node in lab.nodes:
            ip(node, "add", new.format(node.nodeid))
        for node in lab.nodes:
            assert set_node(hake, f"{node.nodeid} --address {new.format(node.nodeid)}")["changed"]
        # The ring, the host prober and the join listener have all left the old address.
        assert wait_until(lambda: old.format(2) not in shell(ling, "ss -Hlntu")[1], 10)
        assert wait_until(lambda: new.format(2) in shell(ling, "ss -Hlnt")[1], 10)
        for node in lab.nodes:
            ip(node, "delete", old.format(node.nodeid))
        assert not set_node(ling, f"ling --address {new.format(2)}")["changed"]
        assert set_node(ling, "ling --name pike")["name"] == "pike"
    with blocking.connect(hake.socket) as client:
        assert new.format(2) in str(client.cmap_get("runtime.members.2.ip"))
    assert "cannot be changed at run time" not in ling.log_text()


def test_a_stopped_node_finds_a_cluster_that_has_moved(make_lab: LabMaker) -> None:
    """The node knows neither its own address nor any other, and there is no multicast."""
    lab = start(make_lab, 3, "udpu", "fd78::{}")
    hake, ling, tope = lab.nodes
    tope.stop()
    formed(lab)
    assert "2 of 4 votes and lose quorum" in set_node(hake, "tope --name pike --votes 2", status=1)["error"]
    ip(ling, "add", "fd77::2", "eth1")
    assert "cannot reach" in set_node(hake, "ling --address fd77::2", status=1)["error"]
    assert native.status(hake.socket)["configuration"]["version"] == 1
    for node in lab.nodes:
        ip(node, "add", f"fd79::{node.nodeid}")
    for node in lab.nodes:
        assert set_node(hake, f"{node.nodeid} --address fd79::{node.nodeid}")["member"] == (node is not tope)
    for node in lab.nodes:
        ip(node, "delete", f"fd78::{node.nodeid}")
    tope.start()
    formed(lab)
