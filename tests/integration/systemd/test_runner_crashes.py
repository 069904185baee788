"""Crashes of the runner on booted hosts, with the default timers. See also the events kill-runner and crash-loop."""

import time
from contextlib import ExitStack
from functools import partial

import pytest

from totemd.ha.deadlines import Deadline
from totemd.host.clock import clock
from totemd_lab import faults
from totemd_lab.booted import NAMES, others
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.builds import snapshot
from totemd_lab.failover import crashes
from totemd_lab.failover.crashes import RUNNER
from totemd_lab.failover.debian import IPV4, IPV6
from totemd_lab.failover.graphs import DAEMON, MOUNT, Service
from totemd_lab.failover.rounds import judged

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

OWNER = NAMES[0]
WORKERS = ["web.service", "db.service"]
DB_FILES = {
    "srv-db.mount": MOUNT,
    "prepare.service": "[Service]\nType=oneshot\nExecStart=sh -c 'echo ran >>/run/prepared'\n",
    "db.service": f"[Unit]\nRequires=prepare.service\nAfter=prepare.service\n{DAEMON}",
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    addresses = [f"{IPV4.format(50)}/24", f"{IPV6.format(50)}/64"]
    web = Service("web", ["web.service"], ["web.service"], files={"web.service": DAEMON}, addresses=addresses)
    db = Service("db", ["srv-db.mount", "db.service"], ["db.service"], files=DB_FILES, options="--watchdog 3")
    with ExitStack() as stack:
        evidence = tmp_path_factory.mktemp("journals")
        judge = stack.enter_context(judged(snapshot(stack), ["networkd"] * 3, evidence))
        watchdogs = [Watchdog(stack, node) for node in judge.cluster.nodes]
        judge.add([web, db])
        yield judge, watchdogs
        # A test's exception does not pass through its fixtures.
        judge.cluster.save_journals(evidence)


@pytest.fixture
def judge(site):
    judge, watchdogs = site
    judge.settle()
    for service in judge.services:
        judge.command(OWNER, f"totemctl service move {service.name} {OWNER}")
    judge.settle()
    crashes.forget(judge.cluster.node(OWNER))
    yield judge
    assert not any(watchdog.expired for watchdog in watchdogs)


def deadlines(host):
    return [Deadline(host.path(f"/run/totemd-services/{name}.deadline")) for name in ("web", "db")]


def history(judge, node):
    return " ".join(judge.cluster.shell(node, "totemctl history").split())


@pytest.mark.parametrize(("signal", "whom"), [("KILL", "main"), ("KILL", "all"), ("ALRM", "main")])
def test_the_next_runner_takes_the_services_over_before_their_deadline(judge, signal, whom):
    host = judge.cluster.node(OWNER)
    first = len(judge.holders.samples()) - 1
    prepared = host.path("/run/prepared").read_text()
    shared = deadlines(host)
    with crashes.same_processes(host, WORKERS):
        host.must("systemctl", "kill", f"--signal={signal}", f"--kill-who={whom}", RUNNER)
        began = clock()
        time.sleep(0.1)
        last = [one.at for one in shared]
        while any(one.at == at for one, at in zip(shared, last, strict=True)) and clock() < min(last):
            time.sleep(0.01)
        print(f"the takeover took {clock() - began:.2f} s, and left {min(last) - clock():.2f} s")
        judge.watch(7)
    assert (judge.interrupted(first), host.path("/run/prepared").read_text()) == ([], prepared)
    assert len(host.pids(RUNNER)) == 2, "only the new runner and its switch are left"


@pytest.mark.parametrize("whom", ["main", "all"])
def test_without_a_next_runner_each_service_ends_at_its_deadline_and_the_history_says_so(judge, whom):
    host = judge.cluster.node(OWNER)
    kills = history(judge, NAMES[1]).count("killed service")
    first = len(judge.holders.samples()) - 1
    shared = deadlines(host)
    drop_in = f"/run/systemd/system/{RUNNER}.d/late.conf"
    host.write(drop_in, "[Service]\nRestartSec=1000\n")
    host.must("sh", "-ec", f"systemctl daemon-reload; systemctl kill --signal=KILL --kill-who={whom} {RUNNER}")
    time.sleep(0.3)
    deadline = min(one.at for one in shared)
    judge.watch(deadline - clock() - 0.5)
    assert judge.interrupted(first) == []
    judge.wait_running(others(OWNER))
    judge.cluster.wait("the switch has exited", lambda: not host.pids(RUNNER))
    with faults.cut_off(judge.cluster, host):
        host.must("sh", "-ec", f"rm {drop_in}; systemctl daemon-reload; systemctl restart {RUNNER}")
        judge.watch(3)
    judge.cluster.wait_for_member(OWNER)
    judge.cluster.wait("both kills are known", lambda: history(judge, NAMES[1]).count("killed service") == kills + 2)


@pytest.mark.parametrize("pause_s", [0, 7])
def test_a_stop_of_the_runner_after_a_crash_moves_the_services_and_leaves_no_process(judge, pause_s):
    host = judge.cluster.node(OWNER)
    units = f"totemd-services.path {RUNNER}"
    host.must("sh", "-ec", f"systemctl kill --signal=KILL {RUNNER}; sleep {pause_s}; systemctl stop {units}")
    judge.wait_running(others(OWNER))
    judge.cluster.wait("the switch has exited", lambda: not host.pids(RUNNER))
    host.must("systemctl", "start", *units.split())


def test_a_runner_that_comes_back_without_quorum_leaves_the_deadlines_in_force(judge):
    host = judge.cluster.node(OWNER)
    with faults.cut_off(judge.cluster, host):
        host.must("systemctl", "kill", "--signal=KILL", RUNNER)
        judge.wait_running(others(OWNER))
    judge.cluster.wait_for_member(OWNER)


BUG = """
import sys
if "run" in sys.orig_argv:
    from totemd.ha.core.lifecycle.service import Service
    def step(service, *arguments, real=Service.step):
        assert not (service.name == "web" and os.path.exists("/run/bug")), "a planted bug"
        real(service, *arguments)
    Service.step = step
"""


def test_an_exception_about_one_service_shows_in_health_and_leaves_its_deadline_in_force(judge):
    host = judge.cluster.node(OWNER)
    with crashes.same_processes(host, WORKERS):
        # The watchdog's stand-in has a module that each runner imports.
        host.must("sh", "-ec", 'printf %s "$1" | tee -a /opt/pipe/lib/*/site-packages/usercustomize.py', "sh", BUG)
        host.must("systemctl", "kill", "--signal=KILL", RUNNER)
        judge.watch(7)
        runner = host.property(RUNNER, "MainPID")
        host.must("sh", "-ec", "touch /run/bug; totemctl service set web --prefer hake --no-wait")
        for command in ("totemctl health", "totemctl service status web"):
            judge.cluster.wait(command, partial(shows_bug, judge, command))
        judge.watch(7)
    assert "a planted bug" in host.journal()
    with faults.cut_off(judge.cluster, host):
        judge.wait_running(others(OWNER))
    host.must("rm", "/run/bug")
    judge.cluster.wait_for_member(OWNER)
    assert host.property(RUNNER, "MainPID") == runner


def shows_bug(judge, command):
    return "internal error" in " ".join(judge.cluster.shell(NAMES[1], command, check=False).split())
