"""Block jobs in Debian's QEMU: they hold a move up, or are cancelled without harm to the guest."""

import pytest
from test_ha_qemu_live import SLOWLY, hosts, program, wait  # noqa: F401

from totemd.ha.runner.guests.qemu import jobs
from totemd.ha.runner.guests.qemu.jobs import Busy, Job

pytestmark = [pytest.mark.root]

JOBS = {
    "running": ("blockdev-backup", {"speed": 1}),
    "ready": ("blockdev-mirror", {}),
    "pending": ("blockdev-backup", {"auto-finalize": False, "auto-dismiss": False}),
    "concluded": ("blockdev-backup", {"auto-dismiss": False}),
}
"""By the status in which each remains."""


@pytest.fixture
def site(hosts):  # noqa: F811
    return hosts


def begin(site, qemu, status):
    command, more = JOBS[status]
    qemu.ask(command, {"job-id": "j", **site.job_target(qemu), **more})
    wait(lambda: qemu.ask("query-jobs")[0]["status"] == status)


@pytest.mark.parametrize("status", ["running", "ready", "pending"])
def test_a_job_refuses_the_copy_until_it_is_cancelled_and_the_guest_keeps_its_image(site, monkeypatch, status):
    monkeypatch.setattr(jobs, "FINISH_S", 0.2)
    qemu = site.boot()
    drives = qemu.drives()
    begin(site, qemu, status)
    job = Job("j", "mirror" if status == "ready" else "backup")
    with pytest.raises(Busy, match="block job j"):
        site.copy(qemu)
    assert jobs.read(qemu) == (job,)
    assert jobs.end(qemu, site.runtime)
    assert qemu.drives() == drives
    # The target is still open, but the next node need not have it.
    assert qemu.writable_disks() == [str(site.mount / "boot.raw")]
    (line,) = jobs.cancelled("vm", site.runtime)
    assert str(job) in line
    assert not jobs.cancelled("vm", site.runtime)
    site.move(qemu)


def test_a_job_that_ends_in_time_is_not_cancelled(site):
    qemu = site.boot()
    begin(site, qemu, "running")
    qemu.ask("block-job-set-speed", {"device": "j", "speed": 1 << 19})
    assert jobs.end(qemu, site.runtime)
    assert not jobs.cancelled("vm", site.runtime)


def test_a_concluded_job_is_not_in_the_way(site):
    qemu = site.boot()
    begin(site, qemu, "concluded")
    assert not jobs.end(qemu, site.runtime)
    site.move(qemu)


@pytest.mark.parametrize("status", ["running", "ready"])
def test_a_job_that_begins_during_the_copy_ends_it_and_runs_on(site, status):
    qemu = site.boot()
    command, more = JOBS[status]
    requests = [{"job-id": "j", **site.job_target(qemu), **more}]

    def report(_):
        if requests:
            qemu.post(command, requests.pop())

    with pytest.raises(Busy, match="block job j"):
        site.copy(qemu, SLOWLY, report)
    site.counts_on()
    assert [job.ident for job in jobs.read(qemu)] == ["j"]
