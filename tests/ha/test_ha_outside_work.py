"""Work that a unit hands to another program gets a warning, and what merely begins at the same moment gets none."""

import os
import signal
import subprocess
import time

import pytest
import trio
from unit_models import make_unit
from watching import watched

from totemd.ha.runner import escapes, launches
from totemd.ha.runner.hazards import outside_work
from totemd.ha.runner.scope import Member, Role
from totemd.ha.runner.systemd import UnitState
from totemd.host.processes import ProcessStat, monotonic_s
from totemd.ownership.states import State
from totemd.record import replace

SERVER = 50
NEW = 60
FORK = 0x40
ROUTE = "/usr/sbin/ip route add 203.0.113.0/24 dev eth0"


class Host(launches.Processes):
    """A unit starts from second 1000 to second 1002, beside an old server."""

    def __init__(self, server_began_s=10):
        super().__init__()
        self.stats.clear()
        self.children.clear()
        self._details = {}
        self.add(1, "systemd", parent=0, began_s=0, unit="init.scope")
        self.add(SERVER, "server", parent=1, began_s=server_began_s, environ=["LANG=C"])

    def add(
        self, pid, command, *, parent=SERVER, began_s=1001, unit="server.service", flags=0, environ=(), name="", tty=0
    ):
        name = name or os.path.basename(command.split()[0])
        ticks = round((began_s - monotonic_s(0)) * os.sysconf("SC_CLK_TCK"))
        self.stats[pid] = ProcessStat(f"{pid} ({name}) S {parent} 0 0 {tty} 0 {flags} {'0 ' * 12}{ticks}".encode())
        self.children[parent].append(pid)
        self._details[pid] = {"cmdline": command.split(), "environ": list(environ), "units": unit.split()}

    def strings(self, pid, file):
        return self._details[pid][file]

    def units(self, pid):
        return self._details[pid]["units"]

    def suspects(self, line, began_s=1000):
        """Return each suspect, with whether it is linked."""
        start = launches.Start(began_s, 1002, "c0ffee", [line], {"app.service", "part.service"})
        return {suspect.pid: suspect.is_linked for suspect in launches.suspects(self, start)}


@pytest.mark.parametrize(
    ("line", "command", "details"),
    [
        ("/usr/bin/tmux new -d -s app 'worker --fast'", "/opt/bin/worker --fast", {}),
        ("tmux new -d worker", "worker", {"unit": "user@0.service tmux-spawn-1.scope"}),
        ("screen -X screen /opt/run.sh", "/bin/sh /opt/run.sh", {"name": "run.sh"}),
        ("tmux send-keys 'worker &' Enter", "worker", {"parent": 1}),
        ("at -f /opt/job now", "atd", {"flags": FORK, "environ": ["INVOCATION_ID=c0ffee"]}),
        ("supervisorctl start mailer", "java -jar x", {"environ": ["SUPERVISOR_PROCESS_NAME=mailer"]}),
    ],
)
def test_a_process_is_linked_by_its_command_its_environment_or_its_name(line, command, details):
    host = Host()
    host.add(NEW, command, **details)
    assert host.suspects(line) == {NEW: True}


def test_a_link_covers_the_whole_family():
    host = Host()
    host.add(NEW, "atd", flags=FORK)
    host.add(NEW + 1, "worker", parent=NEW, began_s=1010, environ=["INVOCATION_ID=c0ffee"])
    assert host.suspects("at now") == {NEW: True, NEW + 1: True}


def test_a_program_that_a_quiet_server_launches_is_suspected_without_a_link():
    host = Host()
    host.add(NEW, "worker")
    assert host.suspects("/opt/client go") == {NEW: False}


@pytest.mark.parametrize(
    "details",
    [
        pytest.param({"began_s": 999}, id="earlier"),
        pytest.param({"began_s": 1003}, id="later"),
        pytest.param({"flags": FORK}, id="a worker or a cron job"),
        pytest.param({"unit": "session-4.scope"}, id="a login"),
        pytest.param({"unit": "ssh.service"}, id="a login without logind"),
        pytest.param({"parent": 1, "unit": "other.service"}, id="another unit"),
        pytest.param({"unit": "part.service"}, id="a member"),
        pytest.param({"unit": "totemd-services.service"}, id="a check"),
        pytest.param({"unit": ""}, id="in a container"),
    ],
)
def test_what_begins_at_the_same_moment_is_not_suspected(details):
    host = Host()
    host.add(NEW, "worker", **details)
    host.add(NEW + 1, "helper", parent=NEW, began_s=1004, unit=details.get("unit", "server.service"))
    assert host.suspects(ROUTE) == {}


