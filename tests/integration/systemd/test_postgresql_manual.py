"""The commands of docs/postgresql.md, run as printed on booted hosts, and the faults that the page describes."""

import time
from contextlib import ExitStack

import pytest

from totemd_lab import faults
from totemd_lab.console import steps
from totemd_lab.postgresql.hosts import PAGE, Database, build_packages
from totemd_lab.witnessed.hosts import NODES, WITNESS, other

pytestmark = [pytest.mark.root, pytest.mark.systemd, pytest.mark.timeout(2400)]

TTL_S = 20
OUTAGE_S = TTL_S + 8
"""Long enough for the leader key to expire, and for the standby to act on that."""


def settle(site):
    """Wait until any host may fail, check what the clients have seen, and return the primary."""
    site.wait_for_ring()
    primary = site.wait_for_standby()
    site.wait_for_write(WITNESS, time.monotonic())
    assert not list(site.violations())
    return primary


def assert_stayed_primary(site, primary, since):
    site.wait_for_write(primary, time.monotonic())
    assert {is_primary for *_, is_primary in site.observed(primary, "role", since)} == {True}


def check_python(site):
    """Check that Patroni runs on Debian's Python, with Debian's msgpack on the one server that has it."""
    for node in NODES:
        process = "/proc/" + site.shell(node, "systemctl show --value --property=MainPID patroni").strip()
        assert site.shell(node, f"readlink {process}/exe") == site.shell(node, "readlink -f /usr/bin/python3")
        assert ("/dist-packages/msgpack/" in site.shell(node, f"cat {process}/maps")) == (node == NODES[0])


def check_rights(site):
    for command in ("get /patroni/main/config", "put /patroni/main/failover", "mv /patroni /other"):
        assert "may not" in site.shell("hake", f"runuser -u nobody -- totemctl files {command}", check=False)
    assert "Leader" in site.shell("ling", "runuser -u postgres -- patronictl -c /etc/patroni/config.yml list")


def switch_over(site):
    primary = settle(site)
    site.follow(*steps(PAGE, "Switch over"))
    site.wait_for_write(other(primary), time.monotonic())
    assert settle(site) == other(primary)


def lose_primary(site, fault):
    primary, began = settle(site), time.monotonic()
    with fault(site, site.node(primary)):
        failover_s = site.wait_for_write(other(primary), began)
        address_s = site.wait_for_write(WITNESS, began + failover_s) + failover_s
    print(f"{fault.__name__} {primary}: promoted after {failover_s:.1f} s, at the address after {address_s:.1f} s")
    assert settle(site) == other(primary)


def lose_other_host(site, fault, role):
    primary, began = settle(site), time.monotonic()
    with fault(site, site.node(WITNESS if role == "witness" else other(primary))):
        time.sleep(OUTAGE_S)
        site.wait_for_write(primary if role == "witness" else WITNESS, time.monotonic())
    assert settle(site) == primary
    assert_stayed_primary(site, primary, began)


def restart_daemons(site):
    for unit in ("totemd-files", "totemd"):
        primary, began = settle(site), time.monotonic()
        site.shell(primary, f"systemctl restart {unit}")
        assert settle(site) == primary
        assert_stayed_primary(site, primary, began)
    began = time.monotonic()
    site.shell(primary, "systemctl kill --kill-whom=main --signal=KILL patroni")
    time.sleep(OUTAGE_S)
    assert settle(site) == primary
    assert_stayed_primary(site, primary, began)


def stop_totemd(site, nodes):
    """Check that the primary stays through an outage of totemd on `nodes`."""
    primary, began = settle(site), time.monotonic()
    for node in nodes:
        site.shell(node, "systemctl stop totemd totemd-files")
    time.sleep(OUTAGE_S)
    assert_stayed_primary(site, primary, began)
    for node in nodes:
        site.shell(node, "systemctl start --no-block totemd totemd-files")
    assert settle(site) == primary
    assert_stayed_primary(site, primary, began)


def pause_and_failsafe(site):
    pause, resume = steps(PAGE, "Maintenance of PostgreSQL")
    assert "Success" in site.follow(pause)
    stop_totemd(site, [settle(site)])
    assert "Success" in site.follow(resume)

    site.follow(*steps(PAGE, "Maintenance of totemd"))
    site.wait(
        "failsafe mode is on",
        lambda: "ling" in site.shell("hake", "totemctl files get /patroni/main/failsafe", check=False),
    )
    stop_totemd(site, [settle(site)])
    stop_totemd(site, NODES)


def test_no_fault_loses_a_transaction_or_makes_two_primaries(tmp_path):
    with ExitStack() as stack:
        site = Database(stack, build_packages(stack))
        stack.callback(site.save_journals, tmp_path)
        site.start_database()
        site.add_address()
        check_python(site)
        check_rights(site)
        switch_over(site)
        for fault in (faults.powered_off, faults.cut_off):
            # The standby takes over last, so each host has its turn.
            lose_other_host(site, fault, "standby")
            lose_other_host(site, fault, "witness")
            lose_primary(site, fault)
        restart_daemons(site)
        pause_and_failsafe(site)
        print(sum(len(site.observed(name, "write")) for name in (*NODES, WITNESS)), "acknowledged transactions")
