"""`totemctl lock`: the command dies with it, and before another node can acquire the lock."""

import os
import resource
import signal
import subprocess
import sys
import time
from itertools import combinations
from pathlib import Path

import pytest

from lonely_files import LonelyFiles
from totemd.cli.files import cgroups
from totemd.client import open_files
from totemd.client.blocking import connect
from totemd.client.files import SOCKET_VARIABLE
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked]

CHILDREN = """
import os, signal, sys, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
if os.fork():
    os.setsid() if os.getpid() != os.getpgrp() else None
if not os.fork():
    os.setsid()
os.write(int(sys.argv[1]), b".")
while True:
    os.write(int(sys.argv[1]), b"%f\\n" % time.clock_gettime(time.CLOCK_BOOTTIME))
    time.sleep(0.02)
"""
"""Several processes in separate sessions that ignore SIGTERM and print timestamps until they die."""

AS_SERVICE = ("sh", "-c", 'SYSTEMD_EXEC_PID=$$ exec "$@"', "sh")
"""The main process of a systemd service makes no cgroup of its own."""


@pytest.fixture
def lonely(tmp_path):
    with LonelyFiles(tmp_path / "one") as lonely:
        yield lonely


@pytest.fixture
def files(lonely):
    with open_files(lonely.socket) as files:
        yield files


class Running:
    """A running `totemctl lock`. The pipe `said` stays open as long as any of its descendants is alive."""

    def __init__(self, lonely, *words, children=False, cgroup=True):
        reading, writing = os.pipe()
        command = [sys.executable, "-c", CHILDREN, str(writing)] if children else []
        self.process = subprocess.Popen(
            [*(() if cgroup else AS_SERVICE), sys.executable, "-m", "totemd.cli.ctl", "lock", *words, *command],
            env={**os.environ, SOCKET_VARIABLE: str(lonely.socket)},
            stdout=writing,
            stderr=subprocess.PIPE,
            pass_fds=(writing,),
            text=True,
        )
        os.close(writing)
        self.said = open(reading, "rb", buffering=0)  # noqa: SIM115 - closed by `end`

    def pids(self):
        """Return the pids of the command's supervisor processes, by name."""
        pids = [self.process.pid]
        for _ in PARTS[1:]:
            pids.append(int(Path(f"/proc/{pids[-1]}/task/{pids[-1]}/children").read_text().split()[0]))
        return dict(zip(PARTS, pids, strict=True))

    def end(self):
        """Wait for all processes to exit; return the output, the exit status and stderr."""
        with self.said:
            said = self.said.readall()
        _, errors = self.process.communicate()
        return said, self.process.returncode, errors

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process.poll() is None:
            self.process.kill()
            self.end()


def test_exit_status_of_the_command_is_propagated(lonely, files):
    with Running(lonely, "web", "--lease", "5", "--", "sh", "-c", "echo $TOTEMD_LOCK_TOKEN; exit 7") as running:
        token, status, errors = running.end()
    assert (status, errors) == (7, "")
    with files.lock("web") as lock:
        assert lock.token > int(token)
        with Running(lonely, "web", "--", "echo", "never") as running:
            assert running.end() == (b"", 75, "totemctl: lock 'web' is taken\n")
    with Running(lonely, "web", "--", "/no/such") as running:
        assert running.end()[1:] == (127, "totemctl: cannot run '/no/such': No such file or directory\n")
    with Running(lonely, "web", "--", "sh", "-c", "kill -9 $$") as running:
        assert running.end()[1] == 137
    assert files.locks() == ()


def test_lock_waits_until_it_is_free(lonely, files):
    with files.lock("web"):
        running = Running(lonely, "--wait", "1d", "web", "--", "echo", "now")
        while not files.locks()[0].waiting:
            pass
    with running:
        assert running.end() == (b"now\n", 0, "")


PARTS = ("totemctl", "holder", "supervisor")


def kill_together(running, parts):
    """Kill the processes, pausing them first so that none can react to another's exit."""
    pids = running.pids()
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for part in reversed(parts):
            os.kill(pids[part], number)


def lock_cgroups():
    parent = cgroups.own_cgroup()
    return set() if parent is None else set(parent.glob(f"{cgroups.PREFIX}*"))


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize(
    "killed",
    [*combinations(PARTS, 1), *combinations(PARTS, 2)],
    ids="+".join,
)
def test_any_surviving_supervisor_process_kills_all_children(lonely, killed):
    """Runs without a cgroup, as for a user who may not create one."""
    with Running(lonely, "web", "--lease", "2", "--", children=True, cgroup=False) as running:
        running.said.read(1)
        kill_together(running, killed)
        assert running.end()[1] in (-9, 137)


