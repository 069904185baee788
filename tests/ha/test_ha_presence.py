"""What the dead man's switch and a later runner can read about a service, and about its deadline."""

from itertools import product
from math import inf
from types import SimpleNamespace as Stub
from unittest.mock import AsyncMock, Mock

import pytest

from totemd.ha import deadlines, host_files
from totemd.ha.core.model.definitions import Resources
from totemd.ha.core.model.observation import (
    present,
)
from totemd.ha.deadlines import Deadline, Pulse
from totemd.ha.mounts import table
from totemd.ha.runner import cgroups
from totemd.ha.runner.activation import presence
from totemd.ha.runner.activation.presence import Leftover, Presence, read_leftovers
from totemd.ha.runner.footprint import Footprint

RESOURCES = Resources(("web.service",))


@pytest.fixture(autouse=True)
def host(tmp_path, monkeypatch):
    host = Stub(now=10.0, mounted=set(), bound=set(), started={}, remains="")
    host.deadman = Mock(release=AsyncMock())
    monkeypatch.setattr(host_files, "RUN", tmp_path)
    monkeypatch.setattr(deadlines, "clock", lambda: host.now)
    monkeypatch.setattr(presence, "clock", lambda: host.now)
    monkeypatch.setattr(table, "disks", lambda _: host.mounted)
    monkeypatch.setattr(table, "all_disks", lambda _: host.mounted | host.bound)
    monkeypatch.setattr(cgroups, "start_time", host.started.get)
    monkeypatch.setattr(Footprint, "remains", lambda _: host.remains)
    return host


@pytest.fixture
def service(host):
    group = Stub(escaped={}, scope=Stub(members=RESOURCES.units), needing_stop_command=list, observe=AsyncMock())
    return Presence(RESOURCES, Leftover(None, Footprint("web"), None), group, Mock(ips=[]), host.deadman)


def test_only_a_deadline_that_has_not_come_can_be_postponed(tmp_path):
    runner = Deadline(tmp_path / "deadline")
    assert (runner.at, runner.overdue_s) == (inf, 0.0)
    assert (tmp_path / "deadline").stat().st_mode & 0o777 == 0o600
    for before, after in product((9.0, 10.0, 11.0, inf), repeat=2):
        runner.at = before
        is_too_late = before in (9.0, 10.0) and after > before
        assert runner.move(after) != is_too_late
        switch = Deadline(tmp_path / "deadline")
        assert (switch.at, switch.overdue_s) == (after, 0.0)


def test_nested_actions_count_from_the_outermost(host):
    pulse = Pulse()
    pulse.seen_at = 1.0
    pulse.hangs_at = 2.0
    with pulse.acting():
        host.now = 11.0
        with pulse.acting():
            assert pulse.acting_since == 10.0
        assert pulse.acting_since == 10.0
    assert (pulse.seen_at, pulse.hangs_at, pulse.acting_since) == (1.0, 2.0, inf)


def test_a_later_runner_finds_the_deadline(service, host, tmp_path):
    for deadlines_in_turn in product((12.0, 15.0, inf), repeat=2):
        assert not service.is_killed
        host.deadman.reset_mock()
        for deadline in deadlines_in_turn:
            assert service.move_deadline(deadline)
            service.record()
            found = read_leftovers()["web"]
            assert found.resources == RESOURCES
            assert found.footprint.units == ["web.service"]
            assert (found.deadline.at, service.files.frozen.exists()) == (deadline, deadline == inf)
        assert [call.kwargs.get("is_new", True) for call in host.deadman.watch.mock_calls] == [True, False, False]
        service.is_killed = True
        assert service.clear() == 0.0
        assert list(tmp_path.iterdir()) == []
    assert service.clear() == 0.0


def successor(service, host):
    return Presence(RESOURCES, read_leftovers()["web"], service.group, Mock(ips=[]), host.deadman)


@pytest.mark.parametrize("event", ["", "a stop", "a kill", "the deadline"])
def test_a_later_runner_finds_a_service_intact_until_it_is_to_end(service, host, event):
    service.move_deadline(12.0)
    service.record()
    service.files.owner.touch()
    later = successor(service, host)
    if event == "a stop":
        service.close_guards()
    if event == "a kill":
        later.note_kill()
    host.now = 12.0 if event == "the deadline" else 11.9
    assert (later.deadline, later.is_intact) == (12.0, not event)


@pytest.mark.parametrize(
    ("renewed_at", "killed_at", "stopped_at", "expired_at"),
    [(11, 0, 13, None), (0, 11.9, 13, None), (0, 0, 11, None), (0, 0, 13, 12), (13, 14, 15, 12), (0, 13, 14, 12)],
)
def test_a_kill_that_the_core_has_not_made_is_found_out(service, host, renewed_at, killed_at, stopped_at, expired_at):
    service.move_deadline(12.0)
    service.record()
    later = successor(service, host)
    if host.now < renewed_at:
        host.now = renewed_at
        later.move_deadline(20.0)
    if host.now < killed_at:
        host.now = killed_at
        later.note_kill()
    host.now = stopped_at
    later.clear()
    assert later.expired_at == expired_at


@pytest.mark.parametrize(("switch_has_acted", "overdue_s"), [(True, 0.0), (False, 18.0)])
def test_a_late_runner_reports_an_overrun_unless_the_switch_has_acted(service, host, switch_has_acted, overdue_s):
    service.move_deadline(12.0)
    service.record()
    if not switch_has_acted:
        service.files.owner.touch()
    host.now = 30.0
    service.close_guards()
    assert not service.files.owner.exists()
    assert not service.move_deadline(40.0)
    service.note_active()
    assert service.clear() == overdue_s


def test_a_disk_stays_recorded_unless_it_was_first_the_source_of_a_bind_mount(service, host):
    for mounted, bound, recorded in [("a", "h", "a"), ("bh", "", "ab"), ("", "", "ab")]:
        host.mounted = set(mounted)
        host.bound = set(bound)
        service.record()
        assert read_leftovers()["web"].footprint.disks == list(recorded)


def test_an_escaped_process_stays_recorded_until_it_ends_or_its_pid_is_reused(service, host):
    service.group.escaped["web.service"] = {1: 100, 2: 200, 3: 300}
    service.record()
    service.group.escaped.clear()
    host.started.update({1: 100, 2: 201})
    assert service.footprint().escaped == [(1, 100)]


def test_a_later_runner_knows_which_units_have_escaped_processes(service, host):
    escaped = {"web.service": {1: 100, 2: 200}, "db.service": {3: 300}}
    service.group.escaped.update(escaped)
    service.record()
    service.group.escaped = {}
    assert successor(service, host).group.escaped == escaped


@pytest.mark.trio
async def test_a_service_has_stopped_only_when_every_part_has(service, host):
    for unit, mount, address, killing, spared in product(("", "remains"), repeat=5):
        service.group.observe.return_value = present(unit)
        service.group.needing_stop_command = spared.split
        service.addresses.remains.return_value = address
        host.remains = mount
        host.deadman.release.return_value = not killing
        host.now = 10.0
        service.move_deadline(12.0)
        service.record()
        host.now = 15.0
        assert (await service.observe()).is_present == any((unit, mount, address, killing))
        assert service.clear() == (3.0 if unit and spared else 0.0)
