"""Services beside what the host does by itself: needrestart, an absent mount of the shared files, and timers."""

import json
import time
from contextlib import ExitStack

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES
from totemd_lab.failover.clusters import WebServers

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(600)]

STAMP = "/var/lib/systemd/timers/stamp-report.timer"
UNITS = {
    "plain.service": "[Service]\nExecStart=sleep infinity\n",
    # No search finds this path.
    "hidden.service": "[Service]\nExecStartPre=sh -c 'cd /etc; cat totemd/shared/web.conf'\nExecStart=sleep infinity\n",
    "report.service": "[Service]\nType=oneshot\nExecStart=sh -c 'echo ran >>/lab/out/reports'\n",
}
RENEW_LIBRARY = 'for file in /usr/lib/*/libc.so.6; do cp -p "$file" "$file.new"; mv "$file.new" "$file"; done'
SKIP_OTHERS = "$nrconf{override_rc}{qr(^(?!nginx|hidden|totemd-files))} = 0;\n"


@pytest.fixture(scope="module")
def cluster():
    """Three nodes, of which tope has no FUSE."""
    with ExitStack() as stack:
        servers = WebServers(stack)
        for name in ("hake", "ling"):
            servers.node(name).add_fuse()
        servers.create_cluster(NAMES, failure_timeout_s=3)
        install(servers, UNITS)
        yield servers


def install(cluster, units):
    for host in cluster.nodes:
        for name, text in units.items():
            host.write(f"/etc/systemd/system/{name}", text)
        host.must("systemctl", "daemon-reload")


def status(cluster, service):
    (state,) = json.loads(cluster.shell("tope", f"totemctl service status {service} --json", check=False))["services"]
    return state


def wait_running(cluster, service, node):
    def runs():
        state = status(cluster, service)
        return state["state"] == "running" and state["node"] == node

    cluster.wait(f"{service} runs on {node}", runs, 20)


def failures(cluster, service):
    return sum(node["failures"] for node in status(cluster, service)["nodes"])


def wait_for_page(cluster, node):
    cluster.wait("nginx answers", lambda: "hello" in cluster.shell(node, "curl -s 127.0.0.1", check=False), 20)
    wait_running(cluster, "web", node)
    assert failures(cluster, "web") == 0


def test_starts_wait_for_the_shared_mount(cluster):
    hake = cluster.node("hake")
    site = "server { listen 80; return 200 hello; }"
    cluster.shell("hake", f"totemctl files wait && echo '{site}' >/etc/totemd/shared/web.conf")
    cluster.shell("hake", "ln -sf /etc/totemd/shared/web.conf /etc/nginx/sites-enabled/default")
    # With a pattern, nginx starts without the mount, but serves nothing.
    cluster.shell("ling", "cd /etc/nginx/sites-enabled; rm -f *; echo 'include /etc/totemd/shared/*.conf;' >site")
    for service, unit in (("web", "nginx"), ("hidden", "hidden")):
        cluster.shell("hake", f"totemctl service add {service} --unit {unit}.service --allow hake,ling --prefer hake")
    cluster.shell("hake", "totemctl service add plain --unit plain.service --prefer tope")
    wait_running(cluster, "plain", "tope")

    hake.install("needrestart")
    hake.write("/etc/needrestart/conf.d/lab.conf", SKIP_OTHERS)
    pids = {unit: hake.property(unit, "MainPID") for unit in ("nginx", "totemd-files-mount")}
    output = cluster.shell("hake", f"{RENEW_LIBRARY}; needrestart -l -r a")
    wait_for_page(cluster, "hake")
    assert all(hake.property(unit, "MainPID") != pid for unit, pid in pids.items()), output
    wait_running(cluster, "hidden", "hake")
    assert failures(cluster, "hidden") == 0

    cluster.shell("hake", "systemctl stop totemd-files-mount; systemctl restart nginx hidden", check=False)
    wait_for_page(cluster, "ling")
    wait_running(cluster, "hidden", "ling")
    assert "sites-enabled/default refers to it" in status(cluster, "web")["nodes"][0]["problem"]
    cluster.shell("hake", "totemctl service move plain hake")
    cluster.shell("hake", "systemctl restart totemd-files-mount")
    cluster.wait("hake is ready", lambda: not status(cluster, "web")["nodes"][0]["problem"], 5)
    cluster.wait("the failures are forgotten", lambda: failures(cluster, "hidden") == 0, 5)

    # A short absence moves nothing, and an nginx that has started without its site starts again.
    cluster.shell("ling", "systemctl stop totemd-files-mount; systemctl restart nginx", check=False)
    cluster.wait("the status names the mount", lambda: "is not mounted" in status(cluster, "web")["reason"], 5)
    cluster.shell("ling", "systemctl start totemd-files-mount")
    wait_for_page(cluster, "ling")

    # A mount that hangs in its start holds up no service for long.
    hang = "[Service]\nExecStartPre=sleep infinity\nTimeoutStartSec=infinity\n"
    hake.write("/run/systemd/system/totemd-files-mount.service.d/hang.conf", hang)
    cluster.shell("hake", "systemctl daemon-reload; systemctl restart --no-block totemd-files-mount")
    cluster.shell("hake", "systemctl restart plain", timeout_s=10)
    wait_running(cluster, "plain", "hake")
    cluster.shell("hake", "rm -r /run/systemd/system/totemd-files-mount.service.d; systemctl daemon-reload")
    cluster.shell("hake", "systemctl restart totemd-files-mount")


