"""`totemctl replace-corosync --now` with failures between stopping one daemon and starting the other."""

import signal
from argparse import Namespace

import pytest

from totemd.cli import replace_corosync as module
from totemd.cli.corosync_stack import Resources, Votes
from totemd.daemon.clients import qb_memory
from totemd.presentation.terminal.command import CommandError

pytestmark = pytest.mark.realtime

UNITS = ("corosync.service", "pacemaker.service")


@pytest.fixture
def machine(monkeypatch):
    """Mock systemd, and yield the list of requests made to it."""
    asked = []

    def systemctl(*words):
        asked.append(words)
        return ""

    monkeypatch.setattr(module, "_systemctl", systemctl)
    monkeypatch.setattr(module, "_runs", lambda unit: unit in UNITS)
    monkeypatch.setattr(module, "is_enabled", lambda unit: unit in UNITS)
    monkeypatch.setattr(module, "_check_configuration", lambda *, undo: None)
    monkeypatch.setattr(module, "dependents", lambda *units: [])
    monkeypatch.setattr(module, "_check_units", lambda: None)
    monkeypatch.setattr(module, "resources", lambda: None)
    monkeypatch.setattr(module, "_wait_for_rejoin", lambda before, pacemaker, undo: None)
    monkeypatch.setattr(module, "replaces_corosync", lambda: False)
    monkeypatch.setattr(module, "votes", lambda: Votes(3, 2, 1, quorate=True, survives_alone=False))
    monkeypatch.setattr(module, "_install_replacement", lambda: asked.append(("take",)) or {})
    monkeypatch.setattr(module, "_restore_corosync", lambda: asked.append(("give",)) or {})
    handlers = [signal.getsignal(number) for number in (signal.SIGHUP, signal.SIGTERM)]
    yield asked
    assert [signal.getsignal(number) for number in (signal.SIGHUP, signal.SIGTERM)] == handlers


def run(*, undo=False, now=True, force=True):
    return module.replace_corosync(Namespace(undo=undo, now=now, force=force, json=False))


def test_stopped_units_are_restarted_even_if_output_is_closed(machine, monkeypatch):
    said = []

    def progress(arguments, text):
        if said:
            raise BrokenPipeError
        said.append(text)

    monkeypatch.setattr(module, "progress", progress)
    assert run() == 0
    assert machine == [("stop", *reversed(UNITS)), ("take",), ("enable", UNITS[0]), ("start", *UNITS)]


def test_proxmoxs_managers_stop_first_and_running_dependents_start_last(machine, monkeypatch):
    units = ("corosync.service", "pve-ha-crm.service", "pve-ha-lrm.service")
    monkeypatch.setattr(module, "_runs", lambda unit: unit in (*units, "app.service"))
    monkeypatch.setattr(module, "dependents", lambda *units: ["app.service", "idle.service"])
    run()
    assert machine[0] == ("stop", *reversed(units))
    assert machine[-1] == ("start", *units, "app.service")


def test_a_unit_that_requires_totemd_service_is_not_left_stopped(machine, monkeypatch):
    monkeypatch.setattr(module, "_runs", lambda unit: unit in ("totemd.service", "app.service"))
    monkeypatch.setattr(module, "dependents", lambda *units: ["app.service"] if "totemd.service" in units else [])
    monkeypatch.setattr(module, "check_no_locks", lambda: None)
    with pytest.raises(CommandError, match=r"app\.service"):
        run(force=False)
    assert machine == []


@pytest.mark.parametrize("maintenance", [False, True])
def test_the_result_says_how_to_end_maintenance_mode(machine, monkeypatch, capsys, maintenance):
    monkeypatch.setattr(module, "resources", lambda: Resources(frozenset({"hake"}), maintenance, here=0))
    run()
    assert ("--name maintenance-mode --update false" in capsys.readouterr().out) == maintenance


def test_a_change_that_fails_leaves_nothing_stopped(machine, monkeypatch):
    def fail():
        raise CommandError("no room")

    monkeypatch.setattr(module, "_install_replacement", fail)
    with pytest.raises(CommandError, match="no room"):
        run()
    assert machine[-1] == ("start", *UNITS)


def test_failed_daemon_start_suggests_a_working_undo(machine, monkeypatch):
    def systemctl(*words):
        machine.append(words)
        if words[0] == "start" and ("give",) not in machine:
            raise CommandError("systemctl start failed")
        return ""

    monkeypatch.setattr(module, "_systemctl", systemctl)
    with pytest.raises(CommandError, match="To switch this node back, run: totemctl replace-corosync --undo --now"):
        run()
    monkeypatch.setattr(module, "replaces_corosync", lambda: True)
    monkeypatch.setattr(module, "_runs", lambda unit: unit == UNITS[0])
    monkeypatch.setattr(module, "votes", lambda: None)
    assert run(undo=True) == 0
    assert machine[-1] == ("start", *UNITS)


@pytest.mark.parametrize("now", [False, True])
def test_a_host_on_which_pacemaker_could_not_connect_keeps_corosync(machine, monkeypatch, now):
    monkeypatch.setattr(qb_memory, "FUTEX_NUMBER", -1)
    with pytest.raises(CommandError, match="nothing was changed, because pacemaker"):
        run(now=now)
    assert machine == []


def test_such_a_host_that_has_switched_already_can_upgrade_and_switch_back(machine, monkeypatch):
    monkeypatch.setattr(qb_memory, "FUTEX_NUMBER", -1)
    monkeypatch.setattr(module, "replaces_corosync", lambda: True)
    monkeypatch.setattr(module, "print_result", lambda arguments: None)
    run(now=False)
    run(now=False, undo=True)
    assert machine == [("take",), ("give",)]
