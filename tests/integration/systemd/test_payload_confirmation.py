"""OWN-42 with Debian's docker and compose: what is confirmed, what is left alone, and what an upgrade keeps."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, WORK_TREE, supervisors
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.builds import snapshot
from totemd_lab.failover.debian import DebianServers
from totemd_lab.judges.holders import Programs
from totemd_lab.released import PREVIOUS_RELEASE
from totemd_lab.requirements import require, require_release

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

BOTH = ("hake", "ling")
PLACEMENT = "--allow hake,ling --prefer hake --watchdog 10"
NUMBERS = {"store": 7101, "shop": 7102, "blog": 7103, "wrapped": 7104, "exporter": 7105, "proxy": 7106}
BYSTANDERS = ("exporter", "proxy")
NO_RUNNER = "/etc/systemd/system/totemd-services.service.d/broken.conf"


def compose_service(name, program, more=""):
    command = f"/bin/sleep {NUMBERS[program]}"
    return f"  {name}:\n    image: localhost/app\n    command: {command}\n    init: true\n    restart: always\n{more}"


def unit(directory, command):
    return f"[Service]\nType=oneshot\nRemainAfterExit=yes\nWorkingDirectory={directory}\nExecStart={command}\n"


WRAPPED = f"docker run -d --init --restart always --name wrapped localhost/app /bin/sleep {NUMBERS['wrapped']}"
FILES = {
    "/srv/data/.env": "COMPOSE_PROJECT_NAME=store # also the prefix of the volumes\n",
    "/srv/data/compose.yaml": "services:\n" + compose_service("web", "store"),
    "/etc/systemd/system/store.service": unit("/srv/data", "docker-compose up -d"),
    "/srv/shop/compose.yaml": "services:\n"
    + compose_service("web", "shop", "    profiles: [app]\n")
    + compose_service("exporter", "exporter", "    profiles: [host]\n"),
    "/etc/systemd/system/shop.service": unit("/srv/shop", "docker-compose --profile app up -d"),
    "/srv/proxy/compose.yaml": "services:\n" + compose_service("web", "proxy"),
    "/srv/blog/compose.yaml": "services:\n" + compose_service("web", "blog"),
    "/srv/start-blog": "#!/bin/sh\ncd /srv/blog\n(cd /srv/proxy && docker-compose ps)\ndocker-compose up -d\n",
    "/etc/systemd/system/blog.service": unit("/", "sh /srv/start-blog"),
    "/srv/wrapper.py": f"import os\nos.system('docker start wrapped || {WRAPPED}')\n",
    "/etc/systemd/system/wrapped.service": unit("/", "python3 /srv/wrapper.py"),
}


class Site(DebianServers):
    def __init__(self, stack, image):
        super().__init__(stack, image, ["networkd"] * 3)
        self.watchdogs = [Watchdog(stack, self.node(name)) for name in BOTH]
        with ThreadPoolExecutor() as threads:
            list(threads.map(self.equip, map(self.node, BOTH)))
        self.shell("hake", "totemctl files wait")
        self.judge = Programs(stack, {name: rf"^\S+ \S+ /bin/sleep {number}" for name, number in NUMBERS.items()})

    @staticmethod
    def equip(host):
        supervisors.install_docker(host)
        for path, text in FILES.items():
            host.write(path, text)

    def start_bystanders(self, host):
        self.shell(host, "cd /srv/proxy && docker-compose up -d && cd /srv/shop && docker-compose up -d exporter")

    def ctl(self, command, *, check=True):
        return " ".join(self.shell("tope", f"totemctl {command}", check=check).split())

    def status(self, service=""):
        return self.ctl(f"service status {service}", check=False)

    def hosts_of(self, program):
        return sorted(host for host, _ in self.judge.now(program))

    def wait_until_on(self, host, programs):
        self.wait(f"{host} runs {programs}", lambda: all(self.hosts_of(name) == [host] for name in programs), 120)

    def wait_for_guards(self, services):
        def is_guarded(host, service):
            claims = self.shell(host, f"cat /var/lib/totemd-services/supervisors/claims/{service}.service", check=False)
            return "com.docker.compose.service" in claims or '"Name"' in claims

        self.wait("all are guarded", lambda: all(is_guarded(host, one) for host in BOTH for one in services), 90)
        self.wait("none is pinned", lambda: "not automatic" not in self.status(), 60)

    def fail_over_and_boot_without_runner(self, services):
        hake = self.node("hake")
        hake.write(NO_RUNNER, "[Service]\nExecStart=\nExecStart=false\nRestartSec=1h\n")
        hake.flush()
        with faults.powered_off(self, hake):
            self.wait_until_on("ling", services)
        hake.wait_active("docker")
        assert {name: self.hosts_of(name) for name in services} == {name: ["ling"] for name in services}
        assert all(self.hosts_of(name) == list(BOTH) for name in BYSTANDERS)


def test_only_what_starts_with_the_unit_is_stopped_and_guarded(request):
    require(request.node)
    services = ["store", "shop", "blog"]
    with ExitStack() as stack:
        site = Site(stack, WORK_TREE)
        for host in BOTH:
            site.start_bystanders(host)
        bystanders = list(map(site.judge.now, BYSTANDERS))
        for service in services:
            site.ctl(f"service add {service} --unit {service}.service {PLACEMENT}")
        site.wait_for_guards(services)
        assert "unguarded" not in site.status()

        site.ctl(f"service add wrapped --unit wrapped.service {PLACEMENT}")
        site.wait("the warning has the setting", lambda: "--payload docker:wrapped" in site.status("wrapped"), 60)
        assert "may return on node" in site.ctl("service move wrapped ling", check=False)
        site.ctl("service set wrapped --payload docker:wrapped")
        services.append("wrapped")
        site.wait_for_guards(services)

        for host in ("ling", "hake"):
            for service in services:
                site.ctl(f"service move {service} {host}")
            site.wait_until_on(host, services)
        assert list(map(site.judge.now, BYSTANDERS)) == bystanders
        site.fail_over_and_boot_without_runner(services)
        assert not any(watchdog.expired for watchdog in site.watchdogs)


def test_a_restore_on_a_host_that_has_kept_its_container_keeps_the_pin(request):
    require(request.node)
    with ExitStack() as stack:
        site = Site(stack, WORK_TREE)
        site.ctl(f"service add wrapped --unit wrapped.service {PLACEMENT}")
        site.wait("it is suspected", lambda: "--payload docker:wrapped" in site.status("wrapped"), 60)
        site.shell("hake", "totemctl cluster backup /root/backup")
        for name in ("ling", "tope"):
            faults.power_off(site, site.node(name))
        site.shell("hake", "systemctl stop totemd-services.path totemd-services && systemctl stop totemd-files totemd")
        site.shell("hake", "find /etc/corosync /var/lib/totemd /var/lib/totemd-files -mindepth 1 -delete")
        # As at a boot, it runs before the unit starts, so that nothing ties it to the unit.
        site.shell("hake", "docker restart wrapped")
        site.shell("hake", "totemctl cluster restore /root/backup || [ $? = 3 ]")

        def record():
            return json.loads(site.shell("hake", "totemctl files get /totemd-services/owners/wrapped"))

        site.wait("it runs", lambda: record()["state"] == "running", 120)
        assert record()["pinned_by"] == ["wrapped.service"]
        assert site.hosts_of("wrapped") == ["hake"]


def test_a_bystander_in_a_crash_loop_leaves_a_plain_service_its_failover(request):
    require(request.node)
    with ExitStack() as stack:
        site = Site(stack, WORK_TREE)
        # The start lasts long enough for the bystander to restart during it, and to be running at its end.
        wait = "ExecStartPre=sh -c 'test -e /run/slow || exit 0; touch /run/loop/end; sleep 3'"
        for host in BOTH:
            text = f"[Service]\n{wait}\nExecStart=/bin/sleep {NUMBERS['store']}\n"
            site.node(host).write("/etc/systemd/system/plain.service", text)
        loop = "test -e /loop/calm || exit 1; until rm /loop/end; do sleep 0.1; done; sleep 0.1"
        run = f"docker run -d --restart always --name loop -v /run/loop:/loop localhost/app /bin/sh -c '{loop}'"
        site.shell("hake", f"touch /run/slow && {run}")

        def restarts():
            return int(site.shell("hake", "docker inspect -f '{{.RestartCount}}' loop"))

        site.wait("it is in a crash loop", lambda: restarts() >= 6, 60)
        site.shell("hake", "touch /run/loop/calm")
        # After a run of 10 s, docker restarts it without delay.
        time.sleep(17)
        before = restarts()
        site.ctl(f"service add plain --unit plain.service {PLACEMENT}")
        site.wait("it has restarted with the unit", lambda: restarts() > before, 60)
        time.sleep(8)
        assert "unguarded" not in site.status("plain")
        with faults.powered_off(site, site.node("hake")):
            site.wait(
                "ling runs it",
                lambda: "active" in site.shell("ling", "systemctl is-active plain", check=False).split(),
                120,
            )


def test_an_upgrade_keeps_the_guard_of_a_running_project_and_frees_its_bystander(request):
    require(request.node)
    with ExitStack() as stack:
        released = require_release(stack, PREVIOUS_RELEASE)
        present = snapshot(stack, plain=True)
        site = Site(stack, released)
        site.start_bystanders("hake")
        site.ctl(f"service add shop --unit shop.service {PLACEMENT}")
        site.wait_until_on("hake", ["shop"])
        site.wait_for_guards(["shop"])
        before = site.judge.now("shop")
        # Otherwise it would move, and its next start would confirm it again.
        site.ctl("service maintenance on shop")
        for node in reversed(NAMES):
            site.upgrade(node, present)
            site.wait_for_member(node)
            site.wait_for_runner(node)
        site.ctl("service maintenance off shop")
        site.wait_for_guards(["shop"])
        assert site.judge.now("shop") == before
        assert "unguarded" not in site.status()
        site.start_bystanders("ling")
        site.fail_over_and_boot_without_runner(["shop"])