def reports(cluster):
    """Return how often the job has run on each node."""
    files = [host.out / "reports" for host in cluster.nodes]
    return [len(file.read_text().split()) if file.exists() else 0 for file in files]


def schedule(cluster, *moments):
    lines = [time.strftime("OnCalendar=%F %T UTC\n", time.gmtime(moment)) for moment in moments]
    install(cluster, {"report.timer": f"[Timer]\nPersistent=true\nAccuracySec=1ms\n{''.join(lines)}"})


def test_a_persistent_timer_runs_each_job_once(cluster):
    def expect(owner, counts):
        wait_running(cluster, "report", owner)
        cluster.wait("the job runs", lambda: sum(reports(cluster)) >= sum(counts), 10)
        # A repeated job would follow the timer's start at once.
        time.sleep(1)
        assert reports(cluster) == counts

    # A reload does not rearm a timer whose last moment has passed.
    moments = [time.time() - 3600, time.time() + 3600]
    schedule(cluster, *moments)
    for name in ("hake", "ling"):
        cluster.shell(name, f"mkdir -p /var/lib/systemd/timers; touch -d yesterday {STAMP}")
    cluster.shell("hake", "totemctl service add report --unit report.timer --prefer hake,ling")
    expect("hake", [1, 0, 0])
    cluster.shell("hake", "totemctl service move report ling")
    expect("ling", [1, 0, 0])

    # A job is due while the service is stopped, and the next owner has never had a stamp.
    cluster.shell("hake", "totemctl service stop report")
    moments.append(time.time())
    schedule(cluster, *moments)
    cluster.shell("hake", "totemctl service set report --prefer tope,hake,ling && totemctl service start report")
    expect("tope", [1, 0, 1])

    # A job is due while the owner's runner is dead.
    moments.append(time.time() + 6)
    schedule(cluster, *moments)
    cluster.node("tope").write("/run/systemd/system/totemd-services.service.d/slow.conf", "[Service]\nRestartSec=8\n")
    cluster.shell("tope", "systemctl daemon-reload; systemctl kill --kill-who=main -s KILL totemd-services")
    cluster.wait("the job is made up", lambda: sum(reports(cluster)) == 3, 20)
    cluster.node("tope").wait_active("totemd-services")
    counts = reports(cluster)
    cluster.shell("hake", "totemctl service set report --prefer hake,ling && totemctl service move report hake")
    expect("hake", counts)

    moments.append(time.time() + 5)
    schedule(cluster, *moments)
    counts[0] += 1
    expect("hake", counts)
    faults.power_off(cluster, cluster.node("hake"))
    expect("ling", counts)
