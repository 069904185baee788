"""The installed service: totemd's units under a real systemd, on hosts booted for the test."""

import random
import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from totemd_lab.booted import BootedCluster, BootedNode
from totemd_lab.players import Player
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd]

PATIENCE_S = 30.0
CLIENT_UID = 64321

GUEST = """\
[Unit]
Requires=totemd-quorum.target
After=totemd-quorum.target

[Service]
ExecStart=sh -c 'cut -d " " -f 1 /proc/uptime >>/lab/out/guest; exec sleep infinity'

[Install]
WantedBy=totemd-quorum.target
"""
"""A unit that must not start without quorum. It records its start time."""

QUICK = """\
[Service]
RestartSec=100ms
"""

PowerOn = Callable[..., BootedNode]


@pytest.fixture
def power_on() -> Iterator[PowerOn]:
    """Boot host `number` of `count` (0: unconfigured), optionally with extra units and settings."""
    with BootedCluster() as room:

        def power_on(number: int, count: int, *, units: dict[str, str] | None = None, more: str = "") -> BootedNode:
            units = {"guest.service": GUEST, "totemd.service.d/lab.conf": QUICK, **(units or {})}
            return room.boot(number, count, units, ["totemd.service", "guest.service"], more)

        yield power_on


def daemon_pid(machine: BootedNode) -> str:
    return machine.property("totemd.service", "MainPID")


def guest_starts(machine: BootedNode) -> list[str]:
    file = machine.out / "guest"
    return file.read_text().split() if file.exists() else []


@pytest.mark.corosync
def test_the_daemon_is_unprivileged_and_serves_permitted_users(power_on: PowerOn, programs: Path) -> None:
    machine = power_on(1, 1, more=f"uidgid {{\nuid: {CLIENT_UID}\n}}\n")
    machine.wait_active("totemd-quorum.target")
    # The status is refreshed every two seconds.
    assert wait_until(lambda: machine.property("totemd.service", "StatusText").startswith("quorate: 1 of 1"), 5)
    process = machine.run("cat", f"/proc/{daemon_pid(machine)}/status")[1]
    assert re.findall(r"^Cap\w+:\s*0*(\w+)$", process, re.MULTILINE) == 5 * ["4000"], "only CAP_IPC_LOCK"
    assert "NoNewPrivs:\t1" in process
    user = machine.run("id", "-u", "totemd")[1].strip()
    assert re.search(rf"^Uid:\t{user}\t{user}\t{user}\t{user}$", process, re.MULTILINE)
    owners = machine.run("stat", "--format=%U:%G %a", "/var/lib/totemd", "/run/totemd", "/run/totemd/totemd.sock")[1]
    assert owners.splitlines() == ["totemd:totemd 700", "totemd:totemd 755", "totemd:totemd 666"]
    # The native socket, and corosync's own tools and libraries, for root and for a user that the configuration lists.
    other = ["setpriv", f"--reuid={CLIENT_UID}", f"--regid={CLIENT_UID}", "--clear-groups"]
    for prefix in ([], other):
        assert machine.run(*prefix, "/lab/bin/totemctl", "status")[0] == 0
        assert machine.run(*prefix, "corosync-quorumtool", "-s")[0] == 0
        assert machine.run(*prefix, "corosync-cmapctl", "totem.transport") == (0, "totem.transport (str) = udpu\n")
        with closing(_Talker(machine, programs, prefix)) as talker:
            talker.talk()
    stranger = ["setpriv", "--reuid=64322", "--regid=64322", "--clear-groups"]
    status, text = machine.run(*stranger, "/lab/bin/totemctl", "status")
    assert status == 1
    assert "may not use this socket" in text, text
    assert machine.run(*stranger, "corosync-quorumtool", "-s")[0] == 1
    # The clients leave nothing behind, except buffers that the daemon could not take over.
    assert wait_until(lambda: "qb-" not in machine.run("ls", "/dev/shm")[1], 5), machine.run("ls", "-lR", "/dev/shm")
    # Prometheus metrics, through the node exporter's directory.
    directory = "/var/lib/prometheus/node-exporter"
    machine.run("mkdir", "-p", directory)
    assert machine.systemctl("start", "totemd-metrics.timer")[0] == 0
    written = partial(machine.run, "cat", f"{directory}/totemd.prom")
    assert wait_until(lambda: "\ntotemd_up 1.0\n" in written()[1], PATIENCE_S), machine.journal()
    assert machine.systemctl("start", "totemd-files")[0] == 0, machine.journal()

    def evaluates_all_checks() -> bool:
        machine.systemctl("start", "totemd-metrics")
        metrics = written()[1]
        return "\ntotemd_files_disk_free_bytes{" in metrics and not re.search(r"check_unknown\{.* 1", metrics)

    assert wait_until(evaluates_all_checks, PATIENCE_S), written()
    # Alert handlers, run by a service that may gain a mail system's group.
    place = "/etc/totemd/alerts.d"
    commands = "id -un; totemctl health --timeout 10 | cut -c -35; totemctl status"
    program = f"printf '#!/bin/sh\\n{commands}\\n' >{place}/show"
    assert machine.run("sh", "-c", f"install -d {place} && {program} && chmod 755 {place}/show") == (0, "")
    assert machine.systemctl("start", "totemd-alerts")[0] == 0, machine.journal()
    status, text = machine.run("totemctl", "alerts", "test", "--json")
    assert status == 0, text
    assert re.search(r'"totemd-alerts\\n.*Quorate: +Yes', text), text
    assert re.search(r"passed +ring_progress.*passed +files_replicas", text), text


