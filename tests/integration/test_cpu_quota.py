"""The lab's CPU quotas."""

import os
import time
from contextlib import closing
from pathlib import Path

import pytest

from totemd_lab import proc
from totemd_lab.places import LabError, Machine, Process
from totemd_lab.scarcity import CpuController, cpu_quota

pytestmark = pytest.mark.realtime


@pytest.fixture
def spinner():
    with closing(Process(Machine(), ["bash", "-c", "while ((SECONDS < 30)); do :; done"], Path(os.devnull))) as process:
        yield process.pid


@pytest.mark.root
def test_a_quota_limits_a_process_until_it_is_lifted(spinner):
    with cpu_quota(0.03, spinner) as quota:
        before = proc.cpu_ns(spinner)
        time.sleep(2.0)
        assert proc.cpu_ns(spinner) - before < 0.1e9
        assert quota.throttled()
    assert not quota.cgroup.exists()
    assert Path(f"/proc/{spinner}/cgroup").read_text() == Path("/proc/self/cgroup").read_text()


@pytest.mark.root
def test_a_real_time_process_is_refused():
    with closing(Process(Machine(), ["sleep", "30"], Path(os.devnull))) as process:
        os.sched_setscheduler(process.pid, os.SCHED_RR, os.sched_param(1))
        with pytest.raises(LabError, match="real-time"), cpu_quota(0.5, process.pid):
            pass


@pytest.mark.parametrize(("share", "limit"), [(0.25, "25000 100000"), (0.004, "1000 250000")])
def test_version_2_gets_a_cgroup_below_the_root(tmp_path, share, limit):
    (tmp_path / "cgroup").write_text("0::/user.slice\n")
    (tmp_path / "mounts").write_text(f"cgroup /nowhere cgroup rw,cpuset 0 0\ncgroup2 {tmp_path} cgroup2 rw 0 0\n")
    (tmp_path / "cgroup.controllers").write_text("cpuset cpu io\n")
    controller = CpuController.find(tmp_path)
    cgroup = controller.create(share)
    assert (controller.home, cgroup.parent) == (tmp_path / "user.slice", tmp_path)
    assert (cgroup / "cpu.max").read_text() == limit
    assert (tmp_path / "cgroup.subtree_control").read_text() == "+cpu"
