"""docs/keepalived-and-pacemaker.md, on two booted servers and a witness.

The servers begin under Debian's pacemaker, switch over, run each example, and go back.
"""

import json
import re
import shlex
import time
import tomllib
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from test_power_fencing import BOARD, UNITS

from totemd_lab import faults
from totemd_lab.booted import NAMES, ROOT, Image
from totemd_lab.booted.outlet import Outlet
from totemd_lab.booted.shared_disk import DEVICE
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.console import blocks, steps
from totemd_lab.failover.debian import DebianServers
from totemd_lab.judges.holders import Holders, copies, two_copies
from totemd_lab.places import Bridge, Namespace, run
from totemd_lab.requirements import refuse
from totemd_lab.stack.pacemaker import INSTALLED
from totemd_lab.stack.sbd import NO_REBOOT

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.corosync, pytest.mark.timeout(1800)]

PAGE = ROOT / "docs/keepalived-and-pacemaker.md"
SERVERS = NAMES[:2]
ADDRESS = "192.0.2.10"
SECOND_ADDRESS = "192.0.2.11"
INSIDE_ADDRESS = "10.0.0.10"
GATEWAY = "192.0.2.254"
GROUP = "A group with an address and a file system"
GROUP_PARTS = (ADDRESS, DEVICE, "nginx.service")
PRIORITIES = "An address with priorities"

DEBIAN_UNITS = ("nginx.service", "corosync.service", "pacemaker.service")
OWN_UNITS = {
    "db.service": "[Service]\nExecStart=sleep infinity\n",
    "app.service": "[Service]\nExecStart=sleep infinity\n",
    "board.service": UNITS["board.service"],
    # A pacemaker that panics must not reboot the real machine.
    "pacemaker.service.d/lab.conf": "[Service]\nProtectKernelTunables=yes\nExecStart=\n"
    f"ExecStart=:{shlex.join(NO_REBOOT)} pacemakerd\n",
}
COROSYNC_CONF = """\
totem {
    version: 2
    cluster_name: old
}
quorum {
    provider: corosync_votequorum
    two_node: 1
}
nodelist {
    node {
        nodeid: 1
        name: hake
        ring0_addr: 192.0.2.1
    }
    node {
        nodeid: 2
        name: ling
        ring0_addr: 192.0.2.2
    }
}
"""
# Its status shows that the units ignore a failure.
NOTIFY = "#!/bin/sh\necho $1 >>/run/notified\nexit 1\n"
VERIFY_CIB = """\
set -e
export CIB_file=/run/example.xml
cibadmin --empty | sed 's/<cib /&have-quorum="1" /' >$CIB_file
crm configure load update -
crm_attribute --name startup-fencing --update false
crm_verify -VV --xml-file $CIB_file
"""


def examples(language):
    """Return the page's code blocks in one language, by their heading."""
    by_heading = {}
    for section in PAGE.read_text().split("\n### "):
        heading = section.partition("\n")[0]
        for block in re.findall(rf"^```{language}\n(.*?)^```$", section, re.M | re.S):
            assert heading not in by_heading
            by_heading[heading] = block
    return by_heading


def daily_commands(program):
    """Return one column of the table of commands."""
    commands = re.findall(rf"\| `({program} [^`]*)`", PAGE.read_text())
    assert commands
    return commands


