"""The service runner on booted hosts: what it makes systemd and the kernel do, also when it dies."""

import re
import time

import pytest

from totemd_lab.booted import NETWORK, BootedCluster
from totemd_lab.requirements import require
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.gate, pytest.mark.long]

RUNNER = "totemd-services.service"
IPV4, IPV6 = NETWORK.format(100), "fd00:7::100"
DROP_INS = "ls /etc/systemd/system/*.d/zz-totemd-service.conf"
UNITS = {
    "srv-data.mount": "[Mount]\nWhat=tmpfs\nType=tmpfs\n",
    "app.service": """\
[Service]
ExecStartPre=mountpoint /srv/data
ExecStart=sh -c 'echo $$TOTEMD_FENCING_TOKEN >>/lab/out/tokens; sleep 1000 & exec sleep 1000'
KillMode=process
Restart=always
[Install]
WantedBy=multi-user.target
""",
    "guest.service": """\
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'sleep 1000 &'
ExecStop=sh -ec 'while [ -e /run/slow ]; do sleep 0.1; done; test ! -e /run/stuck'
""",
    "off.service": "[Unit]\nDefaultDependencies=no\nRequires=shutdown.target\nAfter=shutdown.target\n"
    "Conflicts=srv-data.mount\n[Service]\nType=oneshot\nExecStart=touch /lab/out/off\n",
    # On a real host, local-fs.target implies this order.
    "srv-data.mount.d/lab.conf": "[Unit]\nBefore=sysinit.target\n",
}


def sh(host, command):
    return host.must("sh", "-ec", command, timeout_s=90)


def eventually(host, condition):
    assert wait_until(condition, 30, 0.1), host.journal()


def parts(host):
    """Return which parts of the service are present: the two addresses, the mount and the processes."""
    text = sh(host, "ip -o address; cat /proc/mounts; pgrep -ax sleep || true")
    return [part in text for part in (f"{IPV4}/", f"{IPV6}/", "/srv/data", "sleep 1000")]


def tokens(host):
    return [int(word) for word in (host.out / "tokens").read_text().split()]


def add(host, options=""):
    units = "--unit srv-data.mount --unit app.service --unit guest.service"
    units += " --acknowledge unfenced:guest.service/stop-command"
    addresses = f"--address {IPV4}/24 --address {IPV6}/64"
    return sh(host, f"totemctl service add web --replace {units} {addresses} --prefer 1 {options or '--grace 60'}")


@pytest.fixture(scope="module")
def cluster(request):
    require(request.node)
    with BootedCluster() as room:
        # The third host only votes: it lacks the units and an IPv6 subnet.
        enabled = ["totemd.service", "totemd-files.service"]
        hosts = [room.boot(number, 3, UNITS if number < 3 else {}, enabled) for number in (1, 2, 3)]
        for number, host in enumerate(hosts[:2], 1):
            sh(host, f"ip address add fd00:7::{number}/64 dev eth0 nodad; totemctl files wait --no-mount --timeout 80")
            assert host.property(RUNNER, "ActiveState") == "inactive"
        assert "Failover: starts" in add(hosts[0])
        yield hosts


@pytest.fixture
def hosts(cluster):
    """Two hosts, of which the first runs the service."""
    first, second, _ = cluster
    eventually(first, lambda: second.run("totemctl", "service", "move", "web", "1", timeout_s=90)[0] == 0)
    eventually(first, lambda: all(parts(first)))
    return first, second


def test_only_the_owner_runs_the_units_and_a_move_is_announced(hosts, cluster):
    first, second = hosts
    sh(second, "systemctl start app.service srv-data.mount")
    assert not any(parts(second))
    eventually(first, lambda: "is not installed" in first.run("totemctl", "service", "status", "web")[1])
    assert "src fd00:7::1 " in sh(first, "ip route get fd00:7::101")
    assert "forever" not in sh(first, f"ip -o address show to {IPV4}; ip -o address show to {IPV6}")
    neighbour = cluster[2]
    for ip in (IPV4, IPV6):
        sh(neighbour, f"ip neighbour replace {ip} dev eth0 lladdr 02:00:00:00:00:01 nud stale")
    sh(first, "totemctl service move web 2")
    assert not any(parts(first))
    eventually(second, lambda: all(parts(second)))
    assert tokens(second)[-1] > tokens(first)[-1]
    mac = sh(second, "cat /sys/class/net/eth0/address").strip()
    eventually(second, lambda: all(mac in sh(neighbour, f"ip neighbour show {ip}") for ip in (IPV4, IPV6)))


