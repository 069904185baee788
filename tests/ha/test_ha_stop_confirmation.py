"""OWN-42: a proposed payload that was running before its unit is confirmed when it stops with the unit."""

import pytest
import trio
from test_ha_supervisors import EARLIER, SHOP, START, UNIT, confirmed, host, look, of_shop, report_of, unit_of

from totemd.ha.core.model.observation import CLEAR
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner.supervisors import engines, guards
from totemd.ha.runner.supervisors.claims import Supervisor
from totemd.ha.runner.supervisors.confirmation import Sighting, confirmed_by_stop
from totemd.ha.runner.systemd import Systemd, UnitState
from totemd.ha.runner.unit_group import UnitGroup

__all__ = ["host"]

WEB, DB, SHOP_WEB = map(PayloadName.parse, ("docker:web", "docker:db", "compose:shop/web"))


@pytest.mark.parametrize(
    ("ended", "proposed", "running", "expected"),
    [
        (Sighting((WEB,), 1), {WEB, DB}, {DB}, {WEB}),
        (Sighting((SHOP_WEB, WEB), 1), {SHOP_WEB, WEB}, (), {SHOP_WEB}),
        (Sighting((SHOP_WEB, WEB), 1), {WEB}, {SHOP_WEB}, {WEB}),
        (Sighting((SHOP_WEB, WEB), 1), {SHOP_WEB}, {SHOP_WEB, DB}, set()),
        (Sighting((WEB,), 1), {DB}, (), set()),
        (Sighting((WEB,), 1, is_guarded=True), {WEB}, (), set()),
    ],
)
def test_a_stop_confirms_only_what_is_proposed_has_wholly_ended_and_is_nobody_elses(ended, proposed, running, expected):
    assert confirmed_by_stop([ended], proposed, running) == expected


def adopt(host, unit):
    """Manage an active unit whose containers ran before it, and store the pin."""
    host.start = START
    supervised = host.manage(unit)
    assert report_of(supervised).may_return
    supervised.recall(report_of(supervised).payloads, [UNIT])
    look(supervised)
    environment = ServiceFiles("app").environment
    environment.parent.mkdir(parents=True, exist_ok=True)
    environment.touch()
    return supervised


def end(host, name, labels=None):
    for pid, (other, _) in host.processes.items():
        if other == name:
            host.processes[pid] = "ended", 0
    host.container(name, labels, running=False)


def stop_unit(host, supervised, command):
    stop = supervised.begin_stop(UNIT)
    command()
    host.start = None
    supervised.end_stop(UNIT, stop)
    return trio.run(supervised.observe)


def assert_pin_stays(supervised):
    assert not report_of(supervised).lifts_pin
    assert not any(payload.is_confirmed for payload in report_of(supervised).payloads)
    assert UNIT not in guards.read_claims()


def test_what_stops_with_the_unit_is_guarded_and_lifts_the_pin_and_a_bystander_is_not(host):
    host.run("web", EARLIER)
    host.run("bystander", EARLIER)
    supervised = adopt(host, unit_of("docker start web"))
    assert stop_unit(host, supervised, lambda: [end(host, "web"), end(host, "bystander")]) == CLEAR
    assert report_of(supervised) == ManagedUnit(UNIT, lifts_pin=True, payloads=confirmed("docker:web"))
    assert host.skipped_by_docker() == {"web"}


def test_a_project_is_confirmed_without_compose_after_its_containers_and_files_are_gone(host):
    config = host.run("db", EARLIER, of_shop("db"))
    supervised = adopt(host, unit_of("docker-compose up -d", **host.compose(SHOP)))
    calls = host.calls("docker-compose")

    def down_and_unmount():
        end(host, "db")
        config.unlink()
        (host.root / "shop/compose.yaml").unlink()

    assert stop_unit(host, supervised, down_and_unmount) == CLEAR
    assert report_of(supervised) == ManagedUnit(UNIT, lifts_pin=True, payloads=confirmed("compose:shop/db"))
    assert host.calls("docker-compose") == calls


@pytest.mark.parametrize("case", ["goes on", "is restarted", "is about to be restarted", "ended before", "ends later"])
def test_what_does_not_stop_with_the_unit_is_not_confirmed(host, case):
    host.run("web", EARLIER)
    supervised = adopt(host, unit_of("docker start web"))
    if case == "ended before":
        end(host, "web")
    stop = supervised.begin_stop(UNIT)
    if case.endswith("restarted"):
        end(host, "web")
        host.container("web")
    if case == "is restarted":
        host.run("web", 100)
    host.start = None
    supervised.end_stop(UNIT, stop)
    if case == "ends later":
        end(host, "web")
    assert trio.run(supervised.observe) == CLEAR
    assert_pin_stays(supervised)
    end(host, "web")
    look(supervised)
    assert_pin_stays(supervised)


def test_what_another_service_has_claimed_meanwhile_is_not_confirmed(host):
    host.run("web", EARLIER)
    supervised = adopt(host, unit_of("docker start web"))
    host.manage(unit_of("true", "other.service"), "docker:web", service="other")
    stop_unit(host, supervised, lambda: end(host, "web"))
    assert_pin_stays(supervised)


def test_a_silent_engine_confirms_nothing(host, monkeypatch):
    host.run("web", EARLIER)
    supervised = adopt(host, unit_of("docker start web"))
    monkeypatch.setattr(engines, "find", lambda _: engines.Found([], {Supervisor.PODMAN}, set()))
    assert stop_unit(host, supervised, lambda: end(host, "web")) == CLEAR
    assert_pin_stays(supervised)


@pytest.mark.parametrize("other", ["docker start db", "docker run -d --restart always image"])
def test_the_pin_stays_for_what_else_may_return(host, other):
    host.run("web", EARLIER)
    host.run("db", EARLIER)
    script = host.write("start", f"#!/bin/sh\ndocker start web\n{other}\n")
    supervised = adopt(host, unit_of(f"sh {script}"))
    stop_unit(
        host, supervised, lambda: [end(host, "web"), end(host, "db") if "run" in other else None, script.unlink()]
    )
    assert confirmed("docker:web")[0] in report_of(supervised).payloads
    assert not report_of(supervised).lifts_pin


def test_the_pin_stays_until_the_guard_is_loaded(host):
    host.run("web", EARLIER)
    supervised = adopt(host, unit_of("docker start web"))
    host.program("systemctl", "exit 1")
    stop_unit(host, supervised, lambda: end(host, "web"))
    assert not report_of(supervised).lifts_pin
    host.program("systemctl")
    look(supervised)
    assert report_of(supervised) == ManagedUnit(UNIT, lifts_pin=True, payloads=confirmed("docker:web"))


@pytest.mark.parametrize("active", ["inactive", "deactivating"])
def test_only_a_finished_stop_confirms(host, monkeypatch, active):
    async def run_stop_job(_unit, state, _limit_s):
        end(host, "web")
        host.start = None
        state.update(active, "", active == "deactivating")

    host.run("web", EARLIER)
    unit = unit_of("docker start web")
    group = UnitGroup(Systemd(lambda: None, lambda _: None))
    group.supervised = adopt(host, unit)
    monkeypatch.setattr(group, "_run_stop_job", run_stop_job)
    trio.run(group._stop_unit, unit, UnitState(), 1)
    look(group.supervised)
    assert (report_of(group.supervised).payloads == confirmed("docker:web")) == (active == "inactive")
