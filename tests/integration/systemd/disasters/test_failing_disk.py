"""One of three hosts cannot write, and then another is lost (protocol/, "A disk that fails")."""

import json
import time
from dataclasses import replace

import pytest

from totemd_lab import faults
from totemd_lab.booted import WORK_TREE, hardware

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

STATE = "/var/lib/totemd", "/var/lib/totemd-files"
WARNED = {"restart", "quorum_margin", "service_failover"}


def report(site, name, command):
    return json.loads(site.shell(name, f"totemctl {command} --json", check=False))


def failed_checks(site, name):
    return {check["id"] for check in report(site, name, "health")["checks"] if check["result"] == "failed"}


def is_quorate_with(site, name, count):
    status = report(site, name, "status")
    return status["quorate"] and len(status["members"]) == count


@pytest.fixture
def site(make_site):
    """The service runs on n1, and n2 cannot write."""
    if not hardware.can_limit():
        pytest.skip(f"needs {hardware.REQUIREMENTS}")
    site = make_site(3, image=replace(WORK_TREE, own_hardware=True))
    site.wait("n1 runs the service", lambda: site.owners() == ["n1"])
    site.node("n2").hardware.protect(STATE)
    site.wait("health predicts the effects", lambda: failed_checks(site, "n1") >= WARNED)
    return site


def test_the_two_keep_quorum_and_their_service(site):
    faults.power_off(site, site.node("n3"))
    site.wait("the two have a ring", lambda: is_quorate_with(site, "n1", 2))
    began = time.monotonic()
    while time.monotonic() < began + 20:
        assert site.owners() == ["n1"]
        assert is_quorate_with(site, "n2", 2)
    assert not site.writes("n1", began)
    assert "files_writable" in failed_checks(site, "n1")
    site.node("n2").hardware.protect(STATE, is_protected=False)
    site.wait("writes are acknowledged again", lambda: site.writes("n1", began))
    site.wait("the findings have cleared", lambda: not failed_checks(site, "n1") & {"restart", "state_disk"})
    site.assert_safe()


def test_the_lost_owner_s_service_waits_as_predicted_and_its_return_ends_the_reserve(site):
    site.node("n1").flush()
    faults.power_off(site, site.node("n1"))
    site.wait("the two have a ring", lambda: is_quorate_with(site, "n3", 2))
    began = time.monotonic()
    while time.monotonic() < began + 15:
        assert is_quorate_with(site, "n2", 2)
    assert not site.owners()
    site.node("n1").start()
    site.wait("the service runs again", site.owners, 90)
    departures = [event["details"].get("disk_failed") for event in report(site, "n3", "history")["events"]]
    assert [2] in departures
    site.advice("n3", saying="n2 had to leave")
    site.node("n2").hardware.protect(STATE, is_protected=False)
    site.wait("n2 is back by itself", lambda: is_quorate_with(site, "n3", 3))
    site.assert_safe()
