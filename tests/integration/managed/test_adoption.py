"""Converting a hand-configured ring into a managed cluster, on loopback and without root."""

import json
import os
import select
import shlex
import signal
import subprocess
from contextlib import ExitStack
from typing import Any

import pytest

from totemd.client import blocking
from totemd.client.records import Delivered
from totemd.managed.adoption import GROUP, code_of
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, settled, ticket
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

NAMES = ("hake", "ling", "tope")


def ring_by_hand(lab: LoopbackCluster, transport: str, **totem: str) -> list[LoopbackNode]:
    """Return the hosts of a ring whose configuration was written and copied by hand."""
    found = [lab.add(name, number) for number, name in enumerate(NAMES, 1)]
    # A name that corosync accepts but totemd would not give to a new cluster.
    totem = {"cluster_name": "production_database", **totem}
    settings = RingSettings(transport, lab.port, token_ms=1000, token_coefficient_ms=0, totem=totem)
    further = [f"127.0.1.{number}" for number in range(1, len(found) + 1)] if transport == "knet" else []
    members = [
        Member(number, host.address, tuple(further[number - 1 : number])) for number, host in enumerate(found, 1)
    ]
    text = corosync_conf(members, settings, "STATE", "/var/log/totemd.log")
    for number, name in enumerate(NAMES, 1):
        text = text.replace(f"name: n{number}\n", f"name: {name}\n")
    if transport == "knet":
        interfaces = [
            f"    interface {{\n        linknumber: {link}\n        mcastport: {lab.port + 2 * link}\n    }}\n"
            for link in (0, 1)
        ]
        text = text.replace("totem {\n", "".join(["totem {\n", *interfaces]), 1)
    text = text.replace("    state_dir: STATE\n", "    qb_ipc: no\n")
    for host in found:
        host.config.write_text(f"# {host.name} keeps its remarks\n{text}")
        # Detach the daemon, because another process will restart it.
        subprocess.run(host.start_command, shell=True, start_new_session=True, check=True)
        host.adopt()
    wait_for(lab.describe(), lambda: all(is_whole(host) for host in found), 20)
    return found


def is_whole(host: LoopbackNode) -> bool:
    status = host.status()
    return bool(status and status["quorate"] and len(status["members"]) == len(NAMES))


def restart(host: LoopbackNode) -> str:
    """Return the shell command that restarts the host's daemon."""
    pid = f"$(cat {shlex.quote(str(host.directory / 'pid'))})"
    # Ignore a zombie: its parent may not have reaped it yet.
    runs = f"grep -qs 'State:.[^Z]' /proc/{pid}/status"
    return f"kill {pid}; while {runs}; do sleep 0.02; done; {host.start_command}"


def begin(host: LoopbackNode, *words: str, how: str = "", timeout_s: int = 8, **stdio: Any) -> subprocess.Popen[str]:
    """Start `totemctl cluster adopt` on a host. `how` overrides the daemon's restart command."""
    options = ["--restart", how or restart(host), "--timeout", str(timeout_s), *host.files, "--json"]
    given = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | stdio
    return subprocess.Popen(host.command("cluster", "adopt", *words, *options), text=True, **given)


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


def changed_over(nodes: list[LoopbackNode]) -> None:
    """Wait until the nodes have settled as a managed cluster."""
    for host in nodes:
        host.adopt()
    settled(nodes)


class Asked:
    """The first node's command, run interactively on a terminal."""

    def __init__(self, host: LoopbackNode) -> None:
        self._terminal, theirs = os.openpty()
        self.process = begin(host, stdin=theirs, stderr=theirs)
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


def talk(nodes: list[LoopbackNode], text: bytes) -> None:
    """Send one message from each node, and check that all nodes deliver them in the same order."""
    with ExitStack() as opened:
        clients = [opened.enter_context(blocking.connect(host.socket)) for host in nodes]
        groups = [opened.enter_context(client.join(b"talk")) for client in clients]
        wait_for("all join", lambda: all(len(client.cpg_members(b"talk")) == len(nodes) for client in clients), 10)
        for host, group in zip(nodes, groups, strict=True):
            group.multicast(text + host.name.encode())
        heard = []
        for group in groups:
            said: list[bytes] = []
            while len(said) < len(nodes):
                event = group.next_event(10)
                assert event is not None, said
                said += [event.data] if isinstance(event, Delivered) else []
            heard.append(said)
    assert heard == [heard[0]] * len(nodes)
    assert sorted(heard[0]) == sorted(text + host.name.encode() for host in nodes)


