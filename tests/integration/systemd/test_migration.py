"""corosync on knet, as pcs sets it up, replaced by totemd node by node, and back: docs/migration.md."""

import itertools
import json
import os
import re
import signal
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import pytest
from test_service_replaces_corosync import OPTIONS, RESOURCE, boot, is_totemd, place_of_resource

from totemd_lab.booted import BootedCluster, BootedNode
from totemd_lab.configuration import RingSettings
from totemd_lab.namespaces import CorosyncNode, LabMaker, NamespaceCluster, NamespaceNode, TotemdNode
from totemd_lab.players import Player
from totemd_lab.stack.pacemaker import INSTALLED
from totemd_lab.upstream import again_when_a_real_node_aborts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.corosync, pytest.mark.installs, pytest.mark.forked, pytest.mark.debian13]

STEP_S = 60.0
"""Time allowed for a busy host to replace a node's daemon."""


class Talk:
    """A libcpg client on each of the given nodes. Messages are identified by their lengths."""

    def __init__(self, nodes: Sequence[NamespaceNode], programs: Path, files: Iterator[Path]) -> None:
        self.players = [Player(node, [str(programs / "cpg")], next(files)) for node in nodes]
        self.said: set[int] = set()
        for player in self.players:
            assert player.call("open 0").startswith("1"), player.text()
            player.call("join 0 talk")
        for player in self.players:
            player.event(r"members 0 talk.*\[\d+:\d+:0 \d+:\d+:0\]")

    def say(self, number: int) -> None:
        """Send one message of a unique length from each client."""
        for length, player in enumerate(self.players, 2 * number):
            assert player.call(f"send 0 {length} 0").startswith("1"), player.text()
            self.said.add(length)

    def close(self) -> None:
        """Check that all clients received every message in the same order, then kill them."""
        assert wait_until(lambda: all(set(heard(player)) == self.said for player in self.players), 20.0)
        one, other = map(heard, self.players)
        assert one == other
        assert len(one) == len(self.said)
        for player in self.players:
            player.kill()


def heard(player: Player) -> list[int]:
    return [int(length) for length in re.findall(r"^! message 0 talk \S+ (\d+) ", player.text(), re.MULTILINE)]


def replace(
    lab: NamespaceCluster, old: NamespaceNode, kind: type[CorosyncNode | TotemdNode], talk: Talk, numbers: Iterator[int]
) -> None:
    """Replace a daemon with the other kind, using the same files, while the other nodes send messages."""
    others = [node for node in lab.nodes if node is not old]

    def go_on() -> bool:
        talk.say(next(numbers))
        views = [node.view() for node in others]
        assert all(view is None or view.quorate for view in views), lab.describe()
        return False

    os.kill(old.pid, signal.SIGTERM)
    assert wait_until(lambda: go_on() or not old.running(), STEP_S)
    new = lab.replace(old, kind)
    lab.start([new])

    def is_whole() -> bool:
        go_on()
        views = {node.view() for node in lab.nodes}
        return len(views) == 1 and all(view is not None and len(view.members) == len(lab.nodes) for view in views)

    assert wait_until(is_whole, STEP_S), lab.describe()


@pytest.mark.slow
@again_when_a_real_node_aborts
def test_node_by_node_and_back(make_lab: LabMaker, programs: Path, tmp_path: Path) -> None:
    key = tmp_path / "authkey"
    key.write_bytes(os.urandom(256))
    protection = {"crypto_cipher": "aes256", "crypto_hash": "sha256", "keyfile": str(key)}
    lab = make_lab("CCC", RingSettings("knet", further_networks=("10.79.0.{}",), totem=protection))
    lab.start()
    assert lab.wait_formed().quorate
    numbers = itertools.count(10)
    files = (tmp_path / f"player{number}" for number in itertools.count())
    for kind in (TotemdNode, CorosyncNode):
        for old in tuple(lab.nodes):
            talk = Talk([node for node in lab.nodes if node is not old], programs, files)
            replace(lab, old, kind, talk, numbers)
            talk.close()
        assert {node.kind for node in lab.nodes} == {kind.kind}


KNET = RingSettings("knet", token_ms=1000, totem={"crypto_cipher": "aes256", "crypto_hash": "sha256"})
"""A configuration like the one that pcs writes."""


def booted(test: Callable[..., None]) -> Callable[..., None]:
    """Mark a test that needs booted hosts and pacemaker."""
    without = pytest.mark.skipif(not INSTALLED, reason="needs Debian's pacemaker and pacemaker-cli-utils")
    return pytest.mark.systemd(pytest.mark.slow(without(test)))


@pytest.fixture
def machines() -> Iterator[list[BootedNode]]:
    """Three hosts with an authkey and no cluster daemon running."""
    with BootedCluster(settings=KNET) as room:
        made = [boot(room, number, 3) for number in (1, 2, 3)]
        for machine in made:
            machine.must("sh", "-c", "yes 0123456789abcdef | head -c 256 >/etc/corosync/authkey")
            machine.must("mkdir", "-p", "/var/lib/totemd")
        yield made


def adopt(machines: list[BootedNode]) -> None:
    """Convert the hosts' ring into a managed cluster."""
    outputs = [machine.out / "adopt" for machine in machines]
    command = "nohup totemctl --json cluster adopt {} >/lab/out/adopt 2>&1 &"
    machines[0].must("sh", "-c", command.format("--yes"))
    assert wait_until(lambda: outputs[0].read_text().endswith("}\n"), 30), outputs[0].read_text()
    code = json.loads(outputs[0].read_text())["code"]
    for machine in machines[1:]:
        machine.must("sh", "-c", command.format(code))

    def is_done() -> bool:
        return all(output.exists() and '"members": 3' in output.read_text() for output in outputs)

    assert wait_until(is_done, 90), [output.read_text() for output in outputs]
    assert all("Encryption:     aes256" in machine.must("totemctl", "cluster", "status") for machine in machines)


