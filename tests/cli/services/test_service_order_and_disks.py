"""The commands for services that start after others, or that have a disk."""

import re

import pytest

from totemd.client import open_files
from totemd.documents import decode, encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ownership.rules import OwnerRecord
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long, pytest.mark.slow]

ACCEPT = "--acknowledge unfenced:disk.mount"
UNFENCED_CAUSE = "disk.mount has a disk that two hosts can write"


def add_chain(site):
    for name, options in (("db", ""), ("app", "--after db"), ("web", "--after app")):
        site.changes(f"service add {name} --unit {name} --prefer hake --grace 60 {options}")


def states(site):
    return {name: one["state"] for name, one in site.services().items()}


def times(site, name="db"):
    terms = site.services()[name]["definition"]["terms"]
    return terms["grace_s"], terms["stop_s"]


def test_a_broken_order_is_refused_and_the_advice_works(site):
    add_chain(site)
    assert "Starts after:   db" in site.ctl("service status app").out
    assert "db after web after app after db" in site.ctl("service set db --after web --force", 1).err
    assert "itself" in site.ctl("service set db --after db", 1).err
    assert "no service 'bd'" in site.ctl("service set app --after bd", 1).err
    assert "needs both" in site.ctl("service set app --address-last", 1).err
    site.changes("service set web --after app,db")
    commands = site.ctl("service remove db", 1).err.split("`")[1::2]
    assert set(states(site).values()) == {"running"}
    for command in commands:
        site.changes(command.removeprefix("totemctl "))
    assert site.changes("service remove db")
    assert site.services()["web"]["definition"]["after"] == ["app"]


def test_commands_name_a_stopped_service_instead_of_waiting_for_it(site):
    add_chain(site)
    assert "app could not restart or fail over" in site.ctl("service stop db").err
    assert "starts after db, which is stopped" in site.ctl("health", None).out
    for line in ("service move app", "service restart app", "service set app --unit b", "node drain hake"):
        assert "cannot start again without db, which is stopped" in site.ctl(line, 1).err
    assert site.hake.workloads["app"].stops == 0
    for name in ("app", "web"):
        site.changes(f"service stop {name}")
        assert f"{name} waits for db, which is stopped" in site.ctl(f"service start {name} --timeout 30").err
    assert "late waits for db" in site.ctl("service add late --unit late --after web --grace 60 --timeout 30").err
    assert "late cannot start before db runs, and db is stopped" in site.ctl("health", None).out
    site.changes("service start db")
    site.changes("service start late")
    assert set(states(site).values()) == {"running"}
    site.changes("node drain hake")
    assert all(one["state"] == "running" and one["node"] != "hake" for one in site.services().values())


def wait_for_takeover(site, *, automatic):
    """Wait until the owner's record and the status both say so."""

    def agree():
        with open_files(site.tope.store.socket) as files:
            record = decode(OwnerRecord, files.get(f"{OWNERS}/db").data)
        service = site.services()["db"]
        return {record.terms.allows_takeover, not service["no_takeover"]} == {automatic}

    retry_until("the mode of the takeover", agree)


def test_an_unfenced_disk_runs_and_moves_but_is_not_taken_over_and_the_advice_works(site):
    add = "service add db --unit disk.mount --prefer hake"
    assert UNFENCED_CAUSE in site.ctl(f"{add} --dry-run").out
    advice = re.search(rf"{UNFENCED_CAUSE}.*`", site.ctl(f"{add} --no-wait").err)[0]
    assert not site.changes(add)
    site.changes("service move db ling")
    for command in ("service status db", "health"):
        assert advice in " ".join(site.ctl(command, None).out.split())
    watchdog, _, accept = advice.replace("totemctl ", "").replace("SECONDS", "30").split("`")[1::2]
    for cure, relapse in ((watchdog, "service set db --clear watchdog"), (accept, f"{accept} --undo")):
        site.changes(cure)
        wait_for_takeover(site, automatic=True)
        site.changes(relapse)
        wait_for_takeover(site, automatic=False)
    site.ling.halt()
    retry_until("the loss", lambda: states(site) == {"db": "lost"})
    assert UNFENCED_CAUSE in site.services()["db"]["reason"]
    site.changes("service takeover db --yes")
    assert site.services()["db"]["node"] == "hake"


def test_each_new_disk_needs_a_watchdog_or_an_acknowledgement_to_fail_over(site):
    add = "service add db --unit disk.mount"
    done = site.ctl(f"{add} {ACCEPT}")
    assert ("Failover: starts 20.9 s" in done.out, "[unfenced:" in done.err, times(site)) == (True, False, (10, 10))
    assert not site.changes(f"{add} {ACCEPT}")
    assert not site.changes(f"{add} --replace")
    more = "service set db --unit disk.mount --unit b-disk.mount"
    assert UNFENCED_CAUSE in site.ctl(more).err
    wait_for_takeover(site, automatic=False)
    site.changes(f"{more} --watchdog 5")
    assert times(site) == (10, 4)
    assert UNFENCED_CAUSE in site.ctl("service set db --clear watchdog").err
    site.changes("service set db --clear watchdog --clear stop-timeout --acknowledge unfenced:b-disk.mount")
    wait_for_takeover(site, automatic=True)
    assert times(site) == (10, 10)


def test_a_guest_gets_the_longer_defaults_and_a_stored_service_keeps_its_own(site):
    for kind in ("qemu", "nspawn", "podman"):
        site.changes(f"service add {kind} --unit ha-{kind}@a.service --stop-timeout 2")
        assert times(site, kind) == (10, 2)
    with open_files(site.tope.store.socket) as files:
        files.put(f"{DEFINITIONS}/db", encode(Definition(Resources(("disk.mount",)))))
    retry_until("the warning", lambda: "disk.mount has a disk" in site.ctl("health", None).out)
    assert not site.changes("service add db --unit disk.mount")
    site.changes("service set db --unit disk.mount --unit db")
    assert times(site) == (3, 2)
    wait_for_takeover(site, automatic=False)
    assert "[unfenced:disk.mount, acknowledged]" in site.ctl("service acknowledge db unfenced:disk.mount").out
    site.changes("service set db --clear grace --clear stop-timeout")
    assert times(site) == (10, 10)
    for watchdog in (6, 4):
        site.changes(f"service set db --watchdog {watchdog}")
        assert times(site) == (10, watchdog - 1)
    assert site.changes("service acknowledge db unfenced:disk.mount --undo")
    assert UNFENCED_CAUSE in site.ctl("service set db --clear watchdog").err


def test_a_mount_that_no_allowed_node_has_examined_gets_the_times_of_a_disk(site):
    site.hake.faults.add("buggy")
    add = "service add db --unit a.mount --force --no-wait"
    assert site.changes(f"{add} --dry-run")
    assert site.changes(f"{add} --allow hake")
    assert times(site) == (10, 10)


def test_an_add_can_be_repeated_after_the_watchdog_that_shortened_its_stop_has_gone(site):
    site.changes("service add a --unit a --watchdog 5 --grace 60")
    add = "service add db --unit disk.mount --watchdog 30"
    site.changes(add)
    site.changes("service remove a")
    assert (site.changes(add), times(site)) == (False, (10, 4))
