"""The forecast, the warnings about memory and the rebalance, through the commands."""

import json
from collections import Counter
from functools import partial

import pytest

import service_site
from totemd.ha.core.node.runner import Runner
from totemd_lab.loopback import retry_until

pytestmark = [pytest.mark.realtime, pytest.mark.forked, pytest.mark.long, pytest.mark.slow]


@pytest.fixture
def small_site(site, monkeypatch):
    """Each host has 10 GiB for services."""
    monkeypatch.setattr(service_site, "Runner", partial(Runner, memory_mib=10 * 1024))
    for host in site.hosts:
        host.halt()
        host.boot()
    return site


def result(site, line, status=0):
    return json.loads(site.ctl(f"{line} --json", status).out)


def loads(site):
    return sorted(Counter(service["node"] for service in site.services().values()).values())


def lacking_memory(site):
    """Return the nodes and the command of each finding about a node that lacks memory now."""
    first = result(site, "why", None)
    findings = [first, *first["others"]]
    short = [one for one in findings if one["code"] == "service_failover.overcommitted"]
    return [(one["nodes"], one["action"]["command"]) for one in short]


def test_a_failure_is_foreseen_and_changes_nothing(site):
    site.changes("service add db --unit db --allow hake --grace 60")
    site.changes("service add app --unit app --prefer hake --after db --grace 60")
    site.changes("service add web --unit web --prefer hake,tope --grace 60")
    site.changes("service add other --unit other --prefer ling --grace 60")
    done = result(site, "node drain hake --dry-run --as-failure")
    forecast = done["forecast"]
    assert (forecast["quorum"]["kept"], forecast["files"]["writable"], done["changed"]) == (True, True, False)
    rows = [(row["name"], row["outcome"], row["nodeid"], row["lack"]) for row in forecast["services"]]
    assert rows == [("app", "down", None, "service"), ("db", "down", None, "node"), ("web", "moves", 3, "")]
    text = site.ctl("node drain hake --dry-run --as-failure").out
    assert all(row["text"] in text for row in forecast["services"])
    assert {name: one["lack"] for name, one in site.services().items()} == {row[0]: row[3] for row in rows} | {
        "other": ""
    }
    site.ctl("node drain hake --dry-run", 1)
    site.ctl("node drain cod --dry-run --as-failure", 1)
    for options in ("", "--dry-run --live", "--dry-run --cancel"):
        site.ctl(f"node drain hake --as-failure {options}", 64)
    assert site.active() == ["hake"]
    assert result(site, "service list")["drained"] == []


@pytest.mark.parametrize(("count", "size", "cure"), [(3, "6G", "move"), (6, "4G", "rebalance")])
def test_a_drain_that_overcommits_says_so_and_health_has_the_cure(small_site, count, size, cure):
    site = small_site
    for number in range(count):
        site.changes(f"service add s{number} --unit s{number} --memory {size} --grace 60")
    assert lacking_memory(site) == []
    rehearsed = result(site, "node drain hake --dry-run")
    assert rehearsed["warnings"][0] in site.ctl("node drain hake --dry-run").err
    drained = result(site, "node drain hake")
    assert (drained["forecast"], drained["warnings"]) == (rehearsed["forecast"], rehearsed["warnings"])
    foreseen = {short["nodeid"]: short["missing_mib"] for short in rehearsed["forecast"]["memory"]}
    assert foreseen == {short["nodeid"]: short["missing_mib"] for short in drained["overcommitted"]} != {}
    assert lacking_memory(site) == [([nodeid], "") for nodeid in foreseen]

    if cure == "rebalance":
        site.ctl("node drain ling")
        site.ctl("node undrain ling")
    site.ctl("node undrain hake")
    ((_, command),) = lacking_memory(site)
    assert command.split()[:3] == ["totemctl", "service", cure]
    site.ctl(command.removeprefix("totemctl "))
    assert lacking_memory(site) == []
    assert loads(site) == [count // 3] * 3


def test_the_command_that_undrain_names_spreads_the_services(site):
    for number in range(6):
        site.changes(f"service add s{number} --unit s{number} --grace 60")
    site.changes("service add fixed --unit fixed --allow ling,tope --prefer ling --grace 60")
    site.ctl("node drain hake")
    command = site.ctl("node undrain hake").out.split("`")[1].removeprefix("totemctl ")
    before = site.services()
    rehearsed = result(site, f"{command} --dry-run")
    assert rehearsed["changed"]
    assert site.services() == before
    assert result(site, command)["plan"] == rehearsed["plan"]
    after = site.services()
    moved = {name: after[name]["nodeid"] for name in after if after[name]["token"] != before[name]["token"]}
    assert moved == {move["name"]: move["nodeid"] for move in rehearsed["plan"]}
    assert (len(moved), loads(site), after["fixed"]["node"]) == (2, [2, 2, 3], "ling")
    assert not site.changes(command)
    site.changes("service maintenance on")
    site.ctl(command, 1)


def test_a_standby_whose_disk_would_prevent_the_takeover_is_not_ready_until_it_works_again(site):
    def status():
        web = site.services()["web"]
        return web["lack"], web["failing_disks"], [node["name"] for node in web["nodes"] if node["ready"]]

    site.changes("service add web --unit web --prefer hake --grace 60")
    directory = site.ling.store.state
    # The store sees that its directory is gone, and would not start again.
    hidden = directory.rename(directory.with_name("hidden"))
    try:
        retry_until("the fault shows", lambda: status() == ("replicas", [2], ["tope"]))
        forecast = result(site, "node drain hake --dry-run --as-failure")["forecast"]
        assert (forecast["files"]["writable"], forecast["services"][0]["outcome"]) == (False, "down")
        codes = [one["code"] for one in result(site, "health", None)["checks"] if one["id"] == "service_failover"]
        assert codes == ["service_failover.disks"]
    finally:
        hidden.rename(directory)
    retry_until("the fault ends", lambda: status() == ("", [], ["ling", "tope"]))
