"""During an upgrade, health names the services that need fencing, and the previous release's standbys obey that."""

import json
import time
from contextlib import ExitStack

import pytest

from totemd_lab import faults
from totemd_lab.booted import NAMES, others
from totemd_lab.builds import snapshot
from totemd_lab.failover.debian import DebianServers
from totemd_lab.failover.graphs import DAEMON, WRAPPER
from totemd_lab.released import PREVIOUS_RELEASE
from totemd_lab.requirements import require_release

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(600)]

UNDONE = f"{WRAPPER}ExecStop=true\n"
UNITS = {
    "data.service": UNDONE,
    "accepted.service": UNDONE,
    "plain.service": f"{DAEMON}[Unit]\nWants=helper.service\n",
    "helper.service": f"{UNDONE}[Unit]\nPartOf=plain.service\nAfter=plain.service\n",
}


def test_health_lists_the_service_from_the_first_node_on_and_older_standbys_leave_it_alone():
    with ExitStack() as stack:
        site = DebianServers(stack, require_release(stack, PREVIOUS_RELEASE), ["networkd"] * 3)
        site.install_units(UNITS)
        for name in ("data", "accepted", "plain"):
            site.shell("hake", f"totemctl service add {name} --unit {name}.service --prefer hake")
        site.shell("hake", "totemctl service acknowledge accepted stop-command:accepted.service")
        site.shell("hake", "totemctl service maintenance on")
        site.upgrade("ling", snapshot(stack, plain=True))

        def listed():
            health = site.shell("ling", "totemctl health --json", check=False)
            return {name for name in UNITS if f"unfenced:{name}" in health}

        # Only the upgraded runner can tell that the helper is harmless, and it has yet to report.
        site.wait("health lists it alone", lambda: listed() == {"data.service"}, 60)

        def hosts_of(name):
            return [node for node in NAMES if site.node(node).property(name, "ActiveState") == "active"]

        site.shell("ling", "totemctl service maintenance off")
        for name in ("data", "accepted", "plain"):
            site.shell("ling", f"totemctl service move {name} ling")
        with faults.cut_off(site, site.node("ling")):
            for name in ("accepted", "plain"):
                site.wait(f"{name} fails over", lambda name=name: set(hosts_of(name)) & set(others("ling")), 60)
            time.sleep(3)
            assert hosts_of("data") == []
            (status,) = json.loads(site.shell("hake", "totemctl service status data --json", check=False))["services"]
            assert status["state"] == "lost"
        site.wait("it runs again", lambda: hosts_of("data"), 60)
