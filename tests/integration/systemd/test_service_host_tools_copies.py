"""OWN-42 with Debian's docker: an unconfirmed container on the pinned node, or on an absent one."""

from contextlib import ExitStack

import pytest

from totemd.ha.core.model.paths import NODES
from totemd_lab.booted import NAMES
from totemd_lab.booted.supervisors import IMAGE
from totemd_lab.failover.host_tools.disk import build_disk
from totemd_lab.failover.host_tools.engines import CREATE, DOCKER
from totemd_lab.failover.host_tools.site import Fencing, Site

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(900), pytest.mark.long]

UNIT = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=docker start web\n"
ADD = "totemctl service add web --unit web.service --prefer hake --watchdog 10"
TOPES_REPORT = f"cat /etc/totemd/shared{NODES}/3"


@pytest.fixture(scope="module")
def disk():
    with ExitStack() as stack:
        yield build_disk(stack, [DOCKER.install])


@pytest.fixture
def site(disk):
    with ExitStack() as stack:
        site = Site(stack, disk, Fencing.WATCHDOG)
        for host in site.nodes:
            host.write("/etc/systemd/system/web.service", UNIT)
        site.everywhere(f"{DOCKER.enable}; docker {CREATE} --name web {IMAGE} /bin/sleep 9000; systemctl daemon-reload")
        yield site
        assert not site.reset_hosts()


def copies(site, names=NAMES):
    return [name for name in names if site.shell(name, "docker ps -q").strip()]


def wait_for_status(site, text):
    site.wait(f"the status has {text!r}", lambda: text in str(site.service_status("hake")), 90)


def wait_until_running(site):
    site.wait("it runs", lambda: site.service_status("hake").get("state") == "running", 90)


def test_a_proposed_container_on_the_pinned_node_bars_the_others_despite_an_acknowledgement(site):
    site.shell("hake", f"docker start web; systemctl start web; {ADD}")
    wait_for_status(site, "unguarded:web.service")
    wait_for_status(site, "may return on node")
    site.shell("hake", "totemctl service stop web; totemctl service acknowledge web unguarded:web.service")
    wait_for_status(site, "may be the service's runs on node")
    site.shell("hake", "totemctl service set web --prefer ling; totemctl service start web")
    wait_until_running(site)
    assert copies(site) == ["hake"]


def test_a_start_waits_for_an_absent_node_whose_boot_starts_an_unguarded_copy(site):
    site.shell("tope", "docker start web")
    # At the next boot, the runner is ready long before docker restarts the container.
    site.node("tope").write("/etc/systemd/system/docker.service.d/slow.conf", "[Service]\nExecStartPre=sleep 25\n")
    site.attempt("hake", f"{ADD} --no-wait")
    wait_for_status(site, "may be the service's")
    # The report that tells of the copy must have reached the other nodes.
    site.wait("tope has reported", lambda: "docker:web" in site.shell("hake", TOPES_REPORT), 60)
    site.node("tope").kill()
    wait_for_status(site, "its next boot may start docker:web")
    assert copies(site, ["hake", "ling"]) == []

    site.switch_on("tope")
    site.wait("docker has restarted it", lambda: site.attempt("tope", "docker ps -q | grep -q .")[0] == 0, 120)
    assert copies(site) == ["tope"]
    wait_for_status(site, "may be the service's")
    assert copies(site) == ["tope"]

    site.shell("tope", "docker stop web")
    wait_until_running(site)
    assert copies(site) == ["hake"]