def go_back(machines: list[BootedNode]) -> None:
    """Undo the adoption and wait for the original ring."""
    for machine in machines:
        machine.must("totemctl", "cluster", "adopt", "--undo", "--yes")
    assert wait_until(lambda: all(map(is_whole, machines)), 60, 0.5), machines[0].journal()


def is_whole(machine: BootedNode) -> bool:
    return "3 of 3 nodes" in machine.run("totemctl", "cluster", "status")[1]


def all_online(machines: list[BootedNode]) -> None:
    """Wait until pacemaker on each host shows all nodes online."""

    def seen() -> bool:
        return all("Online: [ n1 n2 n3 ]" in machine.run("crm_mon", "-1")[1] for machine in machines)

    assert wait_until(seen, 120, 0.5), machines[0].run("crm_mon", "-1")[1] + machines[0].journal()


@booted
def test_a_resource_keeps_running_throughout_the_migration(machines: list[BootedNode]) -> None:
    """Follow docs/migration.md with pacemaker: to totemd, to a managed cluster, and back."""
    for machine in machines:
        machine.must("systemctl", "enable", "corosync.service", "pacemaker.service")
        machine.must("systemctl", "start", "corosync.service", "pacemaker.service")
    all_online(machines)
    one = machines[0]
    for name, value in OPTIONS.items():
        one.must("crm_attribute", f"--name={name}", f"--update={value}")
    one.must("cibadmin", "--create", "--scope=resources", f"--xml-text={RESOURCE}")
    assert wait_until(lambda: place_of_resource(one) is not None, 60, 0.5), one.run("crm_mon", "-1")[1]
    there = machines[int(str(place_of_resource(one))[1:]) - 1]
    # The resource agent writes this file when the resource starts.
    state = ["find", "/run", "-name", "Dummy-*", "-printf", "%C@ %p"]
    begun = there.must(*state)
    assert "Dummy" in begun
    assert "pacemaker would stop" in there.run("totemctl", "replace-corosync", "--now")[1]
    assert not is_totemd(there, "corosync.service")
    one.must("crm_attribute", "--name=maintenance-mode", "--update=true")
    replace_all(machines)
    adopt(machines)
    all_online(machines)
    go_back(machines)
    all_online(machines)
    replace_all(machines, "--undo")
    one.must("crm_attribute", "--name=maintenance-mode", "--update=false")
    assert place_of_resource(one) == f"n{machines.index(there) + 1}"
    assert there.must(*state) == begun, "it was started anew"


def replace_all(machines: list[BootedNode], *undo: str) -> None:
    """Replace the daemons one host at a time."""
    for machine in machines:
        status, text = machine.run("totemctl", "replace-corosync", "--now", *undo, timeout_s=240)
        assert status == 0, text + machine.journal()
        assert f"runs the {'corosync' if undo else 'totemd'} daemon, and rejoined the cluster after" in text
        assert is_totemd(machine, "corosync.service") == (not undo)
        assert machine.must("systemctl", "is-enabled", "corosync.service") == "enabled\n"


@booted
def test_debians_log_file_is_written_without_root(machines: list[BootedNode]) -> None:
    """Follow docs/migration.md to a daemon without root, and back."""
    first, log = machines[0], "/var/log/corosync/corosync.log"
    section = f"logging {{\nto_logfile: yes\nlogfile: {log}\n}}"
    for machine in machines:
        machine.must("sh", "-c", f"mkdir -p /var/log/corosync; echo '{section}' >>/etc/corosync/corosync.conf")
        machine.must("systemctl", "enable", "--now", "corosync")
    assert wait_until(lambda: re.search("Total votes: +3", first.run("corosync-quorumtool")[1]), 60, 0.5)
    replace_all(machines)
    for machine in machines:
        machine.must("systemctl", "stop", "corosync")
        machine.must("totemctl", "replace-corosync", "--undo")
        machine.must("systemctl", "enable", "--now", "totemd")
    assert wait_until(lambda: all(map(is_whole, machines)), 60, 0.5), first.journal()
    assert "log file" not in first.run("totemctl", "health")[1]
    assert "is starting; this is node" in first.must("cat", log)
    # As corosync's logrotate file does.
    first.must("sh", "-c", f"mv {log} {log}.1 && corosync-cfgtool -L")
    assert wait_until(lambda: "reopened" in first.run("cat", log)[1], 20), first.journal()
    replace_all([first])
    replace_all([first], "--undo")
    assert wait_until(lambda: "Corosync Cluster Engine" in first.must("cat", log), 20), first.journal()


@booted
def test_adoption_of_a_daemon_without_root(machines: list[BootedNode]) -> None:
    for machine in machines:
        machine.must("systemctl", "enable", "--now", "totemd.service")
    assert wait_until(lambda: all(map(is_whole, machines)), 60, 0.5), machines[0].journal()
    look = ["sha256sum", "/etc/corosync/corosync.conf", "/etc/corosync/authkey"]
    files = [machine.must(*look) for machine in machines]
    adopt(machines)
    machines[1].must("totemctl", "cluster", "rotate-key")
    go_back(machines)
    assert files == [machine.must(*look) for machine in machines]