def test_restarts_stop_nothing_and_neither_does_a_dead_runner_during_maintenance(hosts):
    first, _ = hosts
    sh(first, "systemctl restart app.service")
    pid = first.property("app.service", "MainPID")
    sh(first, "systemctl restart totemd totemd-files; totemctl files wait --no-mount --timeout 80")
    sh(first, "totemctl service maintenance on")
    eventually(first, lambda: "forever" in sh(first, f"ip -o address show to {IPV4}"))
    sh(first, f"systemctl kill --signal=KILL {RUNNER}; systemctl restart {RUNNER}; totemctl service maintenance off")
    eventually(first, lambda: "forever" not in sh(first, f"ip -o address show to {IPV4}"))
    assert all(parts(first))
    assert first.property("app.service", "MainPID") == pid, first.journal()


def test_a_failed_unit_is_restarted_once_and_a_failed_stop_blocks_the_move(hosts):
    first, second = hosts
    starts = len(tokens(first))
    sh(first, "systemctl kill --signal=KILL app.service")
    eventually(first, lambda: len(tokens(first)) == starts + 1)
    first.wait_active("guest.service")
    sh(first, "touch /run/stuck; systemctl kill --signal=KILL app.service")
    eventually(first, lambda: "web blocked" in first.property(RUNNER, "StatusText"))
    # A new runner remembers the unit, although the definition no longer lists it.
    definition = "/totemd-services/definitions/web"
    edit = f"totemctl files get {definition} | tee /run/web | sed s/guest/other/ | totemctl files put {definition} -"
    sh(first, f"{edit}; systemctl kill --signal=KILL {RUNNER}; systemctl restart {RUNNER}")
    eventually(first, lambda: "web blocked" in first.property(RUNNER, "StatusText"))
    assert not any(parts(second))
    sh(first, f"totemctl files put {definition} /run/web")
    sh(first, "rm /run/stuck; systemctl reset-failed guest.service")
    eventually(first, lambda: all(parts(first)) or all(parts(second)))


def test_systemd_ends_the_service_of_a_hanging_runner(hosts):
    first, _ = hosts
    add(first, "--grace 2 --stop-timeout 1")
    eventually(first, lambda: all(parts(first)) and re.match(r"[0-3][.s]", first.property(RUNNER, "WatchdogUSec")))
    first.wait_active("guest.service")
    sh(first, "touch /run/slow; systemctl stop --no-block guest.service")
    # Without this file no new runner starts, so systemd alone must end the service.
    sh(first, f"rm /usr/local/sbin/totemd-services; systemctl kill --signal=STOP {RUNNER}")
    stopped_at = time.monotonic()
    # The slow stop command must survive while its unit's other process is killed. The mount may wait for it.
    eventually(first, lambda: parts(first) in ([False, False, True, False], [False] * 4))
    assert time.monotonic() - stopped_at < 25, "the deadline applies, not the unit's WatchdogSec=30s"
    sh(first, "rm /run/slow")
    eventually(first, lambda: not any(parts(first)))
    assert first.property("guest.service", "Result") == "success"
    sh(first, "ln -s /lab/bin/totemd-services /usr/local/sbin/")
    add(first)


@pytest.mark.parametrize("command", ["systemctl stop totemd", "totemctl node shutdown"])
def test_stopping_the_daemon_moves_the_service_first(hosts, command):
    first, second = hosts
    sh(first, command)
    assert not any(parts(first))
    eventually(first, lambda: all(parts(second)))
    assert "shutting down" in sh(second, "totemctl files get --stale /totemd-services/owners/web")
    sh(first, "systemctl restart totemd")


def test_a_host_shutdown_moves_the_service_and_a_removal_leaves_nothing_behind(hosts):
    first, second = hosts
    sh(first, "systemctl enable app.service; systemctl start --no-block --job-mode=replace-irreversibly off.service")
    eventually(first, lambda: (first.out / "off").exists() and all(parts(second)))
    assert "shutting down" in sh(second, "totemctl files get --stale /totemd-services/owners/web")
    first.kill()
    sh(second, "totemctl service remove web")
    first.start()
    for host in hosts:
        eventually(host, lambda host=host: host.run("sh", "-c", DROP_INS)[0] != 0)
        eventually(host, lambda host=host: host.property(RUNNER, "ActiveState") == "inactive")
        assert not any(parts(host))
    assert first.property("app.service", "Result") == "success", "the enabled unit was skipped at boot"
