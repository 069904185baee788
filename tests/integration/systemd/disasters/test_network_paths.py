"""A switch that stops forwarding multicast, and a wrong route between two nodes."""

import json
import re
import time

import pytest

from totemd_lab.disasters.site import address_of
from totemd_lab.judges.writes import longest_gap_s
from totemd_lab.places import run

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.long]

FAILURE_TIMEOUT_S = 2
BROKEN_PATH = r"nicast from (node 3|n3) to (node 2|n2) is lost"


def longest_pause_s(site, name, since):
    return longest_gap_s((at for at, _ in site.writes(name, since)), since, time.monotonic())


def ring_of(site):
    return json.loads(site.shell("n1", "totemctl status --json"))["ring"]


def test_snooping_without_a_querier(make_site):
    site = make_site(3, failure_timeout_s=FAILURE_TIMEOUT_S)
    # The bridge believes in a querier that has gone, so that no host renews its membership.
    bridge = "ip link set br0 type bridge"
    times = "mcast_membership_interval 300 mcast_query_interval 100 mcast_query_response_interval 50"
    run(site.bridge.place, f"{bridge} mcast_snooping 1 {times} mcast_startup_query_interval 50".split())
    since = time.monotonic()
    run(site.bridge.place, f"{bridge} mcast_querier 1".split())
    for name in site.members:
        run(site.bridge.place, f"bridge link set dev {site.node(name).port} mcast_flood off".split())
    run(site.bridge.place, f"{bridge} mcast_querier 0".split())

    site.advice("n2", only="mcast_querier", saying="IGMP snooping")
    site.shell("n3", "systemctl restart totemd")
    site.join(site.spare(), via="n1")
    site.wait("the new node writes", lambda: site.writes("n4"))
    assert longest_pause_s(site, "n2", since) < 3 * FAILURE_TIMEOUT_S
    assert site.owners() == ["n1"]
    for command in ("health", "status", "doctor"):
        assert "IGMP snooping but no querier" in " ".join(site.shell("n2", f"totemctl {command}", check=False).split())

    (step,) = site.advice("n2", only="mcast_querier")
    run(site.bridge.place, step.command.replace("BRIDGE", "br0").split())
    site.assert_healthy(timeout_s=90)


def test_a_wrong_route_to_one_member(make_site):
    site = make_site(3, failure_timeout_s=FAILURE_TIMEOUT_S)
    route = f"{address_of(2)}/32 dev vpn0"
    site.shell("n3", f"ip link add vpn0 up type veth peer name vpn1 && ip link set vpn1 up && ip route add {route}")

    steps = site.advice("n3", only="ip route", saying=BROKEN_PATH)
    since, ring = time.monotonic(), ring_of(site)
    site.advice("n1", only="ip route", saying=r"nicast (from|between) n[23] (to|and) n[23]")
    doctor = " ".join(site.shell("n3", "totemctl doctor", check=False).split())
    assert re.search(BROKEN_PATH, doctor), doctor
    assert "n2 is in the ring: packets pass" not in doctor
    time.sleep(10)
    assert ring_of(site) == ring
    assert max(longest_pause_s(site, name, since) for name in site.members) < FAILURE_TIMEOUT_S

    assert "dev vpn0" in site.follow(steps)
    site.shell("n3", f"ip route del {route}")
    site.assert_healthy()
