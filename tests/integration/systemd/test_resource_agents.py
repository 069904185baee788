"""The section on resource agents of docs/storage.md, typed on booted hosts with Debian's agents; then faults."""

from contextlib import ExitStack

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT, BootedCluster
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.console import steps
from totemd_lab.judges.holders import Holders, copies, two_copies
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd]

SERVERS = NAMES[:2]
PARTS = {"192.0.2.11", "/srv/disk"}
SETUP = """\
[Unit]
Before=totemd.service
[Service]
Type=oneshot
ExecStart=ip address add 192.0.2.%i/24 dev eth0
ExecStart=systemd-tmpfiles --create resource-agents.conf
[Install]
WantedBy=multi-user.target
"""
# Dummy, after the commands in /run/before-ACTION.
FAULTY = """\
#!/bin/sh
echo $1 >>/run/actions
[ ! -e /run/before-$1 ] || . /run/before-$1
exec $OCF_ROOT/resource.d/heartbeat/Dummy $1
"""


class Servers(BootedCluster):
    def __init__(self, stack):
        super().__init__(NAMES, {"setup@.service": SETUP})
        stack.enter_context(self)
        self.add_shared_disk()
        for name in SERVERS:
            self.node(name).add_fuse()
            # Filesystem insists on this program, but the hosts have no kernel of their own.
            self.shell(name, "ln -sf /bin/true /usr/local/sbin/modprobe")
        self.watchdogs = {name: Watchdog(stack, self.node(name)) for name in SERVERS}
        self.create_cluster(SERVERS, failure_timeout_s=2)
        self.add_witness("tope", via="hake")
        for number, name in enumerate(SERVERS, 1):
            self.shell(name, f"mkdir /srv/disk && systemctl enable --now setup@{number}")
            self.shell(name, "install -D /dev/stdin /usr/lib/ocf/resource.d/lab/Faulty", FAULTY)
        self.holders = Holders(stack, SERVERS, 0.02)

    def ctl(self, command, *, check=True):
        return self.shell("hake", f"totemctl {command}", check=check, timeout_s=120)

    def define(self, name, *lines):
        self.shell("hake", f"totemctl files put /agents/{name}.ocf", "\n".join(lines))

    def wait_for_status(self, service, text):
        self.wait(f"the status says {text}", lambda: text in self.ctl(f"service status {service}", check=False), 90)

    def wait_for_parts(self, name):
        expected = {name: sorted(PARTS)}
        self.wait(f"{name} has all parts", lambda: copies(self.holders.samples()[-1], PARTS) == expected, 120)

    def having(self, path="/run/state"):
        return [name for name in SERVERS if self.node(name).path(path).exists()]

    def rejoin(self, name):
        self.wait_for_runner(name, SERVERS)
        for server in SERVERS:
            self.wait_for_witness(server)


@pytest.fixture(scope="module")
def typed(request):
    require(request.node)
    with ExitStack() as stack:
        cluster = Servers(stack)
        # The hosts inherit the package.
        cluster.type(one for one in steps(ROOT / "docs/storage.md", "Resource agents") if "apt-get" not in one.command)
        assert "192.0.2.11/24" in cluster.shell("ling", "ip address")
        assert "arning" not in cluster.ctl("service status vip")
        cluster.ctl("service remove vip")
        yield cluster


@pytest.fixture
def cluster(typed):
    yield typed
    for name in SERVERS:
        typed.shell(name, "rm -f /run/before-* /run/actions")
    typed.ctl("service remove it", check=False)
    assert not typed.having()
    assert not list(two_copies(typed.holders.samples(), PARTS))
    assert not any(watchdog.expired for watchdog in typed.watchdogs.values())


def add_faulty(cluster, options="--watchdog 30"):
    cluster.define("it", "lab:Faulty", "state=/run/state", "monitor-interval=1", "monitor-timeout=4", "stop-timeout=4")
    cluster.ctl(f"service add it --unit ha-ocf@it.service --prefer hake {options}")


def test_refusals(cluster):
    for lines, options, complaint in [
        (["heartbeat:IPaddr2", "ip=192.0.2.12", "cidr_mask=24"], "--watchdog 30", "did you mean cidr_netmask?"),
        (["heartbeat:Stateful"], "--watchdog 30", "needs a promoted role"),
    ]:
        cluster.define("it", *lines)
        assert complaint in cluster.ctl(f"service add it --unit ha-ocf@it.service {options}", check=False)
        assert not cluster.ctl("files ls /totemd-services/definitions").strip()


def test_an_active_resource_is_adopted_and_stopped_with_its_own_parameters(cluster):
    cluster.define("it", "heartbeat:Dummy", "state=/run/state")
    cluster.shell("ling", "echo adopted >/run/state")
    assert "running on ling" in cluster.ctl("service add it --unit ha-ocf@it.service --prefer hake --watchdog 30")
    assert cluster.shell("ling", "cat /run/state") == "adopted\n"
    cluster.shell("hake", "touch /run/state && systemctl restart totemd-services")
    cluster.wait("the standby has stopped its copy", lambda: cluster.having() == ["ling"])
    cluster.wait_for_status("it", "ready")
    cluster.define("it", "heartbeat:Dummy", "state=/run/other")
    cluster.ctl("service move it hake")
    assert (cluster.having(), cluster.having("/run/other")) == ([], ["hake"])


@pytest.mark.parametrize("end", ["exit 1", "kill -9 $PPID; sleep 100"], ids=["failed", "killed"])
def test_half_a_start_is_undone(cluster, end):
    cluster.node("hake").write("/run/before-start", f"touch /run/state; {end}")
    add_faulty(cluster, "--watchdog 30 --no-wait")
    cluster.wait_for_status("it", "running on ling")
    assert cluster.having() == ["ling"]


