"""Work that a unit hands to another program needs fencing, and what merely begins at the same moment does not."""

import os
import signal
import subprocess
import time
from math import inf

import pytest
import trio
from unit_models import make_unit
from watching import watched

from totemd.ha.runner import escapes, launches
from totemd.ha.runner.scope import Member, Role
from totemd.ha.runner.systemd import UnitState
from totemd.ha.runner.watches import outside_work
from totemd.host.processes import ProcessStat, monotonic_s
from totemd.ownership.states import State
from totemd.record import replace

SERVER = 50
NEW = 60
FORK = 0x40
ROUTE = "/usr/sbin/ip route add 203.0.113.0/24 dev eth0"


class Host(launches.Processes):
    """A unit starts from second 1000 to second 1002, beside an old server."""

    def __init__(self):
        super().__init__()
        self.stats.clear()
        self.children.clear()
        self._details = {}
        self.add(1, "systemd", parent=0, began_s=0, unit="init.scope")
        self.add(SERVER, "server", parent=1, began_s=10, environ=["LANG=C"])

    def add(self, pid, command, *, parent=SERVER, began_s=1001, unit="server.service", flags=0, environ=(), name=""):
        name = name or os.path.basename(command.split()[0])
        ticks = round((began_s - monotonic_s(0)) * os.sysconf("SC_CLK_TCK"))
        self.stats[pid] = ProcessStat(f"{pid} ({name}) S {parent} 0 0 0 0 {flags} {'0 ' * 12}{ticks}".encode())
        self.children[parent].append(pid)
        self._details[pid] = {"cmdline": command.split(), "environ": list(environ), "units": unit.split()}

    def strings(self, pid, file):
        return self._details[pid][file]

    def units(self, pid):
        return self._details[pid]["units"]

    def suspects(self, line):
        start = launches.Start(1000, 1002, "c0ffee", [line], {"app.service", "part.service"})
        return {suspect.pid for suspect in launches.suspects(self, start)}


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
    assert host.suspects(line) == {NEW}


def test_a_link_covers_the_whole_family():
    host = Host()
    host.add(NEW, "atd", flags=FORK)
    host.add(NEW + 1, "worker", parent=NEW, began_s=1010, environ=["INVOCATION_ID=c0ffee"])
    assert host.suspects("at now") == {NEW, NEW + 1}


def test_a_program_that_a_quiet_server_launches_is_not_suspected_without_a_link():
    host = Host()
    host.add(NEW, "worker")
    assert host.suspects("/opt/client go") == set()


@pytest.mark.parametrize(
    "details",
    [
        pytest.param({"began_s": 999}, id="earlier"),
        pytest.param({"began_s": 1003}, id="later"),
        pytest.param({"unit": "ssh.service"}, id="a login without logind"),
        pytest.param({"unit": "part.service"}, id="a member"),
        pytest.param({"unit": "totemd-services.service"}, id="a check"),
        pytest.param({"unit": ""}, id="in a container"),
    ],
)
def test_the_same_command_at_another_time_or_in_its_proper_place_is_not_suspected(details):
    host = Host()
    host.add(NEW, "worker", **details)
    host.add(NEW + 1, "helper", parent=NEW, began_s=1004, unit=details.get("unit", "server.service"))
    assert not host.suspects("tmux new worker")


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
    assert host.suspects(line) == ({NEW} if is_linked else set())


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


def started(systemd, **commands):
    service = watched(state=State.RUNNING, systemd=systemd)
    states = {}
    for name, command in commands.items():
        words = command.split()
        unit = make_unit(f"{name}.service", Type="oneshot", RemainAfterExit=True, ExecStart=[(words[0], words)])
        service.scope.members[unit.name] = Member(unit, "", Role.WORKER)
        states[unit.name] = UnitState()
        states[unit.name].update("active", "exited", has_job=False)
    return replace(service, unit_states=states)


def test_the_finding_outlasts_the_stop_ends_with_the_process_and_spares_a_unit_that_started_too(monkeypatch):
    monkeypatch.setattr(launches, "LIFE_S", 0)
    monkeypatch.setattr(outside_work, "GRACE_S", 0)
    # Other tests launch programs too.
    monkeypatch.setattr(launches.Processes, "units", lambda _, pid: ["tmux.service"] if pid == worker.pid else [])
    changes = []
    source = outside_work.OutsideWork(lambda: changes.append(list(source.evidence)))

    def holds_others_back(*acknowledged):
        definition = replace(service.definition, acknowledged=acknowledged)
        return trio.run(source.examine, replace(service, definition=definition)).suggests_copy

    time.sleep(0.02)
    began_s = time.monotonic()
    with subprocess.Popen(["sleep", "7.25"]) as worker:
        time.sleep(0.05)
        service = started(Timestamps(began_s), route=ROUTE, app="tmux new -d sleep 7.25")
        with monkeypatch.context() as patch:
            patch.setattr(launches, "LIFE_S", 60)
            assert trio.run(outside_work.OutsideWork(pytest.fail).examine, service).is_absent
        assert holds_others_back()
        service.unit_states["app.service"].update("inactive", "dead", has_job=False)
        service = replace(service, state=State.STOPPED)
        assert holds_others_back("unfenced:route.service/outside-work")
        assert holds_others_back("unfenced:app.service/stop-command")
        assert not holds_others_back("unfenced:app.service/outside-work")
        assert source.pause_s() == source.interval_s
        worker.terminate()
    assert worker.returncode == -signal.SIGTERM
    assert not holds_others_back()
    assert (changes, source.pause_s()) == ([["app.service"], []], inf)


@pytest.mark.parametrize(("handover", "is_searched"), [("", False), ("it is started with systemd-run", True)])
def test_a_unit_that_waits_for_its_outside_work_is_searched_too(handover, is_searched):
    service = watched("app.service", "plain.service")
    service.scope.members["app.service"].unit.handover = handover
    assert outside_work.OutsideWork(pytest.fail).concerns(service) == is_searched
