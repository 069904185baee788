"""What a fence agent's exit status and output mean, and when it is not called at all. No program is started."""

from contextlib import nullcontext
from itertools import product
from threading import Event
from types import SimpleNamespace

import pytest

from totemd.client.errors import Refused
from totemd.errors import OperatorError
from totemd.ha import definitions, programs
from totemd.ha.core.ports import Power
from totemd.ha.fencing import agent
from totemd.ha.fencing.agent import Agent
from totemd.ha.programs import Outcome


def metadata(actions=("off", "status", "reboot"), parameters=()):
    offered = "".join(f'<action name="{name}"/>' for name in actions)
    known = "".join(f'<parameter name="{name}"/>' for name in parameters)
    return f"<agent><parameters>{known}</parameters><actions>{offered}</actions></agent>"


@pytest.fixture
def call_stored(program, monkeypatch):
    def call(text, action, deadline=120, replicas=3):
        files = SimpleNamespace(status=lambda: store_status(["works"] * replicas))
        monkeypatch.setattr(agent, "files_at", lambda *_: nullcontext(files))
        monkeypatch.setattr(definitions, "read_from", lambda *_, **__: text)
        program.inputs.clear()
        return agent.call_stored(1, action, deadline)

    return call


@pytest.fixture
def program(tmp_path, monkeypatch):
    """Stands in for fence_test. The runner's clock shows 100, and the monotonic one 30."""

    def run(words, timeout_s, _environment=None, text_in="", **_):
        if words[-1] == "metadata":
            return Outcome(0, program.metadata, "")
        program.inputs.append(dict(line.split("=") for line in text_in.splitlines()))
        program.calls.append((words[-2], timeout_s))
        if "exit" in program.inputs[-1]:
            return Outcome(int(program.inputs[-1]["exit"]), "", "")
        return program.outcome

    program = SimpleNamespace(calls=[], inputs=[], metadata=metadata(), outcome=Outcome(0, "", ""))
    (tmp_path / "fence_test").touch(0o755)
    monkeypatch.setattr(agent, "_DIRECTORIES", str(tmp_path))
    monkeypatch.setattr(agent, "clock", lambda: 100)
    monkeypatch.setattr(agent, "time", SimpleNamespace(monotonic=lambda: 30))
    monkeypatch.setattr(programs, "run", run)
    return program


def test_only_three_results_confirm_anything(program):
    device = Agent("file", "fence_test")
    confirmed = {}
    for action, status in product(["off", "status"], range(-15, 256)):
        program.outcome = Outcome(status, "", "")
        power, error = device.call(action, 120)
        if power is not Power.UNKNOWN:
            confirmed[action, status] = power
        elif status == 124:
            assert error == "fence_test did not finish in time"
        else:
            assert error == f"fence_test ended with status {status}"
    assert confirmed == {("off", 0): Power.OFF, ("status", 0): Power.ON, ("status", 2): Power.OFF}


def test_the_launcher_gets_the_deadline_on_its_own_clock_unless_the_call_is_withdrawn(program):
    device = Agent("file", "fence_test")
    withdrawn = Event()
    for deadline in (320, 90):
        device.call("off", deadline, withdrawn)
    withdrawn.set()
    assert device.call("off", 120, withdrawn) == (Power.UNKNOWN, "the call was withdrawn")
    assert program.calls == [("250", 225), ("20", 5)]


@pytest.mark.parametrize(
    ("lines", "errors", "remark"),
    [
        ("", "", "output"),
        ("", "first\n2026-01-01 10:00:00,123 ERROR: last\n\nPlease use '-h' for usage\n", "last"),
        ("", "x" * 300, "x" * 200),
        ("port=623\nuser=root\npassword=", "root at 623", "<user> at 623"),
        ("user=root\npassword=rooted", "rooted", "<password>"),
        ("key=a\\b", "'a\\\\b'", "'<key>'"),
        ("key=a'b", """'a'"'"'b'""", "'<key>'"),
    ],
    ids=range(7),
)
def test_an_error_has_the_agents_last_words_without_its_parameters(program, lines, errors, remark):
    program.outcome = Outcome(1, "output", errors)
    _, error = Agent("file", f"fence_test\n{lines}").call("off", 120)
    assert error == f"fence_test ended with status 1 ({remark})"


