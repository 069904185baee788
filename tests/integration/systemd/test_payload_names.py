"""OWN-42 with Debian's docker and compose: what is named, what is left alone, and what an upgrade keeps."""

import json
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
SHOP_CLAIMS = "/var/lib/totemd-services/supervisors/claims/shop.service"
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
            return self.node(host).path(f"/var/lib/totemd-services/supervisors/claims/{service}.service").exists()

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


def test_only_what_is_named_is_stopped_and_guarded(request):
    require(request.node)
    services = ["store", "shop", "blog"]
    with ExitStack() as stack:
        site = Site(stack, WORK_TREE)
        for host in BOTH:
            site.start_bystanders(host)
        bystanders = list(map(site.judge.now, BYSTANDERS))
        for service in services:
            add = f"service add {service} --unit {service}.service {PLACEMENT}"
            assert "nothing was changed" in site.ctl(add, check=False)
            site.ctl(f"{add} --payload compose:{service}/web")
        site.wait_for_guards(services)
        assert "--payload" not in site.status()

        site.ctl(f"service add wrapped --unit wrapped.service {PLACEMENT}")
        site.wait("the warning has the setting", lambda: "--payload docker:wrapped" in site.status("wrapped"), 60)
        assert "--payload KIND:NAME" in site.ctl("service move wrapped ling", check=False)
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
        site.wait("it is noticed", lambda: "--payload docker:wrapped" in site.status("wrapped"), 60)
        site.shell("hake", "totemctl cluster backup /root/backup")
        for name in ("ling", "tope"):
            faults.power_off(site, site.node(name))
        site.shell("hake", "systemctl stop totemd-services.path totemd-services && systemctl stop totemd-files totemd")
        site.shell("hake", "find /etc/corosync /var/lib/totemd /var/lib/totemd-files -mindepth 1 -delete")
        site.shell("hake", "totemctl cluster restore /root/backup || [ $? = 3 ]")

        def record():
            return json.loads(site.shell("hake", "totemctl files get /totemd-services/owners/wrapped"))

        site.wait("it runs", lambda: record()["state"] == "running", 120)
        assert record()["pinned_by"] == ["wrapped.service"]
        assert site.hosts_of("wrapped") == ["hake"]


def test_an_upgrade_names_what_was_confirmed_and_asks_for_the_name_of_what_was_suspected(request):
    require(request.node)
    with ExitStack() as stack:
        released = require_release(stack, PREVIOUS_RELEASE)
        present = snapshot(stack, plain=True)
        site = Site(stack, released)
        site.start_bystanders("hake")
        site.ctl(f"service add shop --unit shop.service {PLACEMENT}")
        site.wait_until_on("hake", ["shop"])
        site.wait_for_guards(["shop"])
        site.ctl(f"service add wrapped --unit wrapped.service {PLACEMENT}")
        site.wait("it is suspected", lambda: "--payload docker:wrapped" in site.status("wrapped"), 60)
        before = list(map(site.judge.now, ("shop", "wrapped")))
        site.ctl("service maintenance on")
        for node in reversed(NAMES):
            site.upgrade(node, present)
            site.wait_for_member(node)
            site.wait_for_runner(node)
            site.wait("it has a name", lambda: '"compose:shop/web"' in site.ctl("service export shop", check=False), 60)
            site.wait("health asks", lambda: "docker:wrapped" in site.ctl("health", check=False), 60)
            assert all(site.node(host).path(SHOP_CLAIMS).exists() for host in BOTH)
        site.ctl("service maintenance off")
        site.wait("it is still unnamed", lambda: "docker:wrapped" in site.status("wrapped"), 60)
        site.ctl("service set wrapped --payload docker:wrapped")
        site.wait_for_guards(["shop", "wrapped"])
        assert list(map(site.judge.now, ("shop", "wrapped"))) == before
        site.start_bystanders("ling")
        site.fail_over_and_boot_without_runner(["shop", "wrapped"])
