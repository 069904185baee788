"""Ten of Debian's resource agents on one cluster. A watchdog must expire only where a test expects it."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES
from totemd_lab.booted.image import WORK_TREE
from totemd_lab.booted.supervisors import domain_xml, install_libvirt
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.failover.debian import IPV4, DebianServers
from totemd_lab.judges.holders import Holders, Programs, two_copies
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd]

SERVERS = NAMES[:2]
ADDRESS = IPV4.format(77)
ROUTE = "198.51.100.0/24"
OPTIONS = "--allow hake,ling --prefer hake --grace 10 --stop-timeout 10 --watchdog 30"
TARGET = "/usr/lib/systemd/system/resource-agents-deps.target"
AUTOMATIC = r"Takeover: +automatic"
PSQL = "runuser -u postgres -- psql -h /tmp -XAtc"
# By agent: its parameters, and a command that succeeds only where the resource is active.
AGENTS = {
    "Filesystem": ("device=/dev/shared directory=/srv/disk fstype=ext4", "mountpoint /srv/disk"),
    "pgsql": ("pgdata=/srv/disk/db pgctl=/usr/local/bin/pg_ctl socketdir=/tmp", f"{PSQL} 'select 1'"),
    "symlink": ("link=/run/data target=/srv/disk", "test -L /run/data"),
    "IPaddr2": (f"ip={ADDRESS} cidr_netmask=24", f"ip address | grep {ADDRESS}/"),
    "Route": (f"destination={ROUTE} device=eth0 source={ADDRESS}", f"ip route | grep {ROUTE}"),
    # A listening socket proves nothing: a standby's agent runs `nginx -t`, which opens one for a moment.
    "nginx": ("configfile=/etc/web.conf", "curl --noproxy '*' --max-time 20 127.0.0.1:8080"),
    "rsyncd": ("conffile=/etc/rsyncd.conf", "rsync 127.0.0.1::"),
    "anything": ("binfile=/usr/bin/sleep cmdline_options=7777", "pgrep -fx '/usr/bin/sleep 7777'"),
    "Dummy": ("state=/run/dummy trace_ra=1", "test -e /run/dummy"),
    "VirtualDomain": ("config=/etc/totemd/shared/vm.xml force_stop=Yes", "pgrep -f 'guest=[v]m,'"),
}
SERVICES = {
    "db": ("Filesystem", "pgsql", "symlink"),
    "web": ("IPaddr2", "Route", "nginx"),
    "jobs": ("rsyncd", "anything", "Dummy"),
    "vm": ("VirtualDomain",),
}
FILES = {
    # Without a log file, nginx keeps stderr open, and its agent waits for that forever.
    "/etc/web.conf": "error_log /run/web.log;\npid /run/web.pid;\nevents {}\nhttp {\nserver {\nlisten 8080;\n}\n}\n",
    "/etc/rsyncd.conf": "pid file = /run/rsyncd.pid\n",
}
CREATE_DATABASE = """\
set -e
mount /dev/shared /srv/disk
install -d -o postgres /srv/disk/db
runuser -u postgres -- /usr/lib/postgresql/*/bin/initdb --no-sync /srv/disk/db
echo "unix_socket_directories = '/tmp'" >>/srv/disk/db/postgresql.conf
umount /srv/disk
"""


class Servers(DebianServers):
    def __init__(self, stack):
        self._stack = stack
        super().__init__(stack, WORK_TREE, ["networkd"] * 3)
        self.holders = Holders(stack, SERVERS, 0.1)
        self.programs = Programs(stack, {"guest": "guest=vm,", "job": r" sleep /usr/bin/sleep 7777"})

    def _form_cluster(self):
        self.add_shared_disk()
        for name in NAMES:
            for path, text in FILES.items():
                self.node(name).write(path, text)
            # `anything` uses login shells, which must not run the real host's profile.
            self.shell(name, "rm -f /etc/profile.d/* /root/.profile /root/.bash_profile")
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._install, SERVERS))
        self.shell("hake", CREATE_DATABASE)
        self.watchdogs = {name: Watchdog(self._stack, self.node(name)) for name in SERVERS}
        self.create_cluster(NAMES, failure_timeout_s=3)

    def _install(self, name):
        host = self.node(name)
        install_libvirt(host)
        # The hosts inherit the agents without their units.
        host.write(TARGET, Path(TARGET).read_text())
        host.install("postgresql", upgrade=False)
        self.shell(name, "rm -rf /etc/postgresql/* && ln -sf /usr/lib/postgresql/*/bin/pg_ctl /usr/local/bin")
        # Filesystem insists on modprobe, but the hosts have no kernel of their own.
        self.shell(name, "mkdir /srv/disk && ln -sf /bin/true /usr/local/sbin/modprobe")

    def ctl(self, command, text_in="", *, check=True):
        return self.shell("tope", f"totemctl {command}", text_in, check=check, timeout_s=120)

    def define(self, name, agent, parameters):
        self.ctl(f"files put /agents/{name}.ocf", "\n".join([f"heartbeat:{agent}", *parameters.split()]))

    def active(self, name):
        script = "\n".join(f"({test}) >/dev/null 2>&1 && echo {agent}" for agent, (_, test) in AGENTS.items())
        return set(self.shell(name, script, check=False).split())

    def wait_for_status(self, service, pattern):
        def matches():
            return re.search(pattern, self.ctl(f"service status {service}", check=False))

        self.wait(f"the status of {service} says {pattern}", matches, 60)

    def wait_for_all(self, owner):
        for service in SERVICES:
            self.wait_for_status(service, f"running on {owner}")
        for name in SERVERS:
            if self.node(name).running():
                assert self.active(name) == (set(AGENTS) if name == owner else set())

    def move_all(self, owner):
        if self.active(owner) == set(AGENTS):
            return
        for service in SERVICES:
            self.wait_for_status(service, AUTOMATIC)
            self.ctl(f"service move {service} {owner} --no-wait")
        self.wait_for_all(owner)