@pytest.mark.parametrize("transport", ["knet", "udpu"])
def test_a_manually_configured_ring_becomes_a_managed_cluster(lab: LoopbackCluster, transport: str) -> None:
    nodes = ring_by_hand(lab, transport)
    talk(nodes, b"before ")
    first = begin(nodes[0], "--yes")
    code = code_from(first)
    told = [end(process) for process in (first, *(begin(host, code) for host in nodes[1:]))]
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
    pike = lab.add("pike", 4)
    pike.join(ticket(nodes[1]), *(["--link", "127.0.1.4"] if transport == "knet" else []))
    settled([*nodes, pike])
    # Once another voting node has joined, the adoption cannot be undone.
    assert "have changed since" in nodes[0].run("adopt", "--undo", "--yes", *nodes[0].files, status=1)


def test_an_interrupted_node_finishes_adoption_later(lab: LoopbackCluster) -> None:
    hake, ling, tope = nodes = ring_by_hand(lab, "knet")
    first = Asked(hake)
    # Interrupted before all nodes are ready: the others wait for it.
    late = begin(tope, first.code)
    others = begin(ling, first.code)
    first.wait_question()
    late.kill()
    late.communicate()
    with blocking.connect(hake.socket) as client:
        wait_for("its end is known", lambda: len(client.cpg_members(GROUP)) == 2, 10)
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


def test_adoption_can_be_undone(lab: LoopbackCluster) -> None:
    nodes = ring_by_hand(lab, "udpu")
    files = [host.config.read_bytes() for host in nodes]
    first = begin(nodes[0], "--yes")
    code = code_from(first)
    for process in (first, *(begin(host, code) for host in nodes[1:])):
        end(process)
    changed_over(nodes)
    for host in nodes:
        assert end(begin(host, "--undo", "--yes"))["undone"]
        host.adopt()
    wait_for(lab.describe(), lambda: all(is_whole(host) for host in nodes), 20)
    assert [host.config.read_bytes() for host in nodes] == files
    # The files of versions are there only if the daemon has run for a second.
    assert [{path.name for path in host.state.iterdir() if not path.match("*version*")} for host in nodes] == [
        {f"ringid_{number}", f"history_{number}", f"history_{number}_others", "lease_bound", "seniority"}
        for number in (1, 2, 3)
    ]
    assert not any(host.key.exists() for host in nodes)


def test_adoption_is_refused_while_pmxcfs_is_in_a_group_on_any_node(lab: LoopbackCluster) -> None:
    hake, ling, tope = nodes = ring_by_hand(lab, "udpu")
    before = [host.config.read_bytes() for host in nodes]
    first = Asked(hake)
    others = [begin(host, first.code) for host in (ling, tope)]
    first.wait_question()
    group = b"pve_dcdb_v1\0"
    with blocking.connect(tope.socket) as pmxcfs, pmxcfs.join(group), blocking.connect(hake.socket) as client:
        wait_for("its join is known", lambda: client.cpg_members(group), 10)
        first.answer("y\n")
        assert "pmxcfs runs on tope" in end(first.process, 1)["error"]
        assert ["cancelled the adoption" in end(process, 1)["error"] for process in others] == [True, True]
        error = end(begin(ling, "--yes"), 1)["error"]
        assert "pmxcfs runs on tope" in error
        assert "disable --now pve-cluster" in error
    assert [host.config.read_bytes() for host in nodes] == before
    assert not any((host.state / "adoption").exists() for host in nodes)
    code_from(again := begin(hake, "--yes"))
    again.kill()
    again.communicate()


def test_a_rejected_adoption_changes_nothing(lab: LoopbackCluster) -> None:
    hake, ling, tope = nodes = ring_by_hand(lab, "udpu")
    before = [host.config.read_bytes() for host in nodes]
    assert "is not waiting on any other node" in end(begin(ling, code_of(bytes(16))), 1)["error"]
    assert "cannot ask for confirmation" in end(begin(ling), 1)["error"]
    first = Asked(hake)
    assert "hake is already leading" in end(begin(ling, "--yes"), 1)["error"]
    assert "wrong code" in end(begin(ling, code_of(bytes(16))), 1)["error"]
    others = [begin(host, first.code) for host in (ling, tope)]
    first.wait_question()
    first.answer("n\n")
    assert "cancelled; nothing was changed" in end(first.process, 1)["error"]
    assert ["cancelled the adoption" in end(process, 1)["error"] for process in others] == [True, True]
    tope.stop()
    wait_for(hake.log_tail(), lambda: len(hake.status()["members"]) == 2, 20)
    assert "not all nodes are in the ring: tope" in end(begin(hake, "--yes"), 1)["error"]
    assert [host.config.read_bytes() for host in nodes] == before
    assert not any((host.state / "adoption").exists() for host in nodes)
