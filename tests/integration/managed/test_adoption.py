"""Converting a hand-configured ring into a managed cluster, on loopback and without root."""

import json
import os
import select
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from totemd.client import blocking
from totemd.client.records import Delivered
from totemd.managed.adoption import GROUP, code_of
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.machines import Machine, Machines, settled, ticket, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

NAMES = ("hake", "ling", "tope")


@pytest.fixture
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machines]:
    # Keep the name short: Unix socket paths are limited to 107 bytes.
    made = Machines(tmp_path_factory.mktemp("m"))
    try:
        yield made
    finally:
        made.close()


def ring_by_hand(machines: Machines, transport: str, **totem: str) -> list[Machine]:
    """Return the hosts of a ring whose configuration was written and copied by hand."""
    found = [machines.add(name, number) for number, name in enumerate(NAMES, 1)]
    # A name that corosync accepts but totemd would not give to a new cluster.
    totem = {"cluster_name": "production_database", **totem}
    settings = RingSettings(transport, machines.port, token_ms=1000, token_coefficient_ms=0, totem=totem)
    further = [f"127.0.1.{number}" for number in range(1, len(found) + 1)] if transport == "knet" else []
    members = [
        Member(number, machine.address, tuple(further[number - 1 : number])) for number, machine in enumerate(found, 1)
    ]
    text = corosync_conf(members, settings, "STATE", "/var/log/totemd.log")
    for number, name in enumerate(NAMES, 1):
        text = text.replace(f"name: n{number}\n", f"name: {name}\n")
    if transport == "knet":
        interfaces = [
            f"    interface {{\n        linknumber: {link}\n        mcastport: {machines.port + 2 * link}\n    }}\n"
            for link in (0, 1)
        ]
        text = text.replace("totem {\n", "".join(["totem {\n", *interfaces]), 1)
    text = text.replace("    state_dir: STATE\n", "    qb_ipc: no\n")
    for machine in found:
        machine.config.write_text(f"# {machine.name} keeps its remarks\n{text}")
        # Detach the daemon, because another process will restart it.
        subprocess.run(machine.start_command, shell=True, start_new_session=True, check=True)
        machine.adopt()
    wait_until(lambda: all(is_whole(machine) for machine in found), 20, machines.log_tails())
    return found


def is_whole(machine: Machine) -> bool:
    status = machine.status()
    return bool(status and status["quorate"] and len(status["members"]) == len(NAMES))


def restart(machine: Machine) -> str:
    """Return the shell command that restarts the host's daemon."""
    pid = f"$(cat {shlex.quote(str(machine.directory / 'pid'))})"
    # Ignore a zombie: its parent may not have reaped it yet.
    runs = f"grep -qs 'State:.[^Z]' /proc/{pid}/status"
    return f"kill {pid}; while {runs}; do sleep 0.02; done; {machine.start_command}"


def begin(machine: Machine, *words: str, how: str = "", **stdio: Any) -> subprocess.Popen[str]:
    """Start `totemctl cluster adopt` on a host. `how` overrides the daemon's restart command."""
    options = ["--restart", how or restart(machine), "--timeout", "8", *machine.files, "--json"]
    given = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | stdio
    return subprocess.Popen(machine.command("adopt", *words, *options), text=True, **given)


def code_from(process: subprocess.Popen[str]) -> str:
    """Return the code that the first node's command prints for the other nodes."""
    assert process.stdout is not None
    line = process.stdout.readline()
    assert line, process.communicate()
    code: str = json.loads(line)["code"]
    return code


def end(process: subprocess.Popen[str], status: int = 0) -> Any:
    """Wait for the command to exit, and return its final output."""
    output, errors = process.communicate(timeout=60)
    assert process.returncode == status, f"{process.returncode}: {output}{errors}"
    assert "Traceback" not in (errors or "")
    return json.loads(output.splitlines()[-1])


def changed_over(nodes: list[Machine]) -> None:
    """Wait until the nodes have settled as a managed cluster."""
    for machine in nodes:
        machine.adopt()
    settled(nodes)


class Asked:
    """The first node's command, run interactively on a terminal."""

    def __init__(self, machine: Machine) -> None:
        self._terminal, theirs = os.openpty()
        self.process = begin(machine, stdin=theirs, stderr=theirs)
        os.close(theirs)
        self.code = code_from(self.process)

    def wait_question(self) -> None:
        """Wait for the confirmation prompt."""
        seen = b""
        while b"[y/N]" not in seen:
            assert select.select([self._terminal], [], [], 30)[0], seen
            seen += os.read(self._terminal, 4096)

    def answer(self, text: str) -> None:
        os.write(self._terminal, text.encode())


def talk(nodes: list[Machine], text: bytes) -> None:
    """Send one message from each node, and check that all nodes deliver them in the same order."""
    with ExitStack() as opened:
        clients = [opened.enter_context(blocking.connect(machine.socket)) for machine in nodes]
        groups = [opened.enter_context(client.join(b"talk")) for client in clients]
        wait_until(lambda: all(len(client.cpg_members(b"talk")) == len(nodes) for client in clients), 10, "all join")
        for machine, group in zip(nodes, groups, strict=True):
            group.multicast(text + machine.name.encode())
        heard = []
        for group in groups:
            said: list[bytes] = []
            while len(said) < len(nodes):
                event = group.next_event(10)
                assert event is not None, said
                said += [event.data] if isinstance(event, Delivered) else []
            heard.append(said)
    assert heard == [heard[0]] * len(nodes)
    assert sorted(heard[0]) == sorted(text + machine.name.encode() for machine in nodes)


