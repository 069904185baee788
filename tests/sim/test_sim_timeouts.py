"""Generated schedules change the timeouts, and the checkers notice if that goes wrong."""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import preset
from simulator.schedules.generate import generate
from simulator.schedules.schedule import decode_schedule
from totemd.node.timeout_changes import TimeoutChanges
from totemd.totem.detector import timeout_change
from totemd.totem.detector.lease import Lease

STARTS = "".join(f"at 0 start {node}\n" for node in (1, 2, 3))
RAISED = "at 3 silence 1 4000\n"
LOWERED = "".join(f"at 6 silence {node} 500\n" for node in (1, 2, 3))


def broken(actions):
    text = f"seed 1\nnodes 3\ntotem token 1000\ntotem silence 500\nlink delay_s 0.0005\n{STARTS}{actions}calm 14\n"
    outcome = run_seed(1, nodes=(3, 3), faults=preset("timeouts"), schedule=decode_schedule(text))
    return {violation.property for violation in outcome.violations}


def test_schedules_raise_and_lower_both_timeouts_on_all_nodes_or_some():
    schedules = [generate(seed, (3, 3), preset("timeouts")) for seed in range(20)]
    for verb in ("reload", "silence"):
        values = [[int(each.arguments[0]) for each in one.actions if each.verb == verb] for one in schedules]
        assert any(each != sorted(each) for each in values)
        assert any(each != sorted(each, reverse=True) for each in values)
        assert any(len(each) % 3 for each in values)
    assert any(action.verb == "split" for one in schedules for action in one.actions)


@pytest.mark.parametrize(
    "faults",
    ["timeouts", *(pytest.param(f"{name},timeouts", marks=pytest.mark.slow) for name in ("all", "managed", "overlap"))],
)
def test_changed_timeouts_break_no_promise(faults):
    assert run_seed(1, nodes=(3, 4), faults=preset(faults)).violations == []


def test_the_ring_that_a_late_reload_forms_is_waited_for():
    lines = ["seed 32", "nodes 2", "totem token 300", "totem token_coefficient 0", "link delay_s 0.004"]
    lines += ["link jitter 0.1", "at 0 start 1", "at 0 start 2", "at 0 direct 2 0", "at 1.376985 direct 2 1"]
    lines += ["at 1.486746 silence 2 500", "calm 1.613062"]
    schedule = decode_schedule("\n".join(lines))
    assert run_seed(32, nodes=(2, 2), faults=preset("timeouts"), schedule=schedule).violations == []


def test_a_timeout_that_the_ring_never_hears_of_is_noticed(monkeypatch):
    monkeypatch.setattr(TimeoutChanges, "review_soon", lambda self: None)
    assert broken(RAISED) == {"settles"}


def test_a_timeout_that_is_only_reported_is_noticed(monkeypatch):
    def only_report(core):
        core.detector.agreement.begin_ring()
        core.detector.timing.timeout_s = timeout_change.target_s(core)

    actions = f"{RAISED}at 14 outage 2\n"
    assert broken(actions) == set()
    monkeypatch.setattr(timeout_change, "finish_raise", only_report)
    assert "reported timeout" in broken(actions)


def test_a_promise_that_a_lowered_timeout_cuts_short_is_noticed(monkeypatch):
    promise_for = Lease.promise_for

    def forget(self, length_s):
        promise_for(self, length_s)
        # Node 1 would give up the others as soon as they give it up.
        if self._me != 1:
            self._given.clear()

    actions = f"{RAISED}{LOWERED}at 6.2 split 1|2,3\n"
    assert broken(actions) == set()
    monkeypatch.setattr(Lease, "promise_for", forget)
    assert "no overlap" in broken(actions)