def test_a_hung_monitor_restarts_the_resource(cluster):
    add_faulty(cluster)
    cluster.node("hake").write("/run/before-monitor", "rm /run/before-monitor; sleep 100")
    cluster.wait("it restarts", lambda: cluster.shell("hake", "grep ^st /run/actions") == "start\nstop\nstart\n")


@pytest.mark.parametrize("fault", ["exit 1", "sleep 100"], ids=["failed", "hung"])
def test_a_stop_that_fails_blocks(cluster, fault):
    add_faulty(cluster, "--force --no-wait")
    cluster.wait_for_status("it", "running on hake")
    assert "Takeover: automatic" not in " ".join(cluster.ctl("service status it").split())
    cluster.node("hake").write("/run/before-stop", fault)
    cluster.ctl("service move it ling --no-wait")
    cluster.wait_for_status("it", "blocked")
    cluster.shell("hake", "systemctl reset-failed && systemctl restart totemd-services && : >/run/actions")
    cluster.wait("the stop is repeated", lambda: cluster.shell("hake", "cat /run/actions").count("stop") > 1, 60)
    cluster.wait_for_status("it", "run: rm /run/ha-ocf/it")
    assert cluster.having() == ["hake"]
    cluster.shell("hake", "rm /run/state /run/ha-ocf/it" if fault == "exit 1" else "rm /run/before-stop")
    cluster.wait_for_status("it", "running on ling")
    assert cluster.having() == ["ling"]


def test_a_mistake_that_fails_every_action_costs_no_host(cluster):
    add_faulty(cluster, "--grace 5 --watchdog 12")
    cluster.rejoin("hake")
    cluster.ctl("service move it hake")
    cluster.define("it", "lab:Faulty", "state=/run/typo")
    fault = "echo 'echo ocf-exit-reason:a typo; exit 1' | tee /run/before-stop >/run/before-monitor; exit 1"
    cluster.node("hake").write("/run/before-start", fault)
    cluster.ctl("service restart it --no-wait")
    cluster.wait_for_status("it", "blocked")
    cluster.shell("hake", ": >/run/actions")
    # These attempts are 10 s apart, and so outlast the watchdog.
    cluster.wait("the stop is repeated", lambda: cluster.shell("hake", "cat /run/actions").count("stop") > 2, 90)
    assert not cluster.watchdogs["hake"].expired
    assert not cluster.having("/run/typo")
    status = " ".join(cluster.ctl("service status it", check=False).split())
    assert "a typo" in status
    assert "no host is fenced" in status
    cluster.ctl("service stop it --no-wait")
    cluster.shell("hake", "rm /run/ha-ocf/it")
    cluster.wait("it is released", lambda: "did not stop on" not in cluster.ctl("service status it", check=False), 60)
    cluster.ctl("service remove it")
    assert not cluster.ctl("files ls /totemd-services/definitions").strip()


def test_a_file_system_and_an_address_fail_over(cluster):
    cluster.define("disk", "heartbeat:Filesystem", "device=/dev/shared", "directory=/srv/disk", "fstype=ext4")
    units = "--unit ha-ocf@disk.service --unit ha-ocf@vip.service"
    cluster.ctl(f"service add it {units} --prefer hake --grace 5 --watchdog 12")
    started = cluster.node("hake").property("ha-ocf@disk", "InvocationID")
    cluster.shell("hake", "ip address del 192.0.2.11/24 dev eth0")
    cluster.wait("the address is back", lambda: "192.0.2.11/" in cluster.shell("hake", "ip address"))
    assert cluster.node("hake").property("ha-ocf@disk", "InvocationID") == started
    cluster.rejoin("ling")
    for fault in (faults.cut_off, faults.powered_off):
        cluster.ctl("service move it ling")
        cluster.shell("ling", f"echo {fault.__name__} >>/srv/disk/log && sync -f /srv/disk")
        with fault(cluster, cluster.node("ling")):
            cluster.wait_for_parts("hake")
        cluster.rejoin("ling")
    assert cluster.shell("hake", "cat /srv/disk/log") == "cut_off\npowered_off\n"


def test_the_stop_follows_the_kill_at_a_deadline(cluster):
    cluster.define("user", "lab:Faulty", "state=/run/user-state")
    add_faulty(cluster, "--unit ha-ocf@user.service --grace 5 --stop-timeout 1 --watchdog 30")
    cluster.rejoin("hake")
    slow = "[ $OCF_RESOURCE_INSTANCE = it ] || sleep 3; echo $OCF_RESOURCE_INSTANCE $SERVICE_RESULT >>/run/result"
    cluster.node("hake").write("/run/before-stop", slow)
    with faults.cut_off(cluster, cluster.node("hake")):
        cluster.wait("the resource has stopped", lambda: not cluster.having())
    assert cluster.shell("hake", "cat /run/result") == "user signal\nit signal\n"
    cluster.rejoin("hake")


def test_the_watchdog_ends_an_owner_whose_stop_fails(cluster):
    add_faulty(cluster, "--grace 5 --watchdog 12")
    cluster.rejoin("hake")
    cluster.node("hake").write("/run/before-stop", "exit 1")
    cluster.ctl("service move it ling --no-wait")
    cluster.wait("the watchdog expires", lambda: cluster.watchdogs["hake"].expired)
    assert cluster.having() == ["hake"]
    with faults.powered_off(cluster, cluster.node("hake")):
        cluster.watchdogs["hake"].expired = False
        cluster.wait("ling takes over", cluster.node("ling").path("/run/state").exists, 90)
    cluster.rejoin("hake")
