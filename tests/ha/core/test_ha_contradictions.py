"""Which definitions count when they contradict themselves or each other (OWN-37)."""

import pytest

from totemd import __version__
from totemd.documents import encode
from totemd.ha.core.model.contradictions import idle_setting
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS
from totemd.ha.core.model.reports import NodeReport
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.placing.placement import Placement
from totemd.ha.settings import BLANK, with_values
from totemd.ownership.rules import Contender, OwnerRecord, Setup, Terms


def service(name, **values):
    return with_values(BLANK, {"units": (f"{name}.service",), **values})


def ran(definition, instance="runner"):
    return OwnerRecord(Contender(instance, 1), Terms(), ran_on=1, ran_with=Setup(definition.resources.checksum))


def snapshot(definitions, owners=None, version=__version__):
    """The files get their versions in the order of `definitions`."""
    documents = {f"{DEFINITIONS}/{name}": one for name, one in definitions.items()}
    documents |= {f"{OWNERS}/{name}": one for name, one in (owners or {}).items()}
    documents[f"{NODES}/1"] = NodeReport("runner", version=__version__)
    documents[f"{NODES}/2"] = NodeReport("other", version=version)
    return Snapshot({path: (number, encode(one)) for number, (path, one) in enumerate(documents.items(), 1)})


@pytest.mark.parametrize(
    "idle", [{"apart_from": ("web",)}, {"failback": True}, {"prefer": (1,), "allow": (2,)}, {"address_last": True}]
)
def test_a_setting_without_effect_is_named_but_holds_nothing_back(idle):
    web = service("web", **idle)
    assert idle_setting("web", web)
    assert snapshot({"web": web}).definitions == {"web": web}


@pytest.mark.parametrize("fault", [{"after": ("gone",)}, {"after": ("web",)}])
def test_a_fault_holds_back_only_what_has_not_run_with_these_parts(fault):
    web = service("web", **fault)
    for owners in ({}, {"web": ran(service("other"))}):
        held = snapshot({"web": web}, owners)
        assert (held.definitions, list(held.invalid), held.user_of("web.service")) == ({}, [f"{DEFINITIONS}/web"], "")
    of_release_0_4 = OwnerRecord(Contender("runner", 1), Terms())
    for record in (ran(web), ran(web, ""), of_release_0_4):
        kept = snapshot({"web": web}, {"web": record})
        assert (kept.definitions, kept.invalid, list(kept.contradictions)) == ({"web": web}, {}, ["web"])


def test_a_long_cycle_holds_back_its_dependents_but_no_others():
    ring = {f"s{number}": service(f"s{number}", after=(f"s{(number + 1) % 990}",)) for number in range(990)}
    others = {"top": service("top", after=("s5", "free")), "free": service("free", apart_from=("removed",))}
    assert list(snapshot(ring | others).definitions) == ["free"]


def test_two_paths_to_one_service_are_no_cycle():
    after = {"a": ("b", "c"), "b": ("d",), "c": ("d",), "d": ()}
    assert not snapshot({name: service(name, after=needed) for name, needed in after.items()}).invalid


def test_a_watchdog_clash_is_the_fault_of_the_newcomer():
    services = {"short": service("short", watchdog_s=10), "slow": service("slow", watchdog_s=60, stop_s=30.0)}
    assert list(snapshot(services).definitions) == ["short"]
    assert list(snapshot(services, {"slow": ran(services["slow"])}).definitions) == ["slow"]


@pytest.mark.parametrize(("stop_s", "valid"), [(29.0, ["short", "slow"]), (29.5, ["short"])])
def test_the_watchdog_must_be_a_second_longer_than_every_stop(stop_s, valid):
    services = {"short": service("short", watchdog_s=30), "slow": service("slow", watchdog_s=60, stop_s=stop_s)}
    assert list(snapshot(services).definitions) == valid


@pytest.mark.parametrize(("allowed", "stays"), [(2, False), (99, True)])
def test_an_excluded_owner_stays_only_if_no_allowed_node_is_there(allowed, stays):
    web = service("web", allow=(allowed,))
    placement = Placement(snapshot({"web": web}, {"web": ran(web)}), {"runner": 1, "other": 2}, "web", web)
    assert placement.eligibility.is_allowed(1) == stays


def test_a_part_stays_with_the_service_that_ran_with_it():
    web = service("web")
    services = {"copy": web, "web": web}
    assert list(snapshot(services).definitions) == ["copy"]
    assert list(snapshot(services, {"web": ran(web, "")}).definitions) == ["web"]
    assert list(snapshot(services, {"copy": ran(web, ""), "web": ran(web)}).definitions) == ["web"]


@pytest.mark.parametrize("instance", ["runner", ""])
def test_a_copy_does_not_win_when_the_service_gets_other_parts(instance):
    web = service("web")
    services = {"copy": web, "web": service("web", addresses=("192.0.2.10/24",))}
    assert list(snapshot(services, {"web": ran(web, instance)}).definitions) == ["web"]


def test_a_stopped_service_keeps_its_part_from_a_running_one():
    services = {"thief": service("web"), "web": service("web")}
    owners = {"thief": ran(service("thief")), "web": ran(service("web"), "")}
    assert list(snapshot(services, owners).definitions) == ["web"]


def test_a_definition_that_is_held_back_takes_no_part_from_a_later_one():
    """A command sees these parts as free."""
    assert list(snapshot({"orphan": service("web", after=("gone",)), "web": service("web")}).definitions) == ["web"]


def test_the_age_alone_decides_while_a_stored_report_is_too_old():
    """So it does in release 0.6, and all runners must agree."""
    services = {"thief": service("web"), "web": service("web"), "orphan": service("orphan", after=("gone",))}
    found = snapshot(services, {"thief": ran(service("thief")), "web": ran(service("web"))}, "0.5.0")
    assert (list(found.definitions), list(found.contradictions)) == (["thief", "orphan"], ["orphan"])
