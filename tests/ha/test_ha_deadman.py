"""The dead man's switch with real cgroups, mounts and addresses, but without systemd."""

import json
import os
import random
import re
import resource
import select
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from totemd.ha.deadlines import Deadline
from totemd.ha.runner import cgroups
from totemd.host.clock import clock
from totemd_lab.booted.node import _unified_hierarchy
from totemd_lab.requirements import require
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.realtime]

RUNNER = """
import json, os, subprocess, sys, time
from totemd.ha.deadlines import Deadline
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner import cgroups
from totemd.ha.runner.deadman import Deadman
from totemd.ha.runner.footprint import Footprint
from totemd.host.clock import clock

top, count, runner = sys.argv[1], int(sys.argv[2]), os.getpid()
cgroups.root = lambda: top
def audit(event, arguments):
    if event in ("import", "_thread.start_new_thread") and os.getpid() != runner and os.path.exists("/run/armed"):
        print("at the deadline:", event, arguments[0], file=sys.stderr)
sys.addaudithook(audit)
subprocess.run("mount -t tmpfs run /run && mkdir /run/totemd-services", shell=True, check=True)
# The switch finds no systemctl, unless a test supplies one.
path, os.environ["PATH"] = os.environ["PATH"], "/run/bin"
deadman = Deadman()
import trio

START = '''
mkdir {top}/s{n}.service /run/m{n}; mount -t tmpfs data /run/m{n}; cd /run/m{n}
ip address add 10.0.0.{n}/32 dev lo noprefixroute; echo 24 0 >/run/totemd-services/10.0.0.{n}.address
sleep 300 >&- 2>&- & echo $! >{top}/s{n}.service/cgroup.procs
sleep 300 >&- 2>&- &
'''
async def main():
    async with trio.open_nursery() as tasks:
        tasks.start_soon(deadman.run, lambda: None)
        for n in range(1, count + 1):
            Deadline(ServiceFiles(f"s{n}").deadline).at = clock() + 300
            deadman.watch(Footprint(f"s{n}", [f"s{n}.service", f"run-m{n}.mount"], [f"10.0.0.{n}"]))
            subprocess.run(["sh", "-ec", START.format(top=top, n=n)], env={"PATH": path}, check=True)
        for line in sys.stdin:
            for _ in range(10 * (line == "kill\\n")):
                deadman.kill([deadman._footprints["s1"]])
                await trio.sleep(0.1)
            try:
                if line != "kill\\n":
                    await deadman.confirm()
            except OSError:
                pass
            deadman.set(clock() + 300, watchdog_s=2 * (line == "hang with a watchdog\\n"))
            if line == "hang in a start\\n":
                section = deadman.pulse.acting()
                section.__enter__()
            print(json.dumps([deadman._child, deadman.problem]), flush=True)
trio.run(main)
"""
"""Starts services, each with a process, an address, and a mount that another program uses too."""


class Host:
    def __init__(self, top, count, prefix):
        self.top = top
        enter = ["sh", "-c", f'echo 0 >{top}/cgroup.procs; sleep 300 >&- 2>&- & echo $!; exec "$@"', "sh"]
        words = ["unshare", "--mount", "--net", *enter, *prefix, sys.executable, "-c", RUNNER, str(top), str(count)]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self.runner = subprocess.Popen(words, text=True, **pipes)
        self.inside = Path("/proc", self.runner.stdout.readline().strip())
        self.ask("confirm")

    def ask(self, line):
        print(line, file=self.runner.stdin, flush=True)
        self.switch, self.problem = json.loads(self.runner.stdout.readline() or self.runner.stderr.read())

    def deadline(self, number):
        return Deadline(self.inside / f"root/run/totemd-services/s{number}.deadline")

    def parts(self, number):
        addresses = subprocess.check_output(["nsenter", f"--net={self.inside}/ns/net", "ip", "address"], text=True)
        return [
            "populated 1" in (self.top / f"s{number}.service/cgroup.events").read_text(),
            f" /run/m{number} " in (self.inside / "mountinfo").read_text(),
            f"10.0.0.{number}/" in addresses,
        ]

    def ends(self, number):
        return wait_until(lambda: not any(self.parts(number)), 20, 0.1)

    def starve(self):
        """Deny the switch any further descriptor or mapping, and so also any thread or process."""
        (self.inside / "root/run/armed").touch()
        highest = max(map(int, os.listdir(f"/proc/{self.switch}/fd")))
        resource.prlimit(self.switch, resource.RLIMIT_NOFILE, (highest - 3, highest - 3))
        resource.prlimit(self.switch, resource.RLIMIT_AS, (0, 0))

    def close(self):
        cgroups.kill(str(self.top))
        return self.runner.communicate(timeout=60)[1]


@pytest.fixture
def start(request):
    require(request.node)
    top, hosts = _unified_hierarchy() / f"totemd-lab-{os.getpid()}-deadman", []
    top.mkdir()

    def start(count, *prefix):
        hosts.append(Host(top, count, prefix))
        return hosts[-1]

    yield start
    errors = "".join(host.close() for host in hosts)
    cgroups.kill(str(top))
    wait_until(lambda: "populated 0" in (top / "cgroup.events").read_text(), 20)
    for directory, _, _ in os.walk(top, topdown=False):
        with suppress(OSError):
            os.rmdir(directory)
    assert [line for line in errors.splitlines() if not line.startswith("killing ")] == []


