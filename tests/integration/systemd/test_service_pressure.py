"""Services on hosts that are out of memory, tasks or descriptors. See also totemd_lab.failover --pressure."""

import os
import signal
from contextlib import ExitStack, suppress
from dataclasses import replace

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, BootedCluster, Image
from totemd_lab.booted.hardware import REQUIREMENTS, can_limit
from totemd_lab.builds import snapshot
from totemd_lab.failover.graphs import DAEMON, Service
from totemd_lab.failover.pressure import Figures
from totemd_lab.failover.rounds import draw, judged, play
from totemd_lab.judges.services import Violation
from totemd_lab.released import FOURTH_RELEASE, NoHistoryError
from totemd_lab.requirements import refuse

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.slow, pytest.mark.long]

# Not `refuse`: no package can give a CI machine the older cgroup hierarchies.
needs_limits = pytest.mark.skipif(not can_limit(), reason=f"needs {REQUIREMENTS}")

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


@needs_limits
@pytest.mark.parametrize("shortage", ["memory", "tasks"])
def test_the_judge_finds_two_copies_in_a_release_without_reserves(tmp_path, shortage):
    with ExitStack() as stack:
        try:
            released = snapshot(stack, FOURTH_RELEASE)
        except NoHistoryError as error:
            refuse(str(error))
        with pytest.raises(Violation, match="two copies"):
            play(harsh_round(*[f"{shortage}+cut"] * 3), released, evidence=tmp_path)


def test_a_pause_of_the_runner_ends_only_services_whose_deadline_has_passed(present, tmp_path):
    hasty, patient = (
        Service(name, [unit], [unit], files={unit: DAEMON}, options=f"--prefer {NAMES[0]} {options}")
        for name, unit, options in (("hasty", "hasty.service", ""), ("patient", "patient.service", "--grace 120"))
    )
    with judged(present, ["networkd"] * 3, tmp_path) as judge:
        judge.add([hasty, patient])
        judge.settle()
        host = judge.cluster.node(judge.owner(patient))
        judge.command(host.name, f"totemctl service move hasty {host.name}")
        judge.settle()
        first, runner = len(judge.holders.samples()) - 1, host.main_pid("totemd-services.service")
        os.kill(runner, signal.SIGSTOP)
        judge.cluster.wait("the earlier deadline has passed", lambda: judge.interrupted(first))
        judge.watch(3)
        with suppress(ProcessLookupError):
            os.kill(runner, signal.SIGCONT)
        judge.settle()
        assert judge.interrupted(first) == ["hasty"]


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