class _Talker:
    """A libcpg client that sends messages to itself."""

    def __init__(self, machine: BootedNode, programs: Path, prefix: Sequence[str]) -> None:
        directory = machine.out / f"programs{len(prefix)}"
        directory.mkdir()
        (directory / "cpg").write_bytes((programs / "cpg").read_bytes())
        (directory / "cpg").chmod(0o755)
        self._player = Player(
            machine,
            [*prefix, f"/lab/out/{directory.name}/cpg"],
            directory / "output",
            errors=False,
        )

    def talk(self) -> None:
        """Round-trip a message that spans several ring buffer pages, and check that zero-copy is refused."""
        assert self._player.call("open 0") == "1"
        assert self._player.call("join 0 chat") == "1"
        self._player.event("members")
        assert self._player.call("send 0 100000 7") == "1"
        self._player.event("message .* 100000 ")
        # The buffer is a shared-memory file that only its owner may open. The library ignores the refusal (1)
        # until the send, which returns 12, CS_ERR_NOT_EXIST.
        assert self._player.call("zero_copy 0 1000 1") == "1 12 1"
        assert self._player.call("close 0") == "1"

    def close(self) -> None:
        self._player.kill()


def test_real_time_priority_is_permitted(power_on: PowerOn) -> None:
    # If root cannot raise resource limits here, systemd grants only its own. The capability has the same effect.
    drop_in = "[Service]\nCapabilityBoundingSet=CAP_SYS_NICE\nAmbientCapabilities=CAP_SYS_NICE\n"
    machine = power_on(1, 1, more="system {\nsched_rr: yes\n}\n", units={"totemd.service.d/nice.conf": drop_in})
    machine.wait_active("totemd.service")
    policy = machine.run("chrt", "--pid", daemon_pid(machine))[1]
    assert "SCHED_RR" in policy, machine.journal()
    assert "scheduling priority: 99" in policy
    assert machine.property("totemd.service", "LimitRTPRIO") == "99"


def test_files_created_by_root_are_chowned_to_the_daemon(power_on: PowerOn) -> None:
    machine = power_on(1, 1)
    machine.wait_active("totemd.service")
    machine.systemctl("stop", "totemd.service")
    put = "umask 077; head -c 128 /dev/urandom >/etc/corosync/authkey; chmod 400 /etc/corosync/authkey; "
    put += "chown -R root:root /var/lib/totemd /etc/corosync; chmod 755 /etc/corosync"
    assert machine.run("sh", "-c", put)[0] == 0
    machine.systemctl("start", "totemd.service")
    machine.wait_active("totemd.service")
    paths = ["/etc/corosync", "/etc/corosync/authkey", "/var/lib/totemd", "/var/lib/totemd/ringid_1"]
    owners = machine.run("stat", "--format=%U:%G %a", *paths)[1].splitlines()
    assert owners == ["root:totemd 775", "totemd:totemd 600", "totemd:totemd 700", "totemd:totemd 600"]