def has_exited(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().split()[2] == "Z"
    except FileNotFoundError, ProcessLookupError:
        return True


@pytest.mark.slow
@pytest.mark.gate
@pytest.mark.parametrize("starved", [False, True])
def test_a_frozen_job_is_killed_before_its_lease_ends(lonely, starved):
    with Running(lonely, "web", "--lease", "2", "--", children=True, cgroup=not starved) as running:
        running.said.read(1)
        pids = running.pids()
        if starved:
            status = Path(f"/proc/{pids['supervisor']}/status").read_text()
            assert int(status.partition("VmLck:")[2].split()[0]) > 0
            used = set(map(int, os.listdir(f"/proc/{pids['supervisor']}/fd")))
            resource.prlimit(pids["supervisor"], resource.RLIMIT_NOFILE, (min(set(range(999)) - used),) * 2)
            resource.prlimit(pids["supervisor"], resource.RLIMIT_AS, (0, 0))
            os.kill(pids["supervisor"], signal.SIGSTOP)
        os.kill(pids["holder"], signal.SIGSTOP)
        frozen_at = time.clock_gettime(time.CLOCK_BOOTTIME)
        assert wait_until(lambda: has_exited(pids["supervisor"]), 30)
        os.kill(pids["holder"], signal.SIGCONT)
        said, status, _ = running.end()
    assert status == 124
    assert max(times(said)) < frozen_at + 2


@pytest.mark.parametrize("killed", [PARTS[:2], PARTS], ids="+".join)
def test_a_cgroup_holds_the_command_and_is_removed(lonely, killed):
    probe = cgroups.create()
    if probe is None:
        pytest.skip("this user cannot make a cgroup")
    probe.destroy()
    with Running(lonely, "web", "--", children=True) as running:
        running.said.read(1)
        (cgroup,) = [path for path in lock_cgroups() if f"-{running.pids()['supervisor']}-" in path.name]
        assert (cgroup / "cgroup.procs").read_text()
        kill_together(running, killed)
        if killed == PARTS:
            # The next command that gets a lock on this host cleans up.
            with Running(lonely, "other", "--", "true") as other:
                assert other.end() == (b"", 0, "")
        running.end()
    assert wait_until(lambda: not cgroup.exists(), 30)


def test_a_pid_namespace_ends_when_all_parts_are_killed(lonely):
    script = "read pid rest < /proc/self/stat; echo $$ $pid; exit 3"
    with Running(lonely, "web", "--pid-namespace", "--", "sh", "-c", script) as running:
        ended = running.end()
    if "cannot create a PID namespace" in ended[2]:
        pytest.skip("needs CAP_SYS_ADMIN")
    assert ended == (b"2 2\n", 3, "")
    with Running(lonely, "web", "--pid-namespace", "--", children=True, cgroup=False) as running:
        running.said.read(1)
        kill_together(running, PARTS)
        assert running.end()[1] == -9


def test_termination_signal_is_forwarded_to_the_command(lonely, files):
    script = "trap 'echo told; exit 5' TERM; echo begun; while :; do sleep 0.01; done"
    with Running(lonely, "web", "--", "sh", "-c", script) as running:
        running.said.read(1)
        running.process.terminate()
        assert running.end() == (b"egun\ntold\n", 5, "")
    assert files.locks() == ()


def test_leftover_processes_are_killed_when_the_command_exits(lonely):
    with Running(lonely, "web", "--", "sh", "-c", "setsid sleep 3600 & exit 3") as running:
        assert running.end() == (b"", 3, "")


@pytest.mark.slow
def test_without_quorum_the_command_ends_before_the_lease(lonely):
    with Running(lonely, "web", "--lease", "4", "--", children=True) as running:
        running.said.read(1)
        lonely.set_quorate(False)
        # Nothing sent after this point is acknowledged.
        while lonely.store.replica.quorate:
            pass
        last = time.clock_gettime(time.CLOCK_BOOTTIME)
        said, status, errors = running.end()
    assert status == 124
    assert "is lost" in errors
    assert max(times(said)) < last + 4


@pytest.mark.slow
def test_job_survives_a_stalled_ring_and_never_runs_on_two_nodes(tmp_path):
    """Both nodes run on one host, so their timestamps are comparable."""
    with LoopbackCluster(tmp_path) as cluster:
        cluster.configure_by_hand(3, RingSettings(token_ms=1000, token_coefficient_ms=0))
        cluster.start()
        nodes = cluster.start_stores()
        with (
            Running(nodes[0], "web", "--lease", "4", "--", children=True) as first,
            open_files(nodes[1].socket) as files,
        ):
            first.said.read(1)
            with Running(nodes[1], "web", "--lease", "4", "--wait", "1d", "--", children=True) as second:
                while not files.locks()[0].waiting:
                    pass
                with connect(cluster.nodes[2].socket) as bystander, files.lock("python", lease_s=4) as lock:
                    bystander.pause(8)
                    cluster.nodes[2].pause()
                    time.sleep(5)
                    cluster.nodes[2].resume()
                    lock.check()
                survived = time.clock_gettime(time.CLOCK_BOOTTIME)
                cluster.nodes[0].pause()
                last = max(times(first.end()[0]))
                cluster.nodes[0].kill()
                assert last > survived
                assert second.said.read(1)
                second.process.kill()
                assert last < min(times(second.end()[0]))


def times(said):
    """Parse the timestamps that the command printed, skipping the dots that its processes print at startup."""
    return [float(line) for line in said.split(b"\n")[1:-1] if line.count(b".") == 1]
