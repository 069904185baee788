"""The user's units in docs/containers.md, typed on booted hosts with docker, podman and libvirt; then faults."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest

from totemd_lab import faults
from totemd_lab.booted import ROOT, WORK_TREE, supervisors
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.console import steps
from totemd_lab.failover.debian import DebianServers
from totemd_lab.judges.holders import Programs
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

PAGE = ROOT / "docs/containers.md"
BOTH = ("hake", "ling")
SERVICES = {
    "shop": r"^\S+ \S+ /bin/httpd -f -p 8080 ",
    "wiki": r"^\S+ \S+ /bin/httpd -f -p 8081 ",
    "blog": r"^\S+ \S+ /bin/httpd -f -p 8082 ",
    "mail": "-name guest=mail,",
    "news": "-name guest=news,",
}
BYSTANDERS = {
    "docker": r"^\S+ \S+ /bin/sleep 7001",
    "podman": r"^\S+ \S+ /bin/sleep 7002",
    "libvirt": "-name guest=mail2,",
}
START_BYSTANDERS = """\
set -e
docker run -d --init --restart always localhost/app /bin/sleep 7001
podman run -d --init --restart always --network host localhost/app /bin/sleep 7002
virsh 'define /srv/mail2.xml; autostart mail2; start mail2'
"""
BLOG = """\
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStartPre=-docker rm blog
ExecStart=docker run -d --init --restart always --name blog localhost/app /bin/httpd -f -p 8082
"""
NO_RUNNER = "/etc/systemd/system/totemd-services.service.d/broken.conf"
PLACEMENT = "--allow hake,ling --prefer hake --watchdog 10"


class Site(DebianServers):
    def __init__(self, stack):
        super().__init__(stack, WORK_TREE, ["networkd"] * 3)
        self.watchdogs = [Watchdog(stack, self.node(name)) for name in BOTH]
        with ThreadPoolExecutor() as threads:
            list(threads.map(self.equip, map(self.node, BOTH)))
        self.shell("hake", START_BYSTANDERS)
        self.shell("hake", "totemctl files wait")
        self.judge = Programs(stack, SERVICES | BYSTANDERS)

    @staticmethod
    def equip(host):
        supervisors.install_docker(host)
        supervisors.install_podman(host)
        supervisors.import_image(host, "podman")
        supervisors.install_libvirt(host)
        for name in ("mail", "mail2", "news"):
            host.write(f"/srv/{name}.xml", supervisors.domain_xml(name))
        host.write("/etc/systemd/system/blog.service", BLOG)
        host.write("/etc/default/libvirt-guests", "ON_BOOT=start\nON_SHUTDOWN=suspend\n")
        # On a real host, libvirt gives this order to the scope of each guest. These guests have no scopes.
        host.write("/etc/systemd/system/virt-guest-shutdown.target.d/scope.conf", "[Unit]\nAfter=libvirtd.service\n")
        host.must("virsh", "define /srv/mail.xml; autostart mail")
        # The package enables it for default.target, which the hosts do not boot.
        host.must("systemctl", "add-wants", "multi-user.target", "podman-restart.service")

    def ctl(self, command, text_in="", *, check=True):
        return " ".join(self.shell("tope", f"totemctl {command}", text_in, check=check).split())

    def hosts_of(self, program):
        return [host for host, _ in self.judge.now(program)]

    def wait_until_on(self, host, programs):
        self.wait(f"{host} runs {list(programs)}", lambda: all(self.hosts_of(name) == [host] for name in programs), 60)

    def for_each(self, command, services):
        """Run the commands together, because they mostly wait."""
        with ThreadPoolExecutor() as threads:
            list(threads.map(self.ctl, map(command.format, services)))

    def is_ready(self, host, services):
        statuses = (self.ctl(f"service status {service}", check=False) for service in services)
        return all(re.search(f"On {host}: (ready|owner)", status) for status in statuses)

    def gather(self, host, services):
        elsewhere = [service for service in services if self.hosts_of(service) != [host]]
        # A runner that has just started has yet to examine its services.
        self.wait(f"{host} is ready", lambda: self.is_ready(host, elsewhere), 120)
        self.for_each(f"service move {{}} {host}", elsewhere)
        self.wait_until_on(host, services)

    def wait_for_supervisors(self, host):
        for unit in ("docker", "podman-restart", "libvirt-guests"):
            self.node(host).wait_active(unit)
        self.wait_until_on(host, BYSTANDERS)


@pytest.fixture(scope="module")
def typed(request):
    require(request.node)
    with ExitStack() as stack:
        site = Site(stack)
        for step in steps(PAGE, "With a unit of your own"):
            site.type([replace(step, command=step.command.replace("apt install", "dpkg --status"))])
        # The guests ignore a request to shut down.
        site.ctl("service set mail --stop-limit 3")
        site.ctl("files mkdir -p /agents")
        site.ctl("files put /agents/news.ocf", "heartbeat:VirtualDomain\nconfig=/srv/news.xml\nforce_stop=true\n")
        site.ctl(f"service add news --unit ha-ocf@news.service {PLACEMENT}")
        site.ctl(f"service add blog --unit blog.service --payload docker:blog {PLACEMENT}")
        yield site


@pytest.fixture
def site(typed):
    """Fails the test if anything has run twice in the meantime."""
    first = len(typed.judge.samples())
    yield typed
    assert not typed.judge.doubled(first)
    assert not any(watchdog.expired for watchdog in typed.watchdogs)


@pytest.mark.debian13
def test_the_owner_keeps_its_restart_policies_and_has_no_warning(site):
    site.gather("hake", SERVICES)
    site.shell("hake", "systemctl restart docker")
    site.wait_until_on("hake", SERVICES | BYSTANDERS)
    site.wait("all are recognized", lambda: "not automatic" not in site.ctl("service status", check=False))
    assert "--payload" not in site.ctl("service status", check=False)


@pytest.mark.debian13
def test_a_former_owner_boots_without_a_copy_even_if_its_runner_does_not_come_up(site):
    hake = site.node("hake")
    site.shell("hake", "virsh dumpxml news >/tmp/news.xml && virsh 'define /tmp/news.xml; autostart news'")
    site.shell("hake", "echo default $(virsh domuuid mail) >/var/lib/libvirt/libvirt-guests")
    hake.write(NO_RUNNER, "[Service]\nExecStart=\nExecStart=false\nRestartSec=1h\n")
    site.wait("the unit has restarted", lambda: hake.property("shop", "ActiveState") == "active")
    site.shell("hake", "cd /srv/shop && docker-compose up -d --force-recreate")
    with faults.powered_off(site, hake):
        site.wait_until_on("ling", SERVICES)
    site.wait_for_supervisors("hake")
    site.shell("hake", "systemctl restart docker")
    site.wait_for_supervisors("hake")
    assert hake.property("totemd-services", "ActiveState") != "active"
    assert {name: site.hosts_of(name) for name in SERVICES} == {name: ["ling"] for name in SERVICES}
    for guest in ("mail", "news"):
        assert re.search(f"autostart VM '{guest}'.*does not own", hake.journal())
    assert "Resuming guests on" in hake.journal()
    site.shell("hake", f"rm {NO_RUNNER} && systemctl daemon-reload && systemctl restart totemd-services")
    site.wait_for_runner("hake")


@pytest.mark.debian13
def test_a_copy_that_is_started_by_hand_is_stopped_or_refused(typed):
    typed.gather("ling", SERVICES)
    before = list(map(typed.judge.now, SERVICES | BYSTANDERS))
    assert "does not own" in typed.shell("hake", "virsh start mail", check=False)
    typed.shell("hake", "cd /srv/shop && docker-compose up -d && docker start blog")
    typed.shell("hake", "systemd-run --wait --property=KillMode=none podman start wiki")
    typed.wait("only the copies are gone", lambda: list(map(typed.judge.now, SERVICES | BYSTANDERS)) == before)
    health = typed.ctl("health", check=False)
    assert "CRITICAL" in health
    assert "the docker container blog" in health


@pytest.mark.debian13
def test_a_stop_ends_what_the_unit_leaves_also_for_the_next_dockerd(site):
    site.for_each("service stop {}", SERVICES)
    assert not any(map(site.hosts_of, SERVICES))
    site.shell("ling", "systemctl restart docker podman-restart")
    assert not any(map(site.hosts_of, SERVICES))
    site.for_each("service start {}", SERVICES)


@pytest.mark.debian13
def test_a_clean_shutdown_saves_only_other_guests(site):
    site.gather("hake", SERVICES)
    site.shell("hake", "systemctl start libvirt-guests")
    site.poweroff({"hake": 0})
    site.wait_until_on("ling", SERVICES)
    site.node("hake").start()
    site.wait_for_supervisors("hake")
    site.wait_for_runner("hake")
    assert set(re.findall(r"Suspending (\w+):", site.node("hake").last_journal)) == {"mail2"}


def test_an_owner_that_is_cut_off_ends_its_copies_without_a_reset(site):
    site.gather("ling", SERVICES)
    with faults.cut_off(site, site.node("ling")):
        site.wait_until_on("hake", SERVICES)
    site.wait_for_runner("ling")


def test_a_unit_that_is_edited_to_use_an_engine_stays_on_its_node_until_its_payload_is_named(site):
    def status():
        return site.ctl("service status edited", check=False)

    site.install_units({"edited.service": "[Service]\nExecStart=sleep infinity\n"})
    site.ctl(f"service add edited --unit edited.service {PLACEMENT}")
    command = "docker run --rm --init --name edited localhost/app /bin/sleep 73"
    site.install_units({"edited.service": f"[Service]\nExecStart={command}\nExecStop=docker stop edited\n"})
    site.ctl("service restart edited")
    site.wait("health suggests the name", lambda: "--payload docker:edited" in site.ctl("health", check=False), 60)
    assert "not automatic" in status()
    assert "--payload KIND:NAME" in site.ctl("service move edited ling", check=False)
    site.ctl("service set edited --payload docker:edited")
    site.wait("it may move", lambda: site.is_ready("ling", ["edited"]) and "not automatic" not in status(), 60)
    site.ctl("service move edited ling")
    site.ctl("service remove edited")


def test_a_payload_is_named_without_a_restart_and_its_stop_is_announced(site):
    site.gather("hake", SERVICES)
    before = site.judge.now("shop")
    site.type(steps(PAGE, "What belongs to a service"))
    assert site.judge.now("shop") == before

    site.shell("ling", "docker run -d --init --restart always --name extra localhost/app /bin/sleep 74")
    changed = json.loads(site.ctl("service set shop --payload compose:shop --payload docker:extra --json"))
    assert [node["stopped_payloads"] for node in changed["preview"]["nodes"]] == [[], ["docker:extra"], []]
    site.wait("it is stopped", lambda: "extra" not in site.shell("ling", "docker ps"), 60)
    site.wait("the history names it", lambda: "stops the docker container extra" in site.ctl("history"))
    assert site.judge.now("shop") == before


def test_a_replacing_host_has_its_guards_before_its_daemon_runs(site):
    site.gather("hake", SERVICES)
    site.shell("ling", "systemctl stop totemd && totemd-services cleanup")
    site.shell("ling", "rm -r /etc/systemd/system/*.d/zz-totemd-* /etc/libvirt/hooks/qemu.d /var/lib/totemd-services")
    site.wait("it is gone", lambda: "totemd1-" in site.ctl("cluster invite --replace ling", check=False), 60)
    ticket = site.shell("tope", "totemctl cluster invite --replace ling")
    site.shell("ling", "totemctl cluster join --replace --no-start", ticket)
    assert "highly available service" in site.shell("ling", "! virsh start mail 2>&1")
    site.shell("ling", "systemctl start blog")
    assert site.hosts_of("blog") == ["hake"]
    site.shell("ling", "systemctl start totemd")
    site.gather("ling", ["blog"])
    assert not site.shell("ling", "find /etc/systemd -name 'zz-totemd-hold.*'")


def test_the_payloads_of_removed_services_are_blocked_until_their_holds_go(site):
    site.gather("ling", ["blog"])
    site.for_each("service remove {}", SERVICES)
    site.wait("the guards are gone", lambda: not site.shell("ling", "find /etc/systemd -name zz-totemd-service.conf"))
    assert "zz-totemd-hold" in site.shell("ling", "! virsh start mail 2>&1")
    assert not site.shell("ling", "systemctl restart docker && docker ps --quiet")
    site.shell("ling", "rm /etc/systemd/system/*.d/zz-totemd-hold.*.conf")
    site.shell("ling", "virsh start mail && docker start blog && systemctl restart docker")
    site.wait_until_on("ling", ["mail", "blog"])