@pytest.mark.parametrize(
    "line",
    ["action=on", "Method=cycle", "missing-as-off=1", "version=1", "debug_file=x", "delay=60", "network-fencing=0"],
)
def test_parameters_cannot_change_what_success_means(line):
    with pytest.raises(OperatorError, match="remove the line"):
        Agent("file", f"fence_test\n{line}")


def test_an_agent_must_switch_power_and_report_it(program):
    def check(actions):
        program.metadata = metadata(actions)
        Agent("file", "fence_test").check(1)

    needed = {"off", "status", "reboot"}
    check(needed)
    check({"on", *needed})
    for missing in needed:
        with pytest.raises(OperatorError, match="cannot switch"):
            check({"on", *needed} - {missing})


def store_status(states, witness=""):
    copies = [
        {"nodeid": nodeid, "here": state != "away", "damaged": state == "damaged"}
        for nodeid, state in enumerate(states, 1)
    ]
    return {"copies": copies, "witness": witness}


@pytest.mark.parametrize("witness", ["", "ready", "stale"])
def test_a_node_is_spared_if_the_files_need_it(witness):
    for size in range(1, 7):
        for own, *others in product(["works", "away", "damaged"], repeat=size):
            others_have_majority = others.count("works") > size / 2
            other_has_witness = others == ["works"] and witness == "ready"
            is_needed = own == "works" and not (others_have_majority or other_has_witness)
            assert agent.is_needed_for_writes(1, store_status([own, *others], witness)) == is_needed


@pytest.mark.parametrize(
    ("action", "replicas", "power"), [("off", 3, Power.OFF), ("off", 2, Power.UNKNOWN), ("status", 2, Power.ON)]
)
def test_the_stored_agent_is_not_told_to_power_off_a_needed_replica(program, call_stored, action, replicas, power):
    assert call_stored("fence_test", action, replicas=replicas)[0] is power
    assert bool(program.calls) == (power is not Power.UNKNOWN)


@pytest.mark.parametrize("error", [Refused("busy", "why"), OperatorError("why"), OSError("why"), MemoryError()])
def test_a_failure_before_the_call_confirms_nothing(monkeypatch, error):
    def fail(*_):
        raise error

    monkeypatch.setattr(agent, "files_at", fail)
    assert agent.call_stored(1, "off", 120) == (Power.UNKNOWN, str(error) or "this host is out of memory")


def test_a_node_is_off_only_if_all_its_devices_confirm(program, call_stored):
    for statuses in product((0, 1, 2), repeat=3):
        text = "\r\n --- \r\n".join(f"fence_test\nexit={status}" for status in statuses)
        power, error = call_stored(text, "off")
        failed = [number for number, status in enumerate(statuses, 1) if status]
        if failed:
            assert (power, len(program.inputs)) == (Power.UNKNOWN, failed[0])
            assert error.startswith(f"device {failed[0]}: ")
        else:
            assert (power, error, len(program.inputs)) == (Power.OFF, "", 3)
        power, error = call_stored(text, "status")
        assert power is (Power.ON, Power.UNKNOWN, Power.OFF)[max(statuses)]
        assert bool(error) == (1 in statuses)


@pytest.mark.parametrize(
    ("second", "words"),
    [
        ("", "names no agent"),
        ("fence_test\nplug", "line 4"),
        ("fence_absent", "not installed"),
        *((f"fence_{name}", "does not switch") for name in ("crosslink", "dummy", "evacuate", "compute", "sbd")),
    ],
)
def test_nothing_is_switched_if_one_stored_device_is_unusable(program, call_stored, second, words):
    power, error = call_stored(f"fence_test\n---\n{second}", "off")
    assert (power, program.inputs) == (Power.UNKNOWN, [])
    assert words in error


@pytest.mark.parametrize(
    ("text", "known", "passed"),
    [
        ("fence_test", ["power_timeout", "shell_timeout"], {"power_timeout": "120", "shell_timeout": "120"}),
        ("fence_test\npower_timeout=7", ["power_timeout"], {"power_timeout": "7"}),
        ("fence_test\nmethod=OnOff", ["login_timeout"], {"method": "OnOff"}),
        ("fence_alom", ["power_timeout"], {"power_timeout": "60"}),
    ],
)
def test_an_agent_is_told_how_long_it_may_take(program, call_stored, tmp_path, text, known, passed):
    (tmp_path / "fence_alom").touch(0o755)
    program.metadata = metadata(parameters=known)
    assert call_stored(text, "off", deadline=219.5) == (Power.OFF, "")
    assert program.inputs == [{**passed, "action": "off"}]
