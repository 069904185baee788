"""The real units lock their memory, and a service stays where it is while its runner is short of something."""

import re
import time

import pytest

from totemd_lab.booted import BootedCluster
from totemd_lab.process_limits import LIMITS

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

UNITS = ("totemd", "totemd-files", "totemd-services")


@pytest.fixture
def cluster():
    with BootedCluster(
        ["hake"], dict.fromkeys(("app.service", "other@.service"), "[Service]\nExecStart=sleep infinity\n")
    ) as hosts:
        hosts.create_cluster(["hake"], failure_timeout_s=3)
        address = hosts.node("hake").address.rpartition(".")[0] + ".200/24"
        check = "--check-command 'test ! -e /run/broken && ls | cat' --check-interval 1"
        hosts.shell("hake", f"totemctl service add app --unit app.service --address {address} {check}")
        yield hosts


def processes(host, unit):
    return [int(pid) for pid in (host.cgroup / f"system.slice/{unit}.service/cgroup.procs").read_text().split()]


def test_memory_is_locked_within_the_budget_and_a_refusal_is_named(cluster):
    host = cluster.node("hake")
    script = "cat $(sed 's|.*|/proc/&/smaps_rollup|' /sys/fs/cgroup/system.slice/{}.service/cgroup.procs); true"
    locked = [sum(map(int, re.findall(r"Locked: +(\d+)", cluster.shell("hake", script.format(one))))) for one in UNITS]
    print("locked KiB:", locked)
    assert min(locked) > 1024
    assert sum(locked) < 120 * 1024
    assert "cannot lock" not in host.ctl("health", check=None).stdout

    # A container may lack the capability that the unit asks for.
    host.must("mkdir", "-p", "/etc/systemd/system/totemd-files.service.d")
    host.write(
        "/etc/systemd/system/totemd-files.service.d/x.conf", "[Service]\nCapabilityBoundingSet=\nLimitMEMLOCK=8M\n"
    )
    cluster.shell("hake", "systemctl daemon-reload && systemctl restart totemd-files")
    named = "passed +host_resources.*totemd-files on hake cannot lock memory"
    cluster.wait("it is named", lambda: re.search(named, " ".join(host.ctl("health", check=None).stdout.split())))


@pytest.mark.parametrize("kind", LIMITS)
def test_a_runner_at_its_limit_keeps_its_service(cluster, kind):
    host = cluster.node("hake")

    def main_pids():
        return [host.property(unit, "MainPID") for unit in ("app", *UNITS)]

    before, runner = main_pids(), processes(host, "totemd-services")[0]
    for spare in (0, 1, 2):
        with LIMITS[kind](runner, spare):
            host.must("ip", "address", "add", f"127.0.1.{spare + 1}/32", "dev", "lo")
            host.systemctl("daemon-reload")
            for _ in range(6 if spare else 15):
                time.sleep(1)
                assert ".200/" in host.must("ip", "address"), host.journal()
            # It may be refused.
            host.ctl(
                "service",
                "add",
                f"other{spare}",
                "--unit",
                f"other@{spare}.service",
                "--force",
                "--no-wait",
                check=None,
            )
            if not spare and kind != "allocation":
                assert "totemd-services cannot" in " ".join(host.ctl("health", check=None).stdout.split())
        assert main_pids() == before, host.journal()
    host.write("/run/broken", "")
    cluster.wait("a real failure is still noticed", lambda: main_pids()[0] != before[0])


@pytest.mark.parametrize("kind", LIMITS)
def test_a_stop_that_meets_a_shortage_is_still_orderly(cluster, kind):
    host = cluster.node("hake")
    with LIMITS[kind](processes(host, "totemd-services")[0], 0):
        host.ctl("service", "stop", "app", "--no-wait")
        # Without descriptors the runner could not verify the stop, so it puts it off.
        time.sleep(3)
    cluster.wait("it has stopped", lambda: host.property("app", "ActiveState") == "inactive")
    assert host.property("app", "Result") == "success"
