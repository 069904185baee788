"""Types each replacement of docs/change-node.md on real daemons and file stores on loopback."""

import shlex
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from totemd.client import open_files
from totemd.seal.keys import KeyRing
from totemd_lab.console import SWITCH_ON, blocks, steps
from totemd_lab.loopback import Witness, settled, ticket, wait_for_state
from totemd_lab.places import SLOWNESS
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

PAGE = Path(__file__).parents[3] / "docs" / "change-node.md"


class Site:
    """Hosts with file stores. It starts a store whenever systemd would."""

    def __init__(self, lab):
        self.lab = lab
        self.invitation = ""

    def host(self, name):
        """Return a host by its name in the manual, which for the spare one is not its node name."""
        return next(host for host in self.lab.nodes if host.directory.name == name)

    def create(self, *names, spare_address):
        """Create a cluster with one file, and return its hosts and a spare one for the last node."""
        nodes = self.lab.form(*names)
        for name in names:
            self.host(name).store.start()
        self.write(names[0], "/before")
        spare = self.lab.add("spare", spare_address)
        # Only for the daemon's --node option, which loopback needs. `join` has to take the name from the ticket.
        spare.name = names[-1]
        return *nodes, spare

    def power_off(self, name):
        self.host(name).store.kill()
        self.host(name).kill()

    def write(self, name, path):
        """Write a file on a host, and return the paths of all files there."""
        wait_for(f"the files on {name} are writable", self.host(name).store.is_writable, 60)
        with open_files(self.host(name).store.socket) as files:
            files.put(path, b"x")
            return {entry.path for entry in files.list("/") if entry.kind == "file"}

    def type(self, commands):
        for step in commands:
            if step.command == "poweroff":
                self.power_off(step.host)
            elif step.command == SWITCH_ON:
                self.host(step.host).start()
                self.host(step.host).store.start()
            elif step.command.split()[2] in ("status", "nodes"):
                wait_for(str(step), lambda step=step: self.prints_as_shown(step), 40)
            else:
                assert self.prints_as_shown(step), step

    def prints_as_shown(self, step):
        host, words = self.host(step.host), shlex.split(step.command)[1:]
        words += ["--socket", str((host.store if words[0] == "files" else host).socket)]
        if words[1] == "join":
            words += ["--address", host.address, "--start", host.start_command, *host.files]
            self.host(step.host).store.start()
        command = [host.python, "-m", "totemd.cli.ctl", *words]
        done = subprocess.run(command, input=self.invitation, capture_output=True, text=True, timeout=60 * SLOWNESS)
        host.adopt()
        print(f"{step.host}# {step.command}\n{done.stdout}{done.stderr}")
        if words[1] == "invite":
            self.invitation = done.stdout
        return done.returncode == step.status and step.pattern.match(done.stdout)


@pytest.fixture
def site(lab):
    yield Site(lab)
    assert not any(host.logged("Traceback") for host in lab.nodes)


@pytest.fixture
def witness(lab):
    with Witness(lab.directory) as started:
        yield started


def sending_key(host):
    return KeyRing.parse(host.key.read_bytes()).sending


def for_two_nodes(step):
    """Adapt a step that replaces tope, the third of three nodes, to ling, the second of two."""

    def adapt(text):
        return text.replace("tope", "ling").replace("3", "2")

    return replace(step, host=adapt(step.host), command=adapt(step.command), shown=list(map(adapt, step.shown)))


def test_three_nodes_and_another_address(site):
    hake, ling, tope, spare = site.create("hake", "ling", "tope", spare_address=9)
    assert "tope: it is running" in hake.run("invite", "--replace", "3", status=1)
    assert "cannot be combined" in hake.run("invite", "--replace", "3", "--votes", "2", status=64)
    version = hake.status()["configuration"]["version"]
    site.type(steps(PAGE, "Replace a dead node"))
    settled([hake, ling, spare])
    assert sending_key(hake) == sending_key(spare) != sending_key(tope)
    assert "would undo the replacement of tope" in ling.run("config", "rollback", str(version), status=1)
    assert "to replace tope" in hake.run("invite", "--list")

    # The new vote and replica count, while the old host is still running and learns nothing.
    site.power_off("ling")
    wait_for("ling is missed", lambda: len(spare.members()) == 2, 20)
    assert site.write("spare", "/after") == {"/before", "/after"}
    assert tope.status()["configuration"]["version"] == version
    assert not site.host("tope").store.is_writable()


def test_two_nodes_and_a_witness(site, witness):
    hake, ling, spare = site.create("hake", "ling", spare_address=9)
    witness.enrol(hake.socket, ling.socket)

    def wait_until_covered(*names):
        wait_for("covered", lambda: all(site.host(name).store.status()["witness"] == "ready" for name in names), 30)
        wait_for_state("ready", *(site.host(name).socket for name in names))

    wait_until_covered("hake", "ling")
    power_off, *replacement = map(for_two_nodes, blocks(PAGE, "Replace a dead node")[0])
    site.type([power_off])
    wait_for_state("holding", hake.socket)
    site.type(replacement)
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
    commands = steps(PAGE, "Two nodes without a witness")
    site.type(commands[:2])
    assert "totemctl cluster recover" in hake.run("invite", "--replace", "ling", status=2)
    site.type(commands[2:4])
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(site.host("hake").store.socket))
    assert "totemctl cluster recover" in hake.run("invite", "--replace", "ling")
    unused = ticket(hake, "--replace", "ling")
    site.type(commands[4:])
    settled([hake, spare])
    assert site.write("spare", "/after") == {"/before", "/after"}
    assert "after this ticket was issued" in ling.join(unused, "--replace", status=1)

    # The old disk cannot stand in for its successor, and quorum is no longer forced.
    site.power_off("spare")
    ling.start()
    wait_for("the old host learns why it is refused", lambda: ling.logged("was replaced by another host"), 20)
    wait_for("hake is alone", lambda: not hake.status()["quorate"], 20)
    assert not ling.status()["quorate"]