@pytest.fixture(scope="module")
def running(request):
    require(request.node)
    with ExitStack() as stack:
        cluster = Servers(stack)
        cluster.ctl("files mkdir /agents")
        cluster.ctl("files put /vm.xml", domain_xml("vm"))
        for agent, (parameters, _) in AGENTS.items():
            cluster.define(agent, agent, parameters)
        for service, agents in SERVICES.items():
            units = " ".join(f"--unit ha-ocf@{agent}.service" for agent in agents)
            cluster.ctl(f"service add {service} {units} {OPTIONS} --no-wait")
        cluster.wait_for_all("hake")
        yield cluster


@pytest.fixture
def cluster(running):
    yield running
    for parts in ({"/dev/shared"}, {ADDRESS, ROUTE}, *({f"ha-ocf@{agent}.service"} for agent in AGENTS)):
        assert not list(two_copies(running.holders.samples(), parts))
    assert not running.programs.doubled()
    assert not any(watchdog.expired for watchdog in running.watchdogs.values())


def test_a_move(cluster):
    cluster.move_all("hake")
    cluster.move_all("ling")


def test_a_crash(cluster):
    cluster.move_all("ling")
    cluster.shell("ling", f"{PSQL} 'create table kept as select 7'")
    with faults.powered_off(cluster, cluster.node("ling")):
        cluster.wait_for_all("hake")
    cluster.wait_for_runner("ling")
    assert cluster.shell("hake", f"cd / && {PSQL} 'table kept'") == "7\n"
    assert not cluster.active("ling")


