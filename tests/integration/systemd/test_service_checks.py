"""How soon a failed check moves a service with default settings, on booted hosts. `pytest -s` prints the times."""

import time
from contextlib import ExitStack, contextmanager

import pytest

from totemd_lab.booted import NAMES, NETWORK
from totemd_lab.failover.clusters import Totemd
from totemd_lab.requirements import require
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long, pytest.mark.alone]

IP = NETWORK.format(100)
COMMAND = "'if [ -e /run/hangs ]; then sleep 60; fi; ! cat /run/fails'"
SITE = """\
server {
    listen 80;
    location / {
        if (-f /run/fails) { return 500; }
        if (-f /run/hangs) { set $limit_rate 1; }
        return 200;
    }
}
"""
# With /run/wal, it reads that file for 20 s before it is ready.
DATABASE = """\
[Service]
RuntimeDirectory=db
ExecStart=sh -c 'echo >>/run/starts; for n in $$(seq 20); do cksum /run/wal && sleep 1; done; \\
    touch /run/db/ready; exec sleep infinity'
"""


@pytest.fixture(scope="module")
def cluster(request):
    require(request.node)
    with ExitStack() as stack:
        hosts = Totemd(stack)
        hosts.create_cluster(NAMES, failure_timeout_s=5)
        for node in NAMES:
            hosts.shell(node, "rm -f /etc/nginx/sites-enabled/*; cat >/etc/nginx/sites-enabled/site", SITE)
            hosts.shell(node, "cat >/etc/systemd/system/db.service; systemctl daemon-reload", DATABASE)
        yield hosts


@contextmanager
def service(cluster, options):
    print(cluster.shell("hake", f"totemctl service add web --address {IP}/24 --prefer hake,ling {options}"))
    try:
        assert has_address(cluster, "hake")
        yield
    finally:
        cluster.shell("hake", "totemctl service remove web; rm -f /run/fails /run/hangs")


def has_address(cluster, node):
    return f"{IP}/" in cluster.shell(node, "ip -o address")


def status(cluster):
    return cluster.shell("tope", "totemctl service status web || true")


@pytest.mark.parametrize("fault", ["fails", "hangs"])
@pytest.mark.parametrize(
    ("options", "limit_s"),
    [
        pytest.param(f"--check-command {COMMAND}", 10, id="address"),
        pytest.param(f"--follow {COMMAND}", 10, id="following-address"),
        pytest.param("--unit nginx --check http://127.0.0.1/", 30, id="nginx"),
        pytest.param(f"--unit nginx --follow {COMMAND}", 30, id="following-nginx"),
    ],
)
def test_a_service_leaves_a_node_whose_check_fails(cluster, request, options, limit_s, fault):
    with service(cluster, options):
        began = time.monotonic()
        cluster.shell("hake", f"echo no backend >/run/{fault}")
        assert wait_until(lambda: has_address(cluster, "ling"), limit_s, 0.2), status(cluster)
        if "nginx" in options:
            cluster.node("ling").wait_active("nginx.service")
        took_s = time.monotonic() - began
        print(f"{request.node.callspec.id}: moved after {took_s:.1f} s")
        assert took_s < limit_s
        assert not has_address(cluster, "hake")
        assert cluster.node("hake").property("nginx.service", "ActiveState") != "active"
        if COMMAND in options and fault == "fails":
            assert wait_until(lambda: "check command: no backend" in status(cluster), 5, 0.5), status(cluster)
            assert "no backend" not in cluster.shell("hake", "totemctl files get /totemd-services/nodes/1")


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param("truncate -s 8M /run/wal; rm /run/db/ready", id="reads-after-failed-check"),
        pytest.param("touch /run/wal; systemctl kill -s KILL db", id="idles-after-crash"),
    ],
)
def test_a_recovery_may_take_longer_than_any_start_before(cluster, fault):
    cluster.shell("hake", "rm -f /run/wal /run/starts")
    with service(cluster, "--unit db --check-command 'ls /run/db/ready'"):
        cluster.shell("hake", fault)
        assert wait_until(lambda: "its check: the check command failed" in status(cluster), 10, 2), status(cluster)
        assert "check command: ls: cannot access" in cluster.shell("tope", "totemctl why")
        assert wait_until(lambda: "web is running" in status(cluster), 30, 2), status(cluster)
        assert has_address(cluster, "hake")
        assert cluster.shell("hake", "wc -l </run/starts").strip() == "2"


def test_an_owner_behind_a_closed_firewall_is_critical(cluster):
    rules = "table inet closed { chain input { type filter hook input priority 0; tcp dport 80 drop; }; }\n"

    def health():
        return cluster.shell("tope", "totemctl health || true")

    with service(cluster, "--unit nginx"):
        cluster.shell("hake", "nft -f -", rules)
        try:
            assert wait_until(lambda: "no standby reaches it" in health(), 40, 4), health()
            assert "CRITICAL" in health()
        finally:
            cluster.shell("hake", "nft delete table inet closed")
