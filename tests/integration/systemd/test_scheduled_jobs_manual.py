"""The commands of docs/scheduled-jobs.md, typed on booted hosts; then moves and failures while the job runs.

test_service_host_tools.py has the runs that `Persistent=true` makes up for, or does not repeat.
"""

import json
import re
import time
from contextlib import ExitStack
from random import Random

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT, BootedCluster
from totemd_lab.console import steps
from totemd_lab.failover import crashes
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(600)]

PAGE = ROOT / "docs/scheduled-jobs.md"
SLOW_JOB = """\
[Service]
ExecStart=
ExecStart=sh -c 'echo began >>/lab/out/runs; until test -e /run/finish; do sleep 0.2; done; echo ended >>/lab/out/runs'
"""
STEP = """\
[Service]
Type=oneshot
ExecStart=sh -c 'echo %N >>/lab/out/steps; until test -e /run/finish-steps; do sleep 0.2; done'
"""
INDIRECT = {
    "batch.target": "[Unit]\nStopWhenUnneeded=yes\n",
    "enabled.service": STEP + "[Install]\nWantedBy=batch.target\n",
    "wrapper.service": "[Unit]\nWants=wanted.service\n[Service]\nType=oneshot\nExecStart=true\n",
    "wanted.service": STEP,
}
SHARED = {
    "first.service": "[Unit]\nWants=common.service timed.service\n[Service]\nType=oneshot\nExecStart=true\n",
    "second.service": "[Unit]\nRequires=common.service timed.service\n" + STEP.replace("finish-steps", "finish-second"),
    "common.service": STEP,
    "timed.service": STEP,
}
SKIPPING = {
    "app.service": "[Unit]\nWants=unmet.service declined.service\n" + STEP + "RemainAfterExit=yes\n",
    "unmet.service": "[Unit]\nConditionPathExists=/run/no\nWants=prepare.service\n[Service]\nExecStart=sleep 600\n",
    "declined.service": "[Unit]\nWants=prepare.service\n[Service]\nExecCondition=false\nExecStart=sleep 600\n",
    "prepare.service": STEP,
    "once.service": STEP,
}

PART = "[Unit]\nPartOf=app.service\n"
INSTANCES = {
    "app.service": "[Unit]\nWants=talk.socket\n[Service]\nExecStart=sleep infinity\n",
    "backup@.service": f"{PART}Wants=dump@%i.service\n{STEP}",
    "dump@.service": PART + STEP,
    "talk.socket": "[Socket]\nListenStream=127.0.0.1:7007\nAccept=yes\n",
    "talk@.service": f"{PART}[Service]\nExecStart=sleep infinity\n",
}


class Site(BootedCluster):
    def ctl(self, command):
        return self.shell("tope", f"totemctl {command}")

    def service(self, name="report"):
        return json.loads(self.shell("tope", f"totemctl service status {name} --json", check=False))["services"][0]

    def result(self):
        return self.service()["timers"][0]["result"]

    def warns(self):
        checks = json.loads(self.shell("tope", "totemctl health --json", check=False))["checks"]
        return any(one["id"] == "service_work" and one["result"] != "passed" for one in checks)

    def acknowledge_run(self):
        warnings = {one["id"] for node in self.service()["nodes"] for one in node["warnings"]}
        (warning,) = (one for one in warnings if one.startswith("job-failed:report.service/"))
        self.ctl(f"service acknowledge report {warning}")
        self.wait("the warning ends", lambda: not self.warns())

    def wait_for_owner(self, name):
        self.wait(f"{name} has the timer", lambda: self.node(name).property("report.timer", "SubState") == "waiting")
        # A repeated job would follow the timer's start at once.
        time.sleep(1)

    def runs(self, file_name="runs"):
        files = {host.name: host.out / file_name for host in self.nodes}
        return [(name, word) for name, file in files.items() if file.exists() for word in file.read_text().split()]

    def schedule_slow_job(self, due_in_s):
        """Start the service on hake, with a job that lasts until /run/finish exists."""
        self.ctl("service stop report")
        due = time.time() + due_in_s
        for host in self.nodes:
            (host.out / "runs").unlink(missing_ok=True)
            host.path("/run/finish").unlink(missing_ok=True)
            host.write("/etc/systemd/system/report.service.d/slow.conf", SLOW_JOB)
            moment = time.strftime("%F %T UTC", time.gmtime(due))
            schedule = f"[Timer]\nAccuracySec=1ms\nOnCalendar=\nOnCalendar={moment}\nOnCalendar=2099-01-01\n"
            host.write("/etc/systemd/system/report.timer.d/soon.conf", schedule)
            host.must("systemctl", "daemon-reload")
        self.ctl("service start report")

    def begin_slow_job(self):
        self.schedule_slow_job(12)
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
        site.acknowledge_run()
    site.wait_for_runner("hake")
    assert site.runs() == [("hake", "began")]


