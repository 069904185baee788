"""Types each procedure of docs/replace-node.md on real daemons and file stores on loopback."""

import shlex
import signal
import subprocess
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from store_process import StoreProcess
from totemd.client import open_files
from totemd.seal.keys import KeyRing
from totemd_lab.console import steps
from totemd_lab.machines import COMMAND_TIMEOUT_S, Machines, cluster_of, settled, ticket, wait_until
from totemd_lab.witness import Witness, wait_for_state

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

PAGE = Path(__file__).parents[3] / "docs" / "replace-node.md"


def section(title):
    """Return the commands under one heading of the page."""
    lines = PAGE.read_text().splitlines()
    start = lines.index(f"## {title}") + 1
    end = next(number for number in range(start, len(lines)) if lines[number].startswith("## "))
    return [step for step in steps(PAGE) if start < step.line <= end]


class Site:
    """Hosts with file stores. It starts a store whenever systemd would."""

    def __init__(self, machines, opened):
        self.machines, self.opened = machines, opened
        self.stores = {}
        self.invitation = ""

    def create(self, *names, spare_address):
        """Create a cluster with one file, and return its hosts and a spare one for the last node."""
        nodes = cluster_of(self.machines, *names)
        for name in names:
            self.start_store(name)
        self.write(names[0], "/before")
        spare = self.machines.add("spare", spare_address)
        # Only for the daemon's --node option, which loopback needs. `join` has to take the name from the ticket.
        spare.name = names[-1]
        return *nodes, spare

    def start_store(self, name):
        host = self.machines.all[name]
        self.stores[name] = StoreProcess(host.socket, host.directory / "f")
        self.opened.callback(self.stores[name].close)

    def power_off(self, name):
        self.stores[name].process.kill()
        self.machines.all[name].stop(signal.SIGKILL)

    def write(self, name, path):
        """Write a file on a host, and return the paths of all files there."""
        wait_until(self.stores[name].is_writable, 60, f"the files on {name} are writable")
        with open_files(self.stores[name].socket) as files:
            files.put(path, b"x")
            return {entry.path for entry in files.list("/") if entry.kind == "file"}

    def type(self, commands):
        for step in commands:
            if step.command == "poweroff":
                self.power_off(step.host)
            elif step.command == "poweron":
                self.machines.all[step.host].start()
                self.start_store(step.host)
            elif step.command.split()[2] in ("status", "nodes"):
                wait_until(lambda step=step: self.prints_as_shown(step), 40, str(step))
            else:
                assert self.prints_as_shown(step), step

    def prints_as_shown(self, step):
        host, words = self.machines.all[step.host], shlex.split(step.command)[1:]
        words += ["--socket", str((self.stores[step.host] if words[0] == "files" else host).socket)]
        if words[1] == "join":
            words += ["--address", host.address, "--start", host.start_command, *host.files]
            self.start_store(step.host)
        command = [host.python, "-m", "totemd.cli.ctl", *words]
        done = subprocess.run(command, input=self.invitation, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S)
        host.adopt()
        print(f"{step.host}# {step.command}\n{done.stdout}{done.stderr}")
        if words[1] == "invite":
            self.invitation = done.stdout
        return done.returncode == step.status and step.pattern.match(done.stdout)


@pytest.fixture
def site(tmp_path_factory):
    with closing(Machines(tmp_path_factory.mktemp("r"))) as machines, ExitStack() as opened:
        yield Site(machines, opened)
        print(machines.log_tails())
        assert not any(host.logged("Traceback") for host in machines.all.values())


def sending_key(host):
    return KeyRing.parse(host.key.read_bytes()).sending


def test_three_nodes_and_another_address(site):
    hake, ling, tope, spare = site.create("hake", "ling", "tope", spare_address=9)
    assert "tope: it is running" in hake.run("invite", "--replace", "3", status=1)
    assert "cannot be combined" in hake.run("invite", "--replace", "3", "--votes", "2", status=64)
    version = hake.status()["configuration"]["version"]
    site.type(section("Three or more nodes"))
    settled([hake, ling, spare])
    assert sending_key(hake) == sending_key(spare) != sending_key(tope)
    assert "would undo the replacement of tope" in ling.run("config", "rollback", str(version), status=1)
    assert "to replace node 3" in hake.run("invite", "--list")

    # The new vote and replica count, while the old host is still running and learns nothing.
    site.power_off("ling")
    wait_until(lambda: len(spare.members()) == 2, 20, "ling is missed")
    assert site.write("spare", "/after") == {"/before", "/after"}
    assert tope.status()["configuration"]["version"] == version
    assert not site.stores["tope"].is_writable()


def test_two_nodes_and_a_witness(site):
    hake, ling, spare = site.create("hake", "ling", spare_address=9)
    witness = site.opened.enter_context(Witness(site.machines.directory))
    witness.enrol(hake.socket, ling.socket)

    def wait_until_covered(*names):
        wait_until(lambda: all(site.stores[name].status()["witness"] == "ready" for name in names), 30, "covered")
        wait_for_state("ready", *(site.machines.all[name].socket for name in names))

    wait_until_covered("hake", "ling")
    site.type(section("Two nodes and a witness"))
    wait_until_covered("hake", "spare")
    ling.start()
    wait_for_state("refused", ling.socket)
    ling.run("witness", "takeover", "--yes", status=1)
    site.power_off("hake")
    wait_for_state("holding", spare.socket)
    assert site.write("spare", "/after") == {"/before", "/after"}
    assert not ling.status()["quorate"]


def test_two_nodes_and_the_same_address(site, monkeypatch):
    hake, ling, spare = site.create("hake", "ling", spare_address=2)
    commands = section("Two nodes without a witness")
    site.type(commands[:2])
    assert "totemctl cluster recover" in hake.run("invite", "--replace", "ling", status=2)
    site.type(commands[2:4])
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(site.stores["hake"].socket))
    assert "totemctl cluster recover" in hake.run("invite", "--replace", "ling")
    unused = ticket(hake, "--replace", "ling")
    site.type(commands[4:])
    settled([hake, spare])
    assert site.write("spare", "/after") == {"/before", "/after"}
    assert "after this ticket was issued" in ling.join(unused, "--replace", status=1)

    # The old disk cannot stand in for its successor, and quorum is no longer forced.
    site.power_off("spare")
    ling.start()
    wait_until(lambda: ling.logged("was replaced by another host"), 20, "the old host learns why it is refused")
    wait_until(lambda: not hake.status()["quorate"], 20, "hake is alone")
    assert not ling.status()["quorate"]
