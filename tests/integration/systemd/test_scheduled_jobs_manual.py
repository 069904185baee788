"""The commands of docs/scheduled-jobs.md, typed on booted hosts; then moves and failures while the job runs.

test_service_host_tools.py has the runs that `Persistent=true` makes up for, or does not repeat.
"""

import json
import re
import time
from contextlib import ExitStack

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT, BootedCluster
from totemd_lab.console import steps
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(600)]

PAGE = ROOT / "docs/scheduled-jobs.md"
SLOW_JOB = """\
[Service]
ExecStart=
ExecStart=sh -c 'echo began >>/lab/out/runs; until test -e /run/finish; do sleep 0.2; done; echo ended >>/lab/out/runs'
"""


class Site(BootedCluster):
    def ctl(self, command):
        return self.shell("tope", f"totemctl {command}")

    def service(self):
        return json.loads(self.shell("tope", "totemctl service status report --json", check=False))["services"][0]

    def result(self):
        return self.service()["timers"][0]["result"]

    def warns(self):
        checks = json.loads(self.shell("tope", "totemctl health --json", check=False))["checks"]
        return any(one["id"] == "service_work" and one["result"] != "passed" for one in checks)

    def wait_for_owner(self, name):
        self.wait(f"{name} has the timer", lambda: self.node(name).property("report.timer", "SubState") == "waiting")
        # A repeated job would follow the timer's start at once.
        time.sleep(1)

    def runs(self):
        files = {host.name: host.out / "runs" for host in self.nodes}
        return [(name, word) for name, file in files.items() if file.exists() for word in file.read_text().split()]

    def begin_slow_job(self):
        """Have the timer start a job on hake, which lasts until /run/finish exists."""
        self.ctl("service stop report")
        due = time.time() + 12
        for host in self.nodes:
            (host.out / "runs").unlink(missing_ok=True)
            host.path("/run/finish").unlink(missing_ok=True)
            host.write("/etc/systemd/system/report.service.d/slow.conf", SLOW_JOB)
            moment = time.strftime("%F %T UTC", time.gmtime(due))
            schedule = f"[Timer]\nAccuracySec=1ms\nOnCalendar=\nOnCalendar={moment}\nOnCalendar=2099-01-01\n"
            host.write("/etc/systemd/system/report.timer.d/soon.conf", schedule)
            host.must("systemctl", "daemon-reload")
        self.ctl("service start report")
        self.wait("the job begins", lambda: self.runs() == [("hake", "began")])


@pytest.fixture(scope="module")
def site(request):
    require(request.node)
    with ExitStack() as stack:
        cluster = stack.enter_context(Site(NAMES))
        for host in cluster.nodes:
            host.add_fuse()
        cluster.create_cluster(NAMES, failure_timeout_s=3)
        for step in steps(PAGE):
            if "service status" in step.command:
                cluster.wait("the result shows", lambda: cluster.service()["timers"][0]["last_run"])
            cluster.type([step])
        yield cluster


def test_a_standby_skips_the_job(site):
    site.shell("ling", "systemctl start report.service")
    assert "report from" not in site.node("ling").journal()


def test_the_calendars_are_those_of_cron(site):
    calendars = dict(re.findall(r"^\| `([\d*/ ]+)` \| `OnCalendar=(.*)` \|$", PAGE.read_text(), re.M))
    analyses = {line: site.shell("hake", f"systemd-analyze calendar '{text}'") for line, text in calendars.items()}
    assert {line: re.search("Normalized form: (.*)", text)[1] for line, text in analyses.items()} == {
        "*/15 * * * *": "*-*-* *:00/15:00",
        "30 2 * * *": "*-*-* 02:30:00",
        "0 4 * * 1": "Mon *-*-* 04:00:00",
        "0 0 1 * *": "*-*-01 00:00:00",
    }


def test_a_failover_interrupts_the_job_and_health_names_the_run(site):
    site.begin_slow_job()
    site.wait("the run shows", lambda: site.result() == "running")
    with faults.cut_off(site, site.node("hake")):
        site.wait_for_owner("ling")
        assert site.node("hake").pids("report.service") == []
        site.wait("health warns", site.warns)
        assert site.result() == "interrupted"
        assert "that began on hake" in site.ctl("history")
        (warning,) = set(re.findall(r"job-failed:report.service/\w+", json.dumps(site.service())))
        site.ctl(f"service acknowledge report {warning}")
        site.wait("the warning ends", lambda: not site.warns())
    site.wait_for_runner("hake")
    assert site.runs() == [("hake", "began")]


def test_a_move_waits_for_the_job(site):
    site.begin_slow_job()
    site.shell("hake", "systemd-run --on-active=5 --timer-property=AccuracySec=1ms touch /run/finish")
    assert "waits up to 15 min for report.service" in site.ctl("service move report ling 2>&1")
    site.wait_for_owner("ling")
    assert site.runs() == [("hake", "began"), ("hake", "ended")]
    assert (site.result(), site.warns()) == ("success", False)


def test_a_stop_interrupts_the_job(site):
    site.begin_slow_job()
    site.ctl("service stop report")
    site.wait("health warns", lambda: site.result() == "interrupted" and site.warns())
    assert "totemd-gate" not in site.shell("hake", "systemctl list-jobs; systemctl --failed")