class Site(DebianServers):
    """The page's hosts without a cluster, with a second network, a disk and a gateway that is also the client."""

    def __init__(self, stack):
        super().__init__(stack, Image(prepare=f"ln -s {DEVICE} /dev/vdc\n"), ["networkd"] * len(NAMES))
        self.untried = examples("toml")
        self.holders = Holders(stack, SERVERS)
        self.client = stack.enter_context(closing(Namespace(mounts=())))
        self.bridge.attach(self.client, f"{GATEWAY}/24")
        self.inside = stack.enter_context(closing(Bridge(interface="eth1")))
        self.add_shared_disk()
        self.watchdogs = [Watchdog(stack, self.node(name)) for name in SERVERS]
        self.install_units({name: Path("/lib/systemd/system", name).read_text() for name in DEBIAN_UNITS} | OWN_UNITS)
        for host in self.nodes:
            host.write("/etc/systemd/network/eth0.network.d/a.conf", f"[Network]\nAddress=192.0.2.{host.nodeid}/24\n")
            host.must("systemctl", "restart", "systemd-networkd")
        for host in map(self.node, SERVERS):
            self.inside.attach(host, f"10.0.0.{host.nodeid}/24")
            host.install("keepalived")
            host.write("/etc/jobs.cron", "")
            # The agent Filesystem insists on this program.
            host.must("ln", "-sf", "/bin/true", "/usr/sbin/modprobe")
            self.shell(host.name, "install /dev/stdin /usr/local/bin/notify", NOTIFY)
        # Their commands work without the slow configuration of the packages.
        for directory in map(self.node("hake").provide, ("fencing", "pcs")):
            self.shell("hake", f"dpkg --unpack --no-triggers {directory}/*.deb")

    def _form_cluster(self):
        """The page does that."""

    def ctl(self, words):
        return self.shell("hake", f"totemctl {words}")

    def service(self, name):
        return json.loads(self.shell("hake", f"totemctl service status {name} --json", check=False))["services"][0]

    def write_example(self, heading):
        """Write a section's services.toml, and return the names of its services."""
        text = self.untried.pop(heading)
        self.shell("hake", "cat >services.toml", text)
        return list(tomllib.loads(text)["service"])

    def apply(self, heading):
        names = self.write_example(heading)
        print(time.strftime("%X"), heading, self.ctl("service apply services.toml"), sep="\n")
        return names

    @contextmanager
    def example(self, heading):
        names = self.apply(heading)
        yield
        for name in reversed(names):
            self.ctl(f"service remove {name}")

    def holding(self, *parts):
        return copies(self.holders.samples()[-1], set(parts))

    def expect(self, name, *parts):
        """Wait until only this host has the parts, and the client gets an answer from those that are its addresses."""
        self.wait(f"only {name} has {parts}", lambda: self.holding(*parts) == {name: sorted(parts)}, 90)
        for address in {ADDRESS, SECOND_ADDRESS}.intersection(parts):
            curl = ["curl", "-fsS", "--noproxy", "*", "--max-time", "1", f"http://{address}/"]
            self.wait(f"{address} answers", lambda curl=curl: run(self.client, curl, check=False).returncode == 0)

    def wait_ready(self, name="web"):
        def is_ready():
            service = self.service(name)
            return service["state"] == "running" and not any(node["problem"] for node in service["nodes"])

        self.wait(f"{name} runs, and could move", is_ready)

    def wait_for_return(self, name):
        self.wait_for_runner(name, SERVERS)
        for server in SERVERS:
            self.wait_for_witness(server)
        self.wait_ready()

    def wait_for_pacemaker(self):
        self.wait("both are online", lambda: "Online: [ hake ling ]" in self.node("hake").run("crm_mon", "-1")[1], 90)

    def expect_calls(self, name, calls):
        self.wait(
            f"{name} has called {calls}",
            lambda: self.node(name).run("xargs", "-a", "/run/notified")[1].strip() == calls,
        )

    def without_nginx(self, name):
        return faults.units_stopped(self.node(name), "nginx.service")

    @contextmanager
    def without_eth1(self, name):
        self.inside.set_port(self.node(name).nodeid, up=False)
        yield
        self.inside.set_port(self.node(name).nodeid, up=True)


def check_foreign_examples(site):
    verify = "cat >/run/example.conf && keepalived --config-test --use-file /run/example.conf"
    for heading, text in examples("keepalived").items():
        assert site.shell("hake", verify, text) == "", heading
    misspelled = examples("keepalived")[PRIORITIES].replace("priority", "priorty")
    assert "priorty" in site.shell("hake", verify, misspelled, check=False)

    nodes = "node 1: hake\nnode 2: ling\n"
    for heading, text in examples("crmsh").items():
        fencing = "" if "stonith-enabled" in text else "property stonith-enabled=false\n"
        output = site.shell("hake", VERIFY_CIB, nodes + fencing + text)
        # "Blind faith" is about startup-fencing, which is off because a file has no running nodes.
        assert [line for line in output.splitlines() if "Blind faith" not in line] == [], f"{heading}: {output}"
    misspelled = examples("crmsh")[GROUP].replace("fstype", "fstyp")
    assert "fstyp" in site.shell("hake", VERIFY_CIB, nodes + misspelled, check=False)


