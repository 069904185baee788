"""OWN-42 with Debian's docker and compose: the stop of its unit confirms a project that was adopted while it ran."""

import json
from contextlib import ExitStack

import pytest
from test_payload_confirmation import BOTH, NO_RUNNER, PLACEMENT, WRAPPED, Site, unit

from totemd_lab.booted import WORK_TREE
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900)]

ORDER = "[Unit]\nRequires=docker.service\nAfter=docker.service\n"
STOP_COMMANDS = {"store": "docker-compose down", "blog": "docker-compose stop", "proxy": "true"}
DIRECTORIES = {"store": "/srv/data", "blog": "/srv/blog", "proxy": "/srv/proxy"}


def adopt(site, service):
    text = f"{ORDER}{unit(DIRECTORIES[service], 'docker-compose up -d')}ExecStop={STOP_COMMANDS[service]}\n"
    for host in BOTH:
        site.node(host).write(f"/etc/systemd/system/{service}.service", text)
    site.shell("hake", f"cd {DIRECTORIES[service]} && docker-compose up -d && systemctl start {service}")
    site.ctl(f"service add {service} --unit {service}.service {PLACEMENT}")
    site.wait("it is suspected", lambda: f"--payload compose:{service}/web" in site.status(service), 60)
    site.wait("it is pinned", lambda: record(site, service).get("pinned_by"), 30)


def record(site, service):
    return json.loads(site.shell("tope", f"totemctl files get /totemd-services/owners/{service}"))


def test_an_adopted_project_fails_over_once_it_has_stopped_with_its_unit(request):
    require(request.node)
    with ExitStack() as stack:
        site = Site(stack, WORK_TREE)
        for service in STOP_COMMANDS:
            adopt(site, service)

        survivor = site.judge.now("proxy")
        site.ctl("service stop proxy", check=False)
        site.ctl("service stop store")
        site.wait("the pin is lifted", lambda: not record(site, "store").get("pinned_by"), 30)
        assert "Payloads: compose:store/web" in site.status("store")
        site.ctl("service start store")
        assert record(site, "proxy")["pinned_by"] == ["proxy.service"]
        assert site.judge.now("proxy") == survivor

        # Only the guard can keep docker from restarting blog's container at the next boot.
        hake = site.node("hake")
        hake.write(NO_RUNNER, "[Service]\nExecStart=\nExecStart=false\nRestartSec=1h\n")
        site.poweroff({"hake": 0})
        site.wait_until_on("ling", ["store", "blog"])
        hake.start()
        hake.wait_active("docker")
        site.wait_until_on("hake", ["proxy"])
        assert site.hosts_of("blog") == ["ling"]
        assert not any(watchdog.expired for watchdog in site.watchdogs)


def test_a_restart_confirms_a_container_that_ran_before_the_first_start(request):
    require(request.node)
    with ExitStack() as stack:
        site = Site(stack, WORK_TREE)
        text = f"{ORDER}{unit('/', 'docker start wrapped')}ExecStop=docker stop wrapped\n"
        site.node("hake").write("/etc/systemd/system/wrapped.service", text)
        site.shell("hake", f"{WRAPPED} && systemctl start wrapped")
        site.node("ling").write("/etc/systemd/system/wrapped.service", text)
        site.shell("ling", WRAPPED.replace("run -d", "create"))
        site.ctl(f"service add wrapped --unit wrapped.service {PLACEMENT}")
        site.wait("it is suspected", lambda: "--payload docker:wrapped" in site.status("wrapped"), 60)
        site.ctl("service restart wrapped")
        site.wait_for_guards(["wrapped"])
        site.ctl("service move wrapped ling")
        site.wait_until_on("ling", ["wrapped"])
