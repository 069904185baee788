"""Services on hosts that are out of memory, tasks or descriptors. See also totemd_lab.failover --pressure."""

import re
import time
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, BootedCluster, Image
from totemd_lab.booted.hardware import REQUIREMENTS, can_limit
from totemd_lab.builds import snapshot
from totemd_lab.failover.graphs import DAEMON, Service
from totemd_lab.failover.pressure import Figures
from totemd_lab.failover.rounds import draw, judged, play
from totemd_lab.failover.scale import margin_s
from totemd_lab.judges.holders import copies

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.slow, pytest.mark.long]

# Not `refuse`: no package can give a CI machine the older cgroup hierarchies.
needs_limits = pytest.mark.skipif(not can_limit(), reason=f"needs {REQUIREMENTS}")

RUNNER = "totemd-services.service"
HARSH_SEED = 4
"""Its first event leaves no task at all, or 1.2 MiB and 95 IOPS."""


@pytest.fixture(scope="module")
def present():
    with ExitStack() as stack:
        yield snapshot(stack)


def harsh_round(*events):
    drawn = draw(HARSH_SEED, ["mount"], events, crowd=0)
    return replace(drawn, managers=["networkd"] * 3)


@needs_limits
@pytest.mark.parametrize("shortage", ["memory", "tasks", "descriptors"])
def test_an_owner_that_is_short_stops_in_time(present, tmp_path, shortage):
    events = [f"{shortage}+{fault}" for fault in ("cut", "stop-runner+cut", "kill-runner")] + [shortage]
    figures = Figures()
    play(harsh_round(*events), present, evidence=tmp_path, figures=figures)
    assert figures.begun == {shortage: len(events)}


@pytest.fixture
def judge(present, tmp_path):
    with judged(present, ["networkd"] * 3, tmp_path) as judge:
        yield judge
        # A test's exception does not pass through its fixtures.
        judge.cluster.save_journals(tmp_path)


def run_on_first_host(judge, **options):
    """Add a service for each keyword, with these options of `service add`. Return their host."""
    units = {name: f"{name}.service" for name in options}
    judge.add(
        [Service(name, [unit], [unit], files={unit: DAEMON}, options=options[name]) for name, unit in units.items()]
    )
    judge.settle()
    for name in options:
        judge.command(NAMES[0], f"totemctl service move {name} {NAMES[0]}")
    judge.settle()
    return judge.cluster.node(NAMES[0])


@pytest.mark.parametrize("whom", ["main", "all"])
def test_a_pause_of_the_runner_ends_only_services_whose_deadline_has_passed(judge, whom):
    host = run_on_first_host(judge, hasty="", patient="--grace 120")
    first = len(judge.holders.samples()) - 1
    host.must("systemctl", "kill", "--signal=STOP", f"--kill-who={whom}", RUNNER)
    judge.cluster.wait("the earlier deadline has passed", lambda: judge.interrupted(first))
    judge.watch(3)
    host.systemctl("kill", "--signal=CONT", RUNNER)
    judge.settle()
    assert judge.interrupted(first) == ["hasty"]


@pytest.mark.parametrize("frozen", [f"system.slice/{RUNNER}", "."], ids=["runner", "host"])
def test_history_and_health_tell_how_long_a_service_may_have_run_twice(judge, frozen):
    host, cluster = run_on_first_host(judge, late=""), judge.cluster
    first = len(judge.holders.samples()) - 1
    with faults.cut_off(cluster, host), faults.init_frozen(host), faults.cgroup_frozen(host.cgroup / frozen):
        cluster.wait("it runs twice", lambda: len(copies(judge.holders.samples()[-1], {"late.service"})) == 2)
        time.sleep(3)
    cluster.wait_for_member(host.name)

    def reported_s(command):
        output = cluster.shell(NAMES[1], f"totemctl {command}", check=False)
        return [*map(float, re.findall(r"may have run on two nodes for up to ([\d.]+) s", " ".join(output.split())))]

    for command in ("history", "health"):
        cluster.wait(f"{command} reports the late stop", partial(reported_s, command), 20)
        overlap_s = -margin_s(judge.holders.samples()[first:], {"late.service"}, host.name)
        assert 3 <= overlap_s <= max(reported_s(command))


def test_a_node_that_cannot_lock_memory_takes_no_service_and_says_why(judge):
    cluster, (owner, unfit, fit) = judge.cluster, NAMES
    run_on_first_host(judge, web=f"--prefer {owner},{unfit}")
    drop_in = f"/etc/systemd/system/{RUNNER}.d/refuse.conf"
    cluster.node(unfit).write(drop_in, "[Service]\nLimitMEMLOCK=64K\nCapabilityBoundingSet=~CAP_IPC_LOCK\n")
    restart = f"systemctl daemon-reload && systemctl restart {RUNNER}"
    cluster.shell(unfit, restart)

    def problem():
        return next(node["problem"] or "" for node in judge.status(fit)["web"]["nodes"] if node["name"] == unfit)

    cluster.wait("the status names the cause", lambda: "cannot lock memory" in problem(), 20)
    with faults.cut_off(cluster, cluster.node(owner)):
        assert judge.wait_running([fit, unfit])["web"]["node"] == fit
    cluster.wait_for_member(owner)
    cluster.shell(unfit, f"rm {drop_in} && {restart}")
    judge.settle()


@needs_limits
def test_a_power_cut_loses_only_what_was_not_flushed():
    with BootedCluster(["hake"], image=Image(own_hardware=True)) as cluster:
        host = cluster.node("hake")
        cluster.shell("hake", "echo clean >/srv/file")
        with faults.stopped(host):
            assert not host.running()
        cluster.shell("hake", "echo flushed >>/srv/file && sync /srv/file && echo cached >>/srv/file")
        with faults.powered_off(cluster, host):
            assert not host.running()
        assert cluster.shell("hake", "cat /srv/file").split() == ["clean", "flushed"]
