"""What the status, health and a takeover make of standbys that lack a program, cannot answer, or have a copy."""

import json
import re
import time

import pytest
from test_resource_agents import FAULTY

from totemd_lab.booted import NAMES, BootedCluster

pytestmark = [pytest.mark.root, pytest.mark.systemd]

APP = """\
[Service]
ExecStartPre=sh -c 'while [ -e /run/slow ]; do sleep 0.2; done'
ExecStart=/usr/local/bin/app infinity
"""


class Hosts(BootedCluster):
    def ctl(self, command, *, check=False):
        output = self.shell("hake", f"totemctl {command} 2>&1", check=check, timeout_s=120)
        if "--json" not in command:
            print(f"# totemctl {command}\n{output}")
        return output

    def service(self, name):
        return json.loads(self.ctl(f"service status {name} --json"))["services"][0]

    def wait_for_ready(self, name, *expected):
        def ready():
            return tuple(node["name"] for node in self.service(name)["nodes"] if node["ready"])

        self.wait(f"{expected} are ready", lambda: ready() == expected, 90)

    def wait_for_reason(self, name, text):
        self.wait(f"the reason has {text}", lambda: text in self.service(name)["reason"])

    def having_resource(self):
        return [name for name in NAMES if self.node(name).path("/run/state").exists()]


def test_the_cluster_goes_by_what_its_hosts_show():
    with Hosts(NAMES, {"app.service": APP}) as cluster:
        cluster.create_cluster(NAMES, failure_timeout_s=5)
        check_missing_program(cluster)
        check_slow_start(cluster)
        check_failing_probe(cluster)
        check_failing_probe_and_stop(cluster)
        check_copy(cluster)
        check_mistake(cluster)


def check_missing_program(cluster):
    cluster.shell("hake", "cp /bin/sleep /usr/local/bin/app")
    cluster.ctl("service add app --unit app.service --prefer ling --grace 20", check=True)
    status = cluster.ctl("service status app")
    assert "app is running on hake" in status
    assert re.search("On ling: +unavailable: .*/usr/local/bin/app is missing", status)
    assert "not automatic" in status
    for name in ("ling", "tope"):
        cluster.shell(name, "cp /bin/sleep /usr/local/bin/app")
    cluster.wait_for_ready("app", "ling", "tope")
    assert not cluster.service("app")["no_takeover"]


def check_slow_start(cluster):
    cluster.shell("hake", "touch /run/slow; systemctl kill --signal=KILL app")
    cluster.wait_for_reason("app", "app.service is starting; it is starting again because app.service failed")
    assert "app.service is starting" in cluster.ctl("why")
    cluster.shell("hake", "rm /run/slow")
    cluster.ctl("service remove app", check=True)


def break_probe(cluster):
    cluster.node("ling").write("/run/before-monitor", 'echo "ocf-exit-reason:no reply at $(date +%T)" >&2; exit 1')
    cluster.shell("ling", "rm /run/actions; systemctl restart totemd-services")
    cluster.wait("ling tries a stop", lambda: "stop" in cluster.shell("ling", "cat /run/actions", check=False))


def check_failing_probe(cluster):
    def activity_on_ling():
        return cluster.service("it")["nodes"][1]["observation"]["activity"]

    for name in NAMES:
        cluster.shell(name, "install -D /dev/stdin /usr/lib/ocf/resource.d/lab/Faulty", FAULTY)
    cluster.ctl("files mkdir /agents", check=True)
    cluster.shell("hake", "totemctl files put /agents/it.ocf", "lab:Faulty\nstate=/run/state")
    cluster.ctl("service add it --unit ha-ocf@it.service --prefer hake --grace 20 --force", check=True)
    cluster.wait_for_ready("it", "ling", "tope")
    break_probe(cluster)
    cluster.wait("ling rules a copy out", lambda: activity_on_ling() == "absent")
    cluster.wait_for_ready("it", "tope")
    assert "no reply" in cluster.ctl("service status it")
    assert "was active on" not in cluster.ctl("health")
    for name in ("tope", "hake"):
        cluster.ctl(f"service move it {name}", check=True)
        assert cluster.having_resource() == [name]
    cluster.shell("ling", "rm /run/before-monitor")
    cluster.wait_for_ready("it", "ling", "tope")


def check_failing_probe_and_stop(cluster):
    cluster.node("ling").write("/run/before-stop", "exit 1")
    break_probe(cluster)
    cluster.wait("ling cannot tell", lambda: "no reply" in cluster.service("it")["nodes"][1]["problem"])
    assert "cannot move while it may be active on ling" in cluster.ctl("service move it tope")
    assert "name the warnings" in cluster.ctl("service acknowledge it")
    cluster.ctl("service restart it", check=True)
    assert cluster.having_resource() == ["hake"]

    cluster.shell("hake", "systemctl restart totemd-services")
    cluster.wait_for_reason("it", "cannot start while it may be active on ling")
    report = cluster.ctl("files get /totemd-services/nodes/2", check=True)
    time.sleep(11)
    assert cluster.ctl("files get /totemd-services/nodes/2") == report
    assert not cluster.having_resource()
    assert "no reply" in cluster.ctl("why")
    cluster.ctl(re.search("`totemctl (.*?)`", cluster.ctl("service status it"))[1], check=True)
    cluster.wait("it runs again", lambda: cluster.having_resource() == ["hake"])
    cluster.wait_for_ready("it", "tope")


def check_copy(cluster):
    assert "was active on" not in cluster.ctl("health")
    cluster.shell("ling", "touch /run/state; rm /run/before-stop /run/before-monitor")
    cluster.wait_for_ready("it", "ling", "tope")
    assert cluster.having_resource() == ["hake"]
    assert re.search("CRITICAL +services .*was active on .*ling", cluster.ctl("health"))
    cluster.ctl("service start it", check=True)
    cluster.wait("it is cleared", lambda: "was active on" not in cluster.ctl("health"))


def check_mistake(cluster):
    """A service whose agent fails every action on every node can be removed."""
    cluster.ctl("service stop it", check=True)
    for name in NAMES:
        cluster.shell(name, "for a in start stop monitor validate-all; do echo exit 1 >/run/before-$a; done")
    cluster.ctl("service start it --no-wait")
    cluster.wait_for_reason("it", "may be active")
    cluster.ctl("service remove it", check=True)