def test_a_reload_and_what_the_daemon_may_write(power_on: PowerOn) -> None:
    machine = power_on(1, 1)
    machine.wait_active("totemd.service")
    machine.run("sed", "-i", "s/token: 1000/token: 1500/", "/etc/corosync/corosync.conf")
    assert machine.systemctl("reload", "totemd.service") == (0, "")
    assert "= 1500" in machine.run("totemctl", "cmap", "get", "runtime.config.totem.token")[1]
    machine.run("sed", "-i", "s/token: 1500/token: soon/", "/etc/corosync/corosync.conf")
    assert machine.systemctl("reload", "totemd.service")[0] != 0
    # A line needs a moment to get into the journal.
    said = wait_until(lambda: '"soon"' in machine.run("journalctl", "--unit=totemd.service", "--lines=20")[1], 20)
    assert said, machine.journal()
    assert machine.property("totemd.service", "ActiveState") == "active"
    # From the process's own view, only these paths are writable and home directories are hidden.
    user = ["setpriv", "--reuid=totemd", "--regid=totemd", "--init-groups"]
    see = ["nsenter", f"--target={daemon_pid(machine)}", "--mount", "--", *user, "sh", "-c"]
    script = (
        "for d in /etc/corosync /var/lib/totemd /run/totemd /tmp /etc /usr /var /run; do [ -w $d ] && echo $d; done"
    )
    assert machine.run(*see, script)[1].split() == ["/etc/corosync", "/var/lib/totemd", "/run/totemd", "/tmp"]
    assert "Permission denied" in machine.run(*see, "ls /root")[1]


def test_a_stalled_event_loop_is_restarted_and_guests_keep_running(power_on: PowerOn) -> None:
    machine = power_on(1, 1, units={"totemd.service.d/watchdog.conf": "[Service]\nWatchdogSec=2s\n"})
    machine.wait_active("guest.service")
    before, guest = daemon_pid(machine), machine.property("guest.service", "MainPID")
    time.sleep(2.5)
    assert daemon_pid(machine) == before, "the watchdog must hear of a loop that turns"
    machine.run("kill", "-STOP", before)
    assert wait_until(lambda: daemon_pid(machine) not in (before, "0"), PATIENCE_S), machine.journal()
    assert machine.property("totemd.service", "NRestarts") == "1"
    assert wait_until(lambda: machine.run("totemctl", "status")[0] == 0, PATIENCE_S)
    # Likewise for a manual restart: upgrading the daemon must not stop the services that depend on it.
    machine.systemctl("restart", "totemd.service")
    assert machine.property("guest.service", "MainPID") == guest
    assert machine.property("totemd-quorum.target", "ActiveState") == "active"


def test_last_will_is_sent_when_the_daemon_is_killed(power_on: PowerOn) -> None:
    """It does not matter who kills it, or whether the whole unit is signalled. No process is left behind."""
    other, machine = (power_on(number, 2) for number in (1, 2))
    keepers = ["pgrep", "--full", "daemon/crash_notifier.py"]
    for times, whom in enumerate(("--signal=ABRT", "--signal=KILL --kill-who=main"), 1):
        assert wait_until(lambda: other.run("/lab/bin/totemctl", "status")[0] == 0, PATIENCE_S), other.journal()
        before = machine.run(*keepers)[1].split()
        assert len(before) == 1
        machine.systemctl("kill", *whom.split(), "totemd.service")
        other.wait_logged("; crashed: 2", times, 5)
        # The unit restarts with a new crash notifier.
        assert wait_until(lambda before=before: len(set(machine.run(*keepers)[1].split()) - set(before)) == 1, 10)  # type: ignore[misc]
        machine.wait_logged("ended without leaving its ring; the other nodes were told", times)
    assert wait_until(lambda: other.run("/lab/bin/totemctl", "status")[0] == 0, PATIENCE_S), other.journal()
    machine.systemctl("stop", "totemd.service")
    assert machine.run(*keepers) == (1, "")
    other.wait_logged("; left with a goodbye: 2")
    assert other.journal().count("crashed: 2") == 2


def test_a_unit_after_the_target_starts_only_with_quorum(power_on: PowerOn) -> None:
    order = [1, 2, 3]
    random.shuffle(order)
    first, *_ = machines = [power_on(order[0], 3)]
    first.wait_active("totemd.service")
    # The boot completes; only units that need the cluster wait.
    first.wait_active("multi-user.target")
    assert wait_until(lambda: "no quorum: 1 of 3" in first.property("totemd.service", "StatusText"), PATIENCE_S)
    time.sleep(2.0)
    assert guest_starts(first) == []
    assert first.property("guest.service", "ActiveState") == "inactive"
    # A crash and restart of the daemon does not start the guest either.
    first.run("kill", "-KILL", daemon_pid(first))
    time.sleep(1.0)
    assert guest_starts(first) == []
    uptime = Path("/proc/uptime").read_text().split()[0]
    machines.append(power_on(order[1], 3))
    for machine in machines:
        machine.wait_active("guest.service")
    machines.append(power_on(order[2], 3))
    machines[-1].wait_active("guest.service")
    for machine in machines:
        (began,) = guest_starts(machine)
        assert float(began) >= float(uptime)
        assert machine.property("totemd-quorum.target", "ActiveState") == "active"