def test_a_clean_reboot(cluster):
    cluster.move_all("hake")
    for service in SERVICES:
        cluster.wait_for_status(service, AUTOMATIC)
    # Only the cleanup unit can stop this one: the stop of its own unit fails.
    failing = """'2i [ $1 != stop ] || ! mkdir /run/tried || exit 1'"""
    cluster.shell("hake", f"sed -i.orig {failing} /usr/lib/ocf/resource.d/heartbeat/Dummy")
    cluster.poweroff({"hake": 0})
    journal = cluster.node("hake").last_journal
    cluster.wait_for_all("ling")
    cluster.node("hake").start()
    cluster.shell("hake", "cd /usr/lib/ocf/resource.d/heartbeat && mv Dummy.orig Dummy")
    cluster.wait_for_runner("hake")
    assert not cluster.active("hake")
    assert set(re.findall(r"ha-ocf@(\w+)\.service: Failed", journal)) == {"Dummy"}
    assert "Finished ha-ocf-cleanup@Dummy" in journal
    assert journal.rindex("Stopped ha-ocf@VirtualDomain") < journal.rindex("Stopping libvirtd.service")


@pytest.mark.parametrize(
    ("parameters", "reason", "is_foreseen"),
    [
        ("destination=198.51.100.128/25 device=eth1", "Network device eth1 appears not to be available", True),
        ("destination=198.51.100.128/25 device=eth0 table=mian", "Failed to add network route", False),
    ],
    ids=["invalid", "start-and-stop-fail"],
)
def test_a_typo_costs_no_host(cluster, parameters, reason, is_foreseen):
    cluster.define("typo", "Route", parameters)
    add = f"service add typo --unit ha-ocf@typo.service {OPTIONS}"
    status, output = cluster.node("tope").run("totemctl", *add.split(), "--dry-run")
    assert status == 0
    assert (reason in output) == is_foreseen
    cluster.ctl(f"{add} --no-wait")
    cluster.wait_for_status("typo", reason)
    cluster.ctl("service remove typo")


def test_a_standby_without_the_program_is_not_ready(cluster):
    cluster.move_all("ling")
    cluster.shell("hake", "mv /usr/local/bin/pg_ctl /root && systemctl restart totemd-services")
    cluster.wait_for_status("db", "couldn't find command: /usr/local/bin/pg_ctl")
    assert not re.search(AUTOMATIC, cluster.ctl("service status db", check=False))
    cluster.shell("hake", "mv /root/pg_ctl /usr/local/bin")
    cluster.wait_for_status("db", AUTOMATIC)


def test_maintenance_suspends_the_monitor(cluster):
    cluster.move_all("ling")
    ling = cluster.node("ling")
    cluster.ctl("service maintenance on jobs")
    ling.must("rm", "/run/dummy")
    cluster.wait("the monitor pauses", lambda: "maintenance" in ling.property("ha-ocf@Dummy", "StatusText"))
    assert ling.property("ha-ocf@Dummy", "ActiveState") == "active"
    cluster.ctl("service maintenance off jobs")
    cluster.wait("the resource is restarted", ling.path("/run/dummy").exists)


def test_a_guest_whose_definition_is_away_runs_once(cluster):
    cluster.move_all("ling")
    ling = cluster.node("ling")
    watchdog = cluster.watchdogs["ling"]
    ling.must("systemctl", "stop", "totemd-files")
    # An owner outlasts its store, and the monitor waits for the mount, so the stop needs another cause.
    ling.must("systemctl", "kill", "--kill-whom=main", "ha-ocf@VirtualDomain")

    def has_ended_or_is_blocked():
        return "VirtualDomain" not in cluster.active("ling") or "blocked" in cluster.ctl("service list", check=False)

    cluster.wait("the guest ends or is blocked", has_ended_or_is_blocked, 60)
    assert not cluster.active("hake") & cluster.active("ling")
    # Without a store, a failed stop cannot be recorded, and so causes no reset.
    assert not watchdog.expired
    with faults.powered_off(cluster, ling):
        watchdog.expired = False
        cluster.wait_for_all("hake")
    cluster.wait_for_runner("ling")


def test_a_probe_may_take_longer_than_20_s(cluster):
    cluster.define("slow", "Delay", "mondelay=27 monitor-timeout=60")
    cluster.ctl(f"service add slow --unit ha-ocf@slow.service {OPTIONS} --dry-run")
