"""Safety does not depend on accurate failure detection: random false positives cause only ring changes."""

import pytest

from simulator import verbs
from simulator.run import run_seed
from simulator.schedules.faults import preset
from totemd.errors import OperatorError
from totemd.totem.membership.state import State

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_a_lying_detector_breaks_no_promise(monkeypatch):
    believed = []
    give_up = verbs.give_up

    def count(core, cause, **options):
        believed.append(core.membership.state)
        give_up(core, cause, **options)

    monkeypatch.setattr(verbs, "give_up", count)
    for seed in range(9000, 9025):
        assert run_seed(seed, nodes=(3, 5), faults=preset("lies")).violations == []
    assert believed.count(State.OPERATIONAL) > 25
    assert believed.count(State.GATHER) > 50


def test_fault_sets_are_combined_with_commas():
    both = preset("nodelists,lies")
    assert both.nodelists
    assert both.lies
    assert both.counts == preset("lies").counts
    assert preset("loss,partitions").late_max == preset("loss").late_max
    with pytest.raises(OperatorError, match="unknown fault set 'lie': expected one of none, loss"):
        preset("nodelists,lie")