def start_pacemaker(site):
    for name in SERVERS:
        site.node(name).write("/etc/corosync/corosync.conf", COROSYNC_CONF)
        site.shell(name, "mkdir /etc/corosync/uidgid.d && systemctl enable --now corosync pacemaker")
    # The first election takes 20 s.
    check_foreign_examples(site)
    site.wait_for_pacemaker()
    configuration = examples("crmsh")["Two nodes without quorum"] + examples("crmsh")[GROUP]
    site.shell("hake", "crm configure load update - && crm_attribute --name dc-deadtime --update 5s", configuration)
    site.expect("hake", *GROUP_PARTS)
    for command in daily_commands("pcs") + daily_commands("crm"):
        site.shell("hake", f"{command} && crm_resource --wait")
    # crmsh's move has left a constraint.
    site.expect("ling", *GROUP_PARTS)


def try_group(site):
    site.expect("hake", *GROUP_PARTS)
    for command in daily_commands("totemctl"):
        site.shell("hake", command)
    site.wait_ready()
    site.expect("hake", *GROUP_PARTS)

    hake = site.node("hake")
    first_pid = hake.property("nginx", "MainPID")
    hake.must("systemctl", "kill", "--signal=KILL", "nginx")
    site.wait("nginx has restarted", lambda: hake.property("nginx", "MainPID") not in ("0", first_pid))
    site.wait_ready()
    hake.must("systemctl", "kill", "--signal=KILL", "nginx")
    site.expect("ling", *GROUP_PARTS)
    site.ctl("service start web")
    site.wait_ready()
    site.ctl("service remove web")


def try_agent(site):
    with site.example("Other resource agents"):
        for owner in SERVERS:
            site.wait_ready("jobs")
            site.ctl(f"service move jobs {owner}")
            assert [name for name in SERVERS if site.node(name).path("/etc/cron.d/jobs").is_symlink()] == [owner]


def try_constraints(site):
    with site.example("Constraints"):
        site.expect("hake", "db.service")
        site.expect("ling", "app.service")
        assert "allow" in site.shell("hake", "! totemctl service move db ling")
        site.ctl("node drain ling")
        site.expect("hake", "db.service", "app.service")
        site.ctl("service stop db")
        assert site.service("app")["state"] == "running"
        site.ctl("service stop app")
        site.ctl("service start app")
        assert site.service("app")["state"] == "waiting"
        site.ctl("service start db")
        site.expect("hake", "db.service", "app.service")
        site.ctl("node undrain ling")


def try_clones(site):
    with site.example("Clones and ping"):
        site.wait_ready()
        site.ctl("service move web hake")
        with site.without_nginx("hake"):
            site.expect("ling", ADDRESS)
        site.shell("ling", f"ip route add blackhole {GATEWAY}")
        site.expect("hake", ADDRESS)
        site.shell("ling", f"ip route delete blackhole {GATEWAY}")


def switch_from_keepalived_and_back(site):
    switch, go_back = blocks(PAGE, "Switch over from keepalived")
    master = examples("keepalived")[PRIORITIES]
    backup = master.replace("MASTER", "BACKUP").replace("priority 150", "priority 100")
    for name, text in (("hake", master), ("ling", backup)):
        site.shell(name, "cat >/etc/keepalived/keepalived.conf && systemctl restart keepalived", text)
    site.expect("hake", ADDRESS)
    site.write_example(PRIORITIES)
    assert "already in use" in site.shell("hake", "! totemctl service apply services.toml")
    site.expect("hake", ADDRESS)
    began = time.monotonic()
    site.type(switch)
    site.expect("hake", ADDRESS)
    print(f"The switch from keepalived took {time.monotonic() - began:.1f} s")

    # A second service shows meanwhile that nothing returns without failback.
    text = site.untried.pop("No preemption, and unicast")
    site.shell("hake", "totemctl service apply -", text.replace("web", "stays").replace(ADDRESS, SECOND_ADDRESS))
    site.expect("hake", ADDRESS, SECOND_ADDRESS)
    with faults.cut_off(site, site.node("hake")):
        site.expect("ling", ADDRESS, SECOND_ADDRESS)
    returned_at = time.monotonic()
    site.wait_for_return("hake")
    site.expect("hake", ADDRESS)
    assert time.monotonic() - returned_at > 30
    site.wait_ready()
    site.expect("ling", SECOND_ADDRESS)
    site.ctl("service remove stays")

    site.type(go_back)
    site.expect("hake", ADDRESS)
    site.type(switch[:-1])


def try_tracking(site):
    with site.example("Track a script"):
        site.expect("hake", ADDRESS)
        with site.without_nginx("hake"):
            site.expect("ling", ADDRESS)
            with site.without_nginx("ling"):
                site.wait("no node holds the address", lambda: not site.holding(ADDRESS))
            site.expect("ling", ADDRESS)
    with site.example("Track a process or an interface"):
        site.expect("hake", ADDRESS)
        with site.without_nginx("hake"):
            site.expect("ling", ADDRESS)
        with site.without_eth1("ling"):
            site.expect("hake", ADDRESS)