def test_a_move_waits_for_the_job(site):
    site.begin_slow_job()
    site.shell("hake", "systemd-run --on-active=5 --timer-property=AccuracySec=1ms touch /run/finish")
    assert "waits up to 15 min for report.service" in site.ctl("service move report ling 2>&1")
    site.wait_for_owner("ling")
    assert site.runs() == [("hake", "began"), ("hake", "ended")]
    assert (site.result(), site.warns()) == ("success", False)


def test_a_shutdown_of_the_node_waits_for_the_job(site):
    site.begin_slow_job()
    site.shell("hake", "systemd-run --on-active=8 --timer-property=AccuracySec=1ms touch /run/finish")
    output = site.shell("hake", "totemctl node shutdown 2>&1")
    site.wait_for_owner("ling")
    site.shell("hake", "systemctl restart totemd")
    site.wait_for_runner("hake")
    assert "waits up to 15 min for report.service" in output
    assert site.runs() == [("hake", "began"), ("hake", "ended")]
    assert (site.result(), site.warns()) == ("success", False)


def test_a_drain_that_outlasts_its_limit_fails(site):
    # systemd's own limit is longer, because it begins anew with each command.
    limited = "[Service]\nTimeoutStartSec=5\nExecStart=\nExecStart=sh -c 'echo began >>/lab/out/runs'\n"
    limited += "ExecStartPost=sleep 3\n" * 20
    for host in site.nodes:
        host.write("/etc/systemd/system/report.service.d/timeout.conf", limited)
    site.begin_slow_job()
    output = site.shell("tope", "totemctl node drain hake 2>&1; echo status $?")
    site.ctl("node undrain hake")
    for host in site.nodes:
        host.path("/etc/systemd/system/report.service.d/timeout.conf").unlink()
    assert "waits up to 5 s for report.service" in output
    assert "has interrupted report.service" in output
    assert "status 0" not in output
    site.wait("health warns", lambda: site.result() == "interrupted" and site.warns())

    owner = site.service()["node"]
    site.shell(owner, "systemctl daemon-reload; touch /run/finish; systemctl start report.service")
    site.wait("a later run succeeds", lambda: site.result() == "success")
    time.sleep(2)
    assert site.warns()
    site.acknowledge_run()


def test_a_job_in_maintenance_starts_late_and_once_after_a_restart_of_the_runner(site):
    site.schedule_slow_job(3600)
    site.ctl("service maintenance on report")
    with faults.units_stopped(site.node("hake"), "totemd-services.path", "totemd-services.service"):
        site.shell("hake", "touch /run/finish; systemctl start --no-block report.service; sleep 2")
        assert site.runs() == []
    site.wait("the job has run", lambda: site.runs() == [("hake", "began"), ("hake", "ended")])
    site.wait("its end is recorded", lambda: site.result() == "success")
    site.ctl("service maintenance off report")