def in_file(machine: BootedNode, word: str, path: str) -> bool:
    return word in machine.must("cat", path)


def test_a_cluster_is_made_joined_and_changed_by_the_service_itself(power_on: PowerOn) -> None:
    """Start from two unconfigured hosts and use an operator's commands."""
    first, second = machines = [power_on(number, 0) for number in (1, 2)]
    # Without a configuration the daemon is not started, and no unit fails.
    first.wait_active("multi-user.target")
    assert first.property("totemd.service", "ConditionResult") == "no"
    assert first.systemctl("--failed", "--quiet")[1] == ""
    first.must("totemctl", "cluster", "create", "sea", "--node-name", "hake", "--token-ms", "700")
    first.must("systemctl", "restart", "totemd.service")
    first.wait_active("guest.service")
    ticket = first.must("totemctl", "cluster", "invite").split()[0]
    second.must("totemctl", "cluster", "join", ticket, "--node-name", "ling")
    second.wait_active("guest.service")
    # The daemons have replaced the files that root created, and now own them.
    first.must("totemctl", "cluster", "rotate-key")
    first.must("systemctl", "reload", "totemd.service")
    before = first.must("cat", "/etc/corosync/corosync.conf")
    first.must("sh", "-c", "sed 's/token: 700$/token: 1500/' /etc/corosync/corosync.conf >/tmp/new")
    first.must("totemctl", "cluster", "config", "apply", "/tmp/new")
    for machine in machines:
        assert wait_until(partial(in_file, machine, "1500", "/etc/corosync/corosync.conf"), PATIENCE_S)
        owners = machine.must("stat", "--format=%U %a", "/etc/corosync/authkey", "/var/lib/totemd/identity")
        assert owners.splitlines() == ["totemd 600", "totemd 600"]
        assert machine.must("stat", "--format=%a", "/etc/corosync/corosync.conf") == "644\n"
    assert (
        before != second.must("cat", "/etc/corosync/corosync.conf") == first.must("cat", "/etc/corosync/corosync.conf")
    )
    assert first.must("sha256sum", "/etc/corosync/authkey") == second.must("sha256sum", "/etc/corosync/authkey")
    # After a service restart, the daemon uses the current state.
    second.must("systemctl", "restart", "totemd.service")
    assert wait_until(lambda: second.run("totemctl", "status")[0] == 0, PATIENCE_S), second.journal()
    # A node that has left stays out, and its service stays stopped.
    second.must("totemctl", "cluster", "leave")
    assert wait_until(lambda: second.property("totemd.service", "ActiveState") == "inactive", PATIENCE_S)
    assert wait_until(lambda: first.run("totemctl", "status")[0] == 0, PATIENCE_S), first.journal()
    assert wait_until(partial(in_file, first, "removed {", "/etc/corosync/corosync.conf"), PATIENCE_S)
    # When started again, it serves no clients and reports why.
    second.must("systemctl", "start", "totemd.service")
    why = "node 1 refuses this node (removed)"
    assert wait_until(lambda: why in second.property("totemd.service", "StatusText"), PATIENCE_S), second.journal()


def test_a_node_killed_or_removed_by_another_stays_down(power_on: PowerOn) -> None:
    first, second = (power_on(number, 0) for number in (1, 2))
    first.must("totemctl", "cluster", "create", "sea", "--node-name", "hake", "--token-ms", "700")
    first.must("systemctl", "restart", "totemd.service")
    first.wait_active("totemd.service")
    ticket = first.must("totemctl", "cluster", "invite").split()[0]
    second.must("totemctl", "cluster", "join", ticket, "--node-name", "ling")
    for command in (["node", "kill", "ling"], ["node", "remove", "ling", "--force"]):
        assert wait_until(lambda: "2 of 2" in second.property("totemd.service", "StatusText"), PATIENCE_S)
        first.must("totemctl", *command)
        assert wait_until(lambda: daemon_pid(second) == "0", PATIENCE_S), second.journal()
        # Ten times the unit's restart delay.
        time.sleep(1.0)
        assert daemon_pid(second) == "0", f"{command}: {second.journal()}"
        # A manual start succeeds only if the node is still a member.
        assert (second.systemctl("start", "totemd.service")[0] == 0) == (command[1] == "kill"), second.journal()
    assert wait_until(lambda: first.run("totemctl", "status")[0] == 0, PATIENCE_S), first.journal()
    # One node of two has no quorum, which must show in the journal at warning priority.
    serious = ("journalctl", "--no-pager", "--unit=totemd.service", "--priority=warning")
    said = wait_until(lambda: "[QUORUM] this node is within the non-primary component" in first.must(*serious), 20)
    assert said, first.journal()
