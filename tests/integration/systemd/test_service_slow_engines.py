"""Real podman on booted hosts, while a backup holds the lock of a container."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, WORK_TREE, supervisors
from totemd_lab.booted.watchdog import Watchdog
from totemd_lab.failover.debian import DebianServers
from totemd_lab.judges.holders import Programs
from totemd_lab.requirements import require

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.debian13, pytest.mark.timeout(600)]

PROGRAMS = {"wiki": r"^\S+ \S+ /bin/httpd -f -p 8081"}
CREATE = """\
podman create --name wiki --init --restart always --network host localhost/app /bin/httpd -f -p 8081
podman run -d --name other --init --network host localhost/app /bin/sleep 7002
"""
WIKI = """\
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=podman start wiki
ExecStop=podman stop wiki
TimeoutStopSec=5
# podman then moves its monitor out of the unit, so that systemd does not end the container.
UnsetEnvironment=INVOCATION_ID
"""


class Site(DebianServers):
    def __init__(self, stack):
        super().__init__(stack, WORK_TREE, ["networkd"] * 3)
        self.watchdogs = {name: Watchdog(stack, self.node(name)) for name in NAMES}
        with ThreadPoolExecutor() as threads:
            list(threads.map(self.equip, map(self.node, NAMES)))
        self.install_units({"wiki.service": WIKI})
        self.shell("hake", "totemctl files wait")
        self.judge = Programs(stack, PROGRAMS)
        options = "--payload podman:wiki --watchdog 10 --stop-limit 5"
        self.shell("hake", f"totemctl service add wiki --unit wiki.service {options}")
        self.wait("the service runs", self.hosts, 60)

    @staticmethod
    def equip(host):
        supervisors.install_podman(host)
        supervisors.import_image(host, "podman")
        host.must("sh", "-ec", CREATE)
        host.flush()

    def hosts(self):
        return [host for host, _ in self.judge.now("wiki")]

    def roles(self):
        """Return the owner and the standbys, once they are ready."""
        (owner,) = self.hosts()

        def is_ready():
            status = " ".join(self.shell(owner, "totemctl service status wiki", check=False).split())
            return status.count(": ready") == 2 and "not automatic" not in status

        self.wait("the standbys are ready", is_ready, 90)
        return owner, *(name for name in NAMES if name != owner)

    def move(self, target):
        self.shell(target, f"totemctl service move wiki {target}")
        assert self.hosts() == [target]

    @contextmanager
    def backup(self, host, container):
        """Export a container to a reader that does not get on."""
        self.shell(host, f"systemd-run --collect --unit backup sh -c 'podman export {container} | sleep 500'")
        probe = "timeout -s KILL 3 podman ps --all || echo status=$?"
        self.wait("podman hangs", lambda: "status=137" in self.shell(host, probe), 30)
        try:
            yield
        finally:
            self.shell(host, "systemctl kill --signal KILL backup", check=False)


@pytest.fixture(scope="module")
def booted(request):
    require(request.node)
    with ExitStack() as stack:
        yield Site(stack)


@pytest.fixture
def site(booted):
    first = len(booted.judge.samples())
    yield booted
    assert not booted.judge.doubled(first)
    assert not any(watchdog.expired for watchdog in booted.watchdogs.values())


def test_a_backup_of_another_container_does_not_hold_up_a_move(site):
    owner, target, _ = site.roles()
    with site.backup(owner, "other"):
        site.move(target)
    assert site.shell(owner, "podman ps --format '{{.Names}}'").split() == ["other"]


def test_a_stop_command_that_hangs_is_made_up_for_also_by_a_new_runner(site):
    owner, target, _ = site.roles()
    with site.backup(owner, "wiki"):
        site.shell(owner, "systemctl restart totemd-services")
        site.wait_for_runner(owner)
        site.move(target)
    # The restart policy must not take effect once podman goes on.
    assert site.shell(owner, "sleep 3; podman ps --format '{{.Names}}'").split() == ["other"]
    assert "killing the podman container wiki" in site.node(owner).journal()
    site.roles()
    site.move(owner)


def test_a_backup_on_a_standby_does_not_hold_up_a_failover(site):
    owner, busy, _ = site.roles()
    with site.backup(busy, "other"):
        # Long enough for a question to podman to time out.
        site.shell(busy, "sleep 27")
        with faults.powered_off(site, site.node(owner)):
            site.wait("another node runs the service", lambda: site.hosts() not in ([], [owner]), 60)
