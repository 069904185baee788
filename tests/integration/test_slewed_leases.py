"""Locks, elections and the runner's deadline keep true time while NTP slews a process's clock [LEASE-11]."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from totemd.client import LockLost, open_files
from totemd.client.files import SOCKET_VARIABLE
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.slew import FAST, SLOW, build_slew, slewed, true_time

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

LEASE_S = 10
LATE_S = 0.5
"""Half of what a slew adds to the lease."""

HOLD = f"""
import asyncio, time
from totemd.client import LockLost, open_files_async
async def main():
    async with open_files_async() as files:
        try:
            async with files.lock("async", lease_s={LEASE_S}, renew=False) as lease:
                print(lease.until - time.monotonic(), flush=True)
                await asyncio.sleep(60)
        except LockLost:
            print(time.clock_gettime(4))
asyncio.run(main())
"""
LEAD = f"""
import time
from totemd.client import Election
with Election("/leader", grace_s={LEASE_S}).campaign("me") as leadership:
    print(flush=True)
    while leadership.is_held():
        time.sleep(0.02)
    print(time.clock_gettime(4), flush=True)
"""
STUBBORN = """
import signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
while True:
    print(time.clock_gettime(4), flush=True)
    time.sleep(0.02)
"""
DEADMAN = f"""
import os, pathlib, sys, time
from totemd.ha import deadlines, host_files
from totemd.ha.runner import deadman, footprint
host_files.RUN = pathlib.Path(sys.argv[1])
footprint.Killer.kill = lambda *_: (print(time.clock_gettime(4), flush=True), os._exit(0))
switch = deadman.Deadman()
print(time.clock_gettime(4), flush=True)
deadlines.Deadline(host_files.ServiceFiles("web").deadline).at = deadlines.clock() + {LEASE_S}
switch.watch(footprint.Footprint("web"))
time.sleep(60)
"""
"""The runner's dead man's switch, which prints the time instead of killing anything."""


@pytest.fixture(scope="module")
def library(tmp_path_factory):
    return build_slew(tmp_path_factory.mktemp("slew"))


@pytest.fixture
def node(library, tmp_path, monkeypatch):
    """A daemon of a cluster whose stores have fast clocks. Clients use it by default."""
    with LoopbackCluster(tmp_path) as cluster:
        cluster.configure_by_hand(3, RingSettings(token_ms=1000, token_coefficient_ms=0))
        cluster.start()
        for store in cluster.stores:
            store.may_fork, store.environment = False, slewed(library, FAST)
        cluster.start_stores()
        monkeypatch.setenv("TOTEMD_SOCKET", str(cluster.nodes[0].socket))
        monkeypatch.setenv(SOCKET_VARIABLE, str(cluster.stores[0].socket))
        yield cluster.nodes[0].daemon


@contextmanager
def slow_python(library, *arguments):
    environment = {**os.environ, **slewed(library, SLOW)}
    with subprocess.Popen([sys.executable, *arguments], env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def frozen(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield true_time()
    finally:
        os.kill(pid, signal.SIGCONT)


def test_a_fast_store_does_not_expire_a_lock_early(node):
    with open_files() as files, open_files() as rival:
        asked_at = true_time()
        with pytest.raises(LockLost), files.lock("web", lease_s=LEASE_S, renew=False), rival.lock("web", wait_s=60):
            taken_at = true_time()
    assert taken_at > asked_at + LEASE_S


def test_a_slow_holder_is_cancelled_in_time(node, library):
    with slow_python(library, "-c", HOLD) as holder:
        # Programs compare `until` with the slewed clock.
        assert LEASE_S / 2 < float(holder.stdout.readline()) <= LEASE_S * SLOW
        held_at = true_time()
        assert float(holder.stdout.readline()) < held_at + LEASE_S + LATE_S


def test_a_slow_leader_steps_down_in_time(node, library):
    with slow_python(library, "-c", LEAD) as leader:
        leader.stdout.readline()
        with frozen(node.pid) as frozen_at:
            assert float(leader.stdout.readline()) < frozen_at + LEASE_S + LATE_S


def test_a_slow_supervisor_kills_its_command_in_time(node, library):
    words = ("-m", "totemd.cli.ctl", "lock", "--lease", str(2 * LEASE_S), "job", "--", sys.executable, "-c", STUBBORN)
    with slow_python(library, *words) as job:
        job.stdout.readline()
        with frozen(node.pid) as frozen_at:
            assert float(job.stdout.read().split()[-1]) < frozen_at + 2 * LEASE_S


def test_a_slow_dead_mans_switch_fires_in_time(library, tmp_path):
    with slow_python(library, "-c", DEADMAN, str(tmp_path)) as runner:
        set_at = float(runner.stdout.readline())
        assert LEASE_S <= float(runner.stdout.readline()) - set_at < LEASE_S + LATE_S