@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.gate), 1, 2, 3])
def test_each_service_ends_at_its_own_deadline_with_nothing_left_to_be_had(start, seed):
    draw = random.Random(seed)
    left = list(range(1, draw.randint(3, 4 + 6 * seed) + 1))
    host = start(len(left))
    assert host.problem == ""
    host.starve()
    draw.shuffle(left)
    while len(left) > 1:
        due = [left.pop() for _ in range(draw.randint(1, len(left) - 1))]
        for pid in (host.runner.pid, host.switch)[: 2 - seed % 2]:
            os.kill(pid, signal.SIGSTOP)
        for number in due:
            host.deadline(number).at = clock() + draw.random()
        assert all(map(host.ends, due))
        assert all(all(host.parts(number)) for number in left)
        assert host.runner.poll() is None
    host.runner.kill()
    host.runner.wait(60)
    time.sleep(0.5)
    assert all(host.parts(left[0]))
    host.deadline(left[0]).at = clock()
    assert host.ends(left[0])


def test_the_switch_of_a_dead_runner_keeps_each_address_until_its_deadline(start):
    host = start(2)
    for number in (1, 2):
        change = f"ip address change 10.0.0.{number}/32 dev lo noprefixroute valid_lft 2 preferred_lft 2"
        subprocess.run(["nsenter", f"--net={host.inside}/ns/net", *change.split()], check=True)
    host.runner.kill()
    time.sleep(4)
    assert all(host.parts(1) + host.parts(2))
    host.deadline(1).at = clock() + 0.5
    assert host.ends(1)
    assert all(host.parts(2))
    assert cgroups.start_time(host.switch)


def test_a_late_kill_is_measured(start):
    host = start(2)
    deadline = host.deadline(1)
    deadline.at = clock() - 7
    assert host.ends(1)
    assert 7 <= deadline.overdue_s <= clock() - deadline.at
    assert host.deadline(2).overdue_s == 0


@pytest.mark.parametrize("was_killed", [False, True])
def test_an_unseen_payload_counts_as_late_unless_an_earlier_switch_has_acted(start, was_killed):
    host = start(1)
    run = host.inside / "root/run/totemd-services"
    stored = {"footprint": {"name": "s2", "units": ["s2.service"], "spared": ["s2.service"]}}
    (run / "s2.resources").write_text(json.dumps(stored))
    if not was_killed:
        (run / "s2.owner").touch()
    deadline = host.deadline(2)
    deadline.at = clock() - 7
    host.runner.kill()
    host.deadline(1).at = clock() + 0.5
    assert host.ends(1)
    assert (deadline.overdue_s >= 7) != was_killed


def test_a_runner_that_hangs_between_a_check_and_a_start_is_killed(start):
    host = start(1)
    host.ask("hang in a start")
    host.deadline(1).at = clock() + 0.1
    assert host.runner.wait(60) == -signal.SIGKILL


@pytest.mark.parametrize("left", ["", "a stop command", "a record", "systemd"])
def test_a_hung_runner_causes_a_reset_only_if_something_is_left_to_fence(start, left):
    host = start(2)
    run = host.inside / "root/run"
    (run / "bin").mkdir()
    (run / "bin/systemctl").symlink_to("/bin/false" if left == "systemd" else "/bin/true")
    # A plain file stands in for the device.
    files = {"stand-in": "", "watchdog-armed": ""}
    files["watchdog-scope"] = json.dumps(["/run/totemd-services/stand-in", ["s1", "s2", "s3"]])
    if left in ("a stop command", "a record"):
        Deadline(run / "totemd-services/s3.deadline").at = clock()
        stored = {"footprint": {"name": "s3", "units": ["s3.service"], "spared": ["s3.service"]}}
        files["s3.resources"] = json.dumps(stored) if left == "a stop command" else "damaged"
    for name, text in files.items():
        (run / "totemd-services" / name).write_text(text)
    host.ask("hang with a watchdog")
    assert host.runner.wait(60) == -signal.SIGKILL
    time.sleep(0.5)
    assert all(host.parts(1) + host.parts(2))
    assert (run / "totemd-services/stand-in").read_text() == ""
    for number in (1, 2):
        host.deadline(number).at = clock()
    assert wait_until(lambda: not cgroups.start_time(host.switch), 60)
    assert not any(host.parts(1) + host.parts(2))
    assert (run / "totemd-services/stand-in").read_text() == ("" if left else "V")


def test_a_new_switch_takes_over_from_one_that_was_killed(start):
    host = start(2)
    first = host.switch
    os.kill(first, signal.SIGKILL)
    host.ask("confirm")
    assert (host.switch != first, host.problem) == (True, "")
    host.deadline(2).at = clock()
    assert host.ends(2)
    assert all(host.parts(1))


def test_the_runner_kills_if_its_switch_is_frozen(start):
    host = start(2)
    (host.top / "frozen").mkdir()
    (host.top / "frozen/cgroup.freeze").write_text("1")
    (host.top / "frozen/cgroup.procs").write_text(str(host.switch))
    host.ask("kill")
    assert host.ends(1)
    assert all(host.parts(2))


def test_a_switch_that_cannot_lock_its_memory_says_so_and_still_kills(start):
    host = start(1, "prlimit", "--memlock=65536", "setpriv", "--bounding-set=-ipc_lock")
    assert "cannot lock memory" in host.problem
    assert "LimitMEMLOCK=infinity" in host.problem
    host.deadline(1).at = clock()
    assert host.ends(1)


def test_the_switch_logs_whom_it_kills(start):
    host = start(1)
    host.starve()
    host.deadline(1).at = clock()
    assert host.ends(1)
    lines = os.read(host.runner.stderr.fileno(), 65536) if select.select([host.runner.stderr], [], [], 5)[0] else b""
    assert sorted(re.sub(r"pid \d+", "pid N", lines.decode()).splitlines()) == [
        "killing sleep (pid N), which uses a mount of service s1",
        "killing what is left of service s1, because its deadline has passed",
    ]