def test_the_units_that_a_job_pulls_in_are_a_part_of_its_run(site):
    def results():
        return [one["result"] for one in site.service("batch")["timers"]]

    moment = time.strftime("%F %T UTC", time.gmtime(time.time() - 60))
    schedule = f"[Timer]\nAccuracySec=1ms\nPersistent=true\nOnCalendar={moment}\nOnCalendar=2099-01-01\n"
    timers = {"batch.timer": f"{schedule}Unit=batch.target\n", "wrapper.timer": schedule}
    for host in site.nodes:
        for name, text in (INDIRECT | timers).items():
            host.write(f"/etc/systemd/system/{name}", text)
        host.must("systemctl", "enable", "enabled.service")
        # With an old stamp, a timer fires as soon as it starts.
        host.must("mkdir", "-p", "/var/lib/systemd/timers")
        host.must("touch", "-d", "yesterday", *(f"/var/lib/systemd/timers/stamp-{name}" for name in timers))
    site.ctl("service add batch --unit batch.timer --unit wrapper.timer --prefer hake,ling")
    once = [("hake", "enabled"), ("hake", "wanted")]
    site.wait("both begin", lambda: sorted(site.runs("steps")) == once)
    time.sleep(1)
    assert results() == ["running"] * 2
    site.shell("hake", "systemd-run --on-active=5 --timer-property=AccuracySec=1ms touch /run/finish-steps")
    assert "waits up to 15 min" in site.ctl("service move batch ling 2>&1")
    site.wait("ling drops the repeats", lambda: "No jobs" in site.shell("ling", "systemctl list-jobs"))
    assert site.node("ling").property("batch.timer", "LastTriggerUSec")
    assert (sorted(site.runs("steps")), results()) == (once, ["success"] * 2)
    site.ctl("service remove batch")


def test_a_program_that_two_jobs_share_or_that_has_a_timer_runs_only_when_one_of_them_is_committed(site):
    def results():
        return [one["result"] for one in site.service("shared")["timers"]]

    def calendar(at):
        return time.strftime("OnCalendar=%F %T UTC\n", time.gmtime(at))

    def is_idle(name):
        return "No jobs" in site.shell(name, "systemctl list-jobs")

    later = time.time() + 40
    schedule = f"[Timer]\nAccuracySec=1ms\nPersistent=true\n{calendar(time.time() - 60)}OnCalendar=2099-01-01\n"
    timers = {"first.timer": schedule + calendar(later), "second.timer": schedule}
    timers["timed.timer"] = schedule + calendar(later + 3)
    for host in site.nodes:
        (host.out / "steps").unlink(missing_ok=True)
        for name, text in (SHARED | timers).items():
            host.write(f"/etc/systemd/system/{name}", text)
        host.must("sh", "-c", "systemctl daemon-reload; rm -f /run/finish-steps; mkdir -p /var/lib/systemd/timers")
        host.must("touch", "-d", "yesterday", *(f"/var/lib/systemd/timers/stamp-{name}" for name in timers))
    site.ctl(f"service add shared --unit {' --unit '.join(timers)} --prefer hake,ling,tope")
    site.wait("all begin", lambda: results() == ["running"] * 3)
    for host in site.nodes:
        host.must("touch", "/run/finish-steps")
    once = [("hake", "common"), ("hake", "second"), ("hake", "timed")]
    site.wait("only one goes on", lambda: results() == ["success", "running", "success"])

    # Two timers fire while the move waits for the third job, which requires their programs.
    site.ctl("service move shared ling --no-wait")
    assert time.time() < later - 2
    time.sleep(later + 6 - time.time())
    assert (sorted(site.runs("steps")), results()) == (once, ["success", "running", "success"])
    site.shell("hake", "touch /run/finish-second")
    site.wait("ling catches up", lambda: {("ling", "common"), ("ling", "timed")} <= set(site.runs("steps")))
    site.wait("all have ended", lambda: is_idle("ling") and results() == ["success"] * 3)
    runs = site.runs("steps")
    assert runs.count(("ling", "common")) == 1
    assert ("ling", "second") not in runs

    site.ctl("service move shared tope")
    site.wait("tope drops the repeats", lambda: is_idle("tope"))
    assert all(site.node("tope").property(name, "LastTriggerUSec") for name in timers)
    assert (site.runs("steps"), results()) == (runs, ["success"] * 3)
    site.ctl("service remove shared")