@pytest.mark.parametrize("transport", ["knet", "udpu"])
def test_a_manually_configured_ring_becomes_a_managed_cluster(machines: Machines, transport: str) -> None:
    nodes = ring_by_hand(machines, transport)
    talk(nodes, b"before ")
    first = begin(nodes[0], "--yes")
    code = code_from(first)
    told = [end(process) for process in (first, *(begin(machine, code) for machine in nodes[1:]))]
    assert [(one["members"], one["absent"]) for one in told] == [(3, [])] * 3
    assert max(one["without_quorum_s"] for one in told) < 8
    changed_over(nodes)
    talk(nodes, b"after ")
    # The administrator's settings are kept, and all commands work as on a newly created cluster.
    text = nodes[2].config.read_text()
    assert "# hake keeps its remarks" in text
    assert "token: 1000" in text
    assert text.count("ring1_addr: 127.0.1.") == (3 if transport == "knet" else 0)
    assert nodes[0].ask("status")["configuration"]["sealed"] == "aes256"
    assert [file.stat().st_mode & 0o777 for file in (nodes[1].key, nodes[1].state / "identity")] == [0o600] * 2
    nodes[0].run("rotate-key")
    pike = machines.add("pike", 4)
    pike.join(ticket(nodes[1]), *(["--link", "127.0.1.4"] if transport == "knet" else []))
    settled([*nodes, pike])
    # Once another voting node has joined, the adoption cannot be undone.
    assert "have changed since" in nodes[0].run("adopt", "--undo", "--yes", *nodes[0].files, status=1)


def test_an_interrupted_node_finishes_adoption_later(machines: Machines) -> None:
    hake, ling, tope = nodes = ring_by_hand(machines, "knet")
    first = Asked(hake)
    # Interrupted before all nodes are ready: the others wait for it.
    late = begin(tope, first.code)
    others = begin(ling, first.code)
    first.wait_question()
    late.kill()
    late.communicate()
    with blocking.connect(hake.socket) as client:
        wait_until(lambda: len(client.cpg_members(GROUP)) == 2, 10, "its end is known")
    first.answer("y\n")
    late = begin(tope, first.code)
    first.wait_question()
    # Interrupted while the others switch over: the node stays in the old ring, without quorum.
    late.send_signal(signal.SIGSTOP)
    first.answer("y\n")
    assert [end(process)["absent"] for process in (first.process, others)] == [["tope"]] * 2
    late.kill()
    late.communicate()
    assert not tope.status()["quorate"]
    assert "adopt --finish" in tope.run("adopt", "--yes", "--restart", "false", *tope.files, status=1)
    # A failed restart can be retried.
    assert "failed with status 1" in end(begin(tope, "--finish", how="false"), 1)["error"]
    assert end(begin(tope))["absent"] == []
    changed_over(nodes)
    talk(nodes, b"all ")


def test_adoption_can_be_undone(machines: Machines) -> None:
    nodes = ring_by_hand(machines, "udpu")
    files = [machine.config.read_bytes() for machine in nodes]
    first = begin(nodes[0], "--yes")
    code = code_from(first)
    for process in (first, *(begin(machine, code) for machine in nodes[1:])):
        end(process)
    changed_over(nodes)
    for machine in nodes:
        assert end(begin(machine, "--undo", "--yes"))["undone"]
        machine.adopt()
    wait_until(lambda: all(is_whole(machine) for machine in nodes), 20, machines.log_tails())
    assert [machine.config.read_bytes() for machine in nodes] == files
    assert [{path.name for path in machine.state.iterdir()} for machine in nodes] == [
        {f"ringid_{number}", f"history_{number}", f"history_{number}_others", "lease_bound"} for number in (1, 2, 3)
    ]
    assert not any(machine.key.exists() for machine in nodes)


def test_a_rejected_adoption_changes_nothing(machines: Machines) -> None:
    hake, ling, tope = nodes = ring_by_hand(machines, "udpu")
    before = [machine.config.read_bytes() for machine in nodes]
    assert "is not waiting on any other node" in end(begin(ling, code_of(bytes(16))), 1)["error"]
    assert "cannot ask for confirmation" in end(begin(ling), 1)["error"]
    first = Asked(hake)
    assert "hake is already leading" in end(begin(ling, "--yes"), 1)["error"]
    assert "wrong code" in end(begin(ling, code_of(bytes(16))), 1)["error"]
    others = [begin(machine, first.code) for machine in (ling, tope)]
    first.wait_question()
    first.answer("n\n")
    assert "cancelled; nothing was changed" in end(first.process, 1)["error"]
    assert ["cancelled the adoption" in end(process, 1)["error"] for process in others] == [True, True]
    tope.stop()
    wait_until(lambda: len(hake.status()["members"]) == 2, 20, hake.log_tail())
    assert "not all nodes are in the ring: tope" in end(begin(hake, "--yes"), 1)["error"]
    assert [machine.config.read_bytes() for machine in nodes] == before
    assert not any((machine.state / "adoption").exists() for machine in nodes)