def try_several_addresses(site):
    with site.example("A sync group"):
        site.expect("hake", ADDRESS, INSIDE_ADDRESS)
        with site.without_eth1("hake"):
            site.expect("ling", ADDRESS, INSIDE_ADDRESS)
        assert INSIDE_ADDRESS in site.shell("ling", "ip address show dev eth1")
    with site.example("Two addresses, one on each server"):
        site.expect("hake", ADDRESS)
        site.expect("ling", SECOND_ADDRESS)
        site.ctl("node drain ling")
        site.expect("hake", ADDRESS, SECOND_ADDRESS)
        site.ctl("node undrain ling")


def try_notify(site):
    site.type(steps(PAGE, "keepalived"))
    with site.example("Notify scripts"):
        site.wait_ready()
        assert [node["warnings"] for node in site.service("web")["nodes"]] == [[], []]
        site.expect_calls("hake", "MASTER")
        site.ctl("service move web ling")
        site.expect_calls("hake", "MASTER BACKUP")
        with site.without_nginx("ling"):
            site.expect_calls("hake", "MASTER BACKUP MASTER")
        site.wait_ready()
        site.expect_calls("ling", "MASTER FAULT")
        with faults.cut_off(site, site.node("hake")):
            site.expect_calls("ling", "MASTER FAULT MASTER")
            site.expect_calls("hake", "MASTER BACKUP MASTER BACKUP")
        site.wait_for_return("hake")


def try_fencing(site, add_device):
    hake, ling = map(site.node, SERVERS)
    for name, text in BOARD.items():
        hake.write(f"/etc/board/{name}", text)
    hake.must("systemctl", "start", "board")
    with closing(Outlet(ling, hake.out / "power")):
        site.type(add_device)
        site.apply("Fencing")
        site.wait_ready()
        site.ctl("service move web ling")
        with faults.cut_off(site, ling):
            site.expect("hake", *GROUP_PARTS)
            assert not ling.running()
    ling.start()
    site.wait_for_return("ling")
    site.expect_calls("ling", "BACKUP")


def test_the_examples_behave_as_the_page_says():
    if not INSTALLED:
        refuse("needs the packages pacemaker, crmsh, drbd-utils, nginx and curl")
    add_mount, add_agent, enable_clones, add_device = blocks(PAGE, "pacemaker")
    stop_resources, stop_cluster, start_services, go_back, resume = blocks(PAGE, "Switch over from pacemaker")
    witness_page = PAGE.with_name("witness.md")
    create_cluster = steps(witness_page, "Create the cluster") + steps(witness_page, "Add a witness")
    with ExitStack() as stack:
        site = Site(stack)
        start_pacemaker(site)
        site.write_example(GROUP)
        site.type([*add_mount, *stop_resources, *stop_cluster, *create_cluster])
        site.wait_for_witness("hake")
        site.type(start_services)
        try_group(site)
        site.type(add_agent)
        try_agent(site)
        try_constraints(site)
        site.type(enable_clones)
        try_clones(site)

        switch_from_keepalived_and_back(site)
        try_tracking(site)
        try_several_addresses(site)
        try_notify(site)

        for name in SERVERS:
            site.shell(name, "systemctl disable --now nginx")
        try_fencing(site, add_device)
        site.type(go_back)
        site.wait_for_pacemaker()
        site.type(resume)
        site.expect("ling", *GROUP_PARTS)

        assert list(site.untried) == ["DRBD"]
        assert not any(watchdog.expired for watchdog in site.watchdogs)
        for parts in ({ADDRESS, INSIDE_ADDRESS, DEVICE, "web-master.service"}, {SECOND_ADDRESS}, {"app.service"}):
            assert list(two_copies(site.holders.samples(), parts)) == []


def test_the_drbd_example_is_the_recipe_that_runs_on_real_kernels():
    settings = tomllib.loads(examples("toml")["DRBD"])["service"]["data"]
    options = [f"--unit {unit}" for unit in settings.pop("unit")]
    options += [f"--{key} {value}" for key, value in settings.items()]
    recipe = [step.command for step in steps(ROOT / "docs/storage.md", "DRBD")]
    assert f"totemctl service add data {' '.join(options)}" in recipe