def test_instances_of_a_template_that_is_part_of_the_service_run_once_and_stay_blocked_after_it(site):
    def results():
        return [one["result"] for one in site.service("app")["timers"]]

    def drop_ins(name, pattern):
        return site.shell(name, f"find /etc/systemd/system -path '*/{pattern}.conf'").split()

    moment = time.strftime("%F %T UTC", time.gmtime(time.time() - 60))
    timer = f"{PART}[Timer]\nAccuracySec=1ms\nPersistent=true\nOnCalendar={moment}\nOnCalendar=2099-01-01\n"
    for host in site.nodes:
        (host.out / "steps").unlink(missing_ok=True)
        for name, text in (INSTANCES | {"backup@.timer": f"{timer}[Install]\nWantedBy=timers.target\n"}).items():
            host.write(f"/etc/systemd/system/{name}", text)
        host.must("systemctl", "enable", "backup@a.timer")
        host.must("sh", "-c", "rm -f /run/finish-steps; mkdir -p /var/lib/systemd/timers")
        host.must("touch", "-d", "yesterday", "/var/lib/systemd/timers/stamp-backup@a.timer")
    site.ctl("service add app --unit app.service --prefer hake,ling")
    once = [("hake", "backup@a"), ("hake", "dump@a")]
    site.wait("both begin", lambda: sorted(site.runs("steps")) == once and results() == ["running"])

    site.shell("hake", "bash -c ': >/dev/tcp/127.0.0.1/7007'")
    site.wait("the connection is a member", lambda: "talk@0-" in json.dumps(site.service("app")))
    assert drop_ins("hake", "talk@0-*") == []

    site.shell("hake", "systemd-run --on-active=5 --timer-property=AccuracySec=1ms touch /run/finish-steps")
    assert "waits up to 15 min for backup@a.service" in site.ctl("service move app ling 2>&1")
    site.wait("ling's timer fires", lambda: site.node("ling").property("backup@a.timer", "LastTriggerUSec"))
    site.wait("ling drops the repeat", lambda: "No jobs" in site.shell("ling", "systemctl list-jobs"))
    assert (sorted(site.runs("steps")), results()) == (once, ["success"])

    site.ctl("service remove app")
    for name in NAMES:
        site.wait("the guards are gone", lambda name=name: not drop_ins(name, "*@*/zz-totemd-service"))
        # The boot starts this target too.
        site.shell(name, "systemctl daemon-reload; systemctl restart timers.target")
        assert site.node(name).property("backup@a.timer", "ActiveState") == "inactive"
    site.shell("tope", "rm /etc/systemd/system/*.d/zz-totemd-hold.app.conf; systemctl restart timers.target")
    assert site.node("tope").property("backup@a.timer", "ActiveState") == "active"

    # The next service with app.service would find these parts, and start where they are active.
    for host in site.nodes:
        host.must("systemctl", "disable", "--now", "backup@a.timer")
        host.must("systemctl", "stop", "backup@a.service", "dump@a.service")
        host.must("rm", *(f"/etc/systemd/system/{name}" for name in {*INSTANCES, "backup@.timer"}))


def test_neither_a_new_runner_nor_a_service_that_is_added_again_repeats_anything(site):
    moment = time.strftime("%F %T UTC", time.gmtime(time.time() - 60))
    timer = f"[Timer]\nAccuracySec=1ms\nPersistent=true\nOnCalendar={moment}\nOnCalendar=2099-01-01\n"
    for host in site.nodes:
        (host.out / "steps").unlink(missing_ok=True)
        for name, text in (SKIPPING | {"once.timer": timer}).items():
            host.write(f"/etc/systemd/system/{name}", text)
        host.must("sh", "-c", "systemctl daemon-reload; touch /run/finish-steps; mkdir -p /var/lib/systemd/timers")
        host.must("touch", "-d", "yesterday", "/var/lib/systemd/timers/stamp-once.timer")
    site.ctl("service add again --unit app.service --unit once.timer --prefer hake")
    site.wait("the job has run", lambda: site.service("again")["timers"][0]["result"] == "success")
    runs = site.runs("steps")
    assert set(runs) == {("hake", "app"), ("hake", "prepare"), ("hake", "once")}

    crashes.crash_once(site.node("hake"), ["app.service"], Random(1), time.sleep)
    assert site.runs("steps") == runs

    site.ctl("service remove again")
    # Another job's record is written meanwhile.
    site.ctl("service stop report")
    site.ctl("service start report")
    site.ctl("service add again --unit once.timer --prefer ling")
    site.wait("ling drops the repeat", lambda: "No jobs" in site.shell("ling", "systemctl list-jobs"))
    assert site.node("ling").property("once.timer", "LastTriggerUSec")
    assert site.runs("steps") == runs
    site.ctl("service remove again")


def test_a_stop_interrupts_the_job(site):
    site.begin_slow_job()
    site.ctl("service stop report")
    site.wait("health warns", lambda: site.result() == "interrupted" and site.warns())
    assert "totemd-gate" not in site.shell("hake", "systemctl list-jobs; systemctl --failed")