def test_a_server_that_is_new_or_launches_such_programs_anyway_is_not_suspected():
    booting = Host(server_began_s=990)
    booting.add(NEW, "worker")
    assert booting.suspects(ROUTE) == {}
    busy = Host()
    busy.add(NEW, "worker")
    busy.add(NEW + 1, "worker", began_s=900)
    assert busy.suspects(ROUTE) == {}


@pytest.mark.parametrize(
    ("words", "is_linked"),
    [
        (["/bin/sh", "-ec", f"sleep 5; {ROUTE}"], False),
        (["/bin/bash", "-c", f"until {ROUTE}; do sleep 5; done"], False),
        (["/bin/sh", "-c", f"{ROUTE} && sleep 5 || true"], False),
        (["/usr/bin/tmux", "new", "cd /srv && sleep 5"], True),
        (["/bin/sh", "-c", "true; tmux new 'cd /srv; sleep 5'"], True),
    ],
)
def test_what_the_units_own_shell_runs_is_no_link(words, is_linked):
    host = Host()
    host.add(NEW - 1, "sleep 5", began_s=900)
    host.add(NEW, "sleep 5", environ=["DEBUG=true"])
    unit = make_unit("app.service", ExecStart=[(words[0], words)])
    [line] = escapes.start_lines(unit)
    assert host.suspects(line) == ({NEW: True} if is_linked else {})


def test_what_an_administrator_types_during_the_start_is_not_suspected():
    host = Host()
    host.add(NEW, "bash", began_s=500, unit="session-4.scope", tty=7)
    host.add(NEW + 1, "journalctl -f", parent=NEW, unit="session-4.scope", tty=7)
    assert host.suspects(ROUTE) == {}
    host.add(NEW + 2, "worker", tty=8)
    assert host.suspects("/opt/open-window") == {NEW + 2: False}


def test_early_in_a_long_start_only_a_link_counts():
    host = Host()
    host.add(NEW, "worker", began_s=950)
    assert host.suspects(ROUTE, began_s=900) == {}
    assert host.suspects("tmux new worker", began_s=900) == {NEW: True}


class Timestamps:
    """systemd, for units whose start has just ended."""

    def __init__(self, began_s):
        self._properties = {
            "InactiveExitTimestampMonotonic": began_s * 1e6,
            "ActiveEnterTimestampMonotonic": time.monotonic() * 1e6,
            "InvocationID": b"\xc0\xff\xee",
        }

    async def get(self, _name, _interface, key):
        return self._properties[key]


def started(name, command, systemd):
    service = watched(name=name, state=State.RUNNING, systemd=systemd)
    words = command.split()
    unit = make_unit(f"{name}.service", Type="oneshot", RemainAfterExit=True, ExecStart=[(words[0], words)])
    service.scope.members[unit.name] = Member(unit, "", Role.WORKER)
    state = UnitState()
    state.update("active", "exited", has_job=False)
    return replace(service, unit_states={unit.name: state})


def test_the_warning_outlasts_the_stop_ends_with_the_process_and_spares_a_unit_that_started_too(monkeypatch):
    for name in ("LINKED_LIFE_S", "UNLINKED_LIFE_S", "SETTLED_S"):
        monkeypatch.setattr(launches, name, 0)
    monkeypatch.setattr(outside_work, "GRACE_S", 0)
    # Other tests launch programs too.
    monkeypatch.setattr(launches.Processes, "units", lambda _, pid: ["tmux.service"] if pid == worker.pid else [])
    source = outside_work.OutsideWork()

    def warnings():
        found = trio.run(source.examine, services)
        return [one.id for conditions in found.values() for one in conditions if one.is_warning]

    time.sleep(0.02)
    began_s = time.monotonic()
    with subprocess.Popen(["sleep", "7.25"]) as worker:
        time.sleep(0.05)
        systemd = Timestamps(began_s)
        services = [started("route", ROUTE, systemd), started("app", "tmux new -d sleep 7.25", systemd)]
        with monkeypatch.context() as patch:
            patch.setattr(launches, "LINKED_LIFE_S", 60)
            assert trio.run(outside_work.OutsideWork().examine, services) == {}
        assert warnings() == ["outside-work:app.service"]
        services[1].unit_states["app.service"].update("inactive", "dead", has_job=False)
        assert warnings() == ["outside-work:app.service"]
        worker.terminate()
    assert worker.returncode == -signal.SIGTERM
    assert warnings() == []
