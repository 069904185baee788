"""The default faults reach the recoveries on which the sequencer's safety depends ([SEQ-21])."""

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from totemd.totem.ordering import old_ring

pytestmark = [pytest.mark.slow, pytest.mark.long]


def test_some_members_abort_a_recovery_in_which_others_deliver_submissions(monkeypatch):
    deliver, abort = old_ring.deliver_in_transitional_configuration, old_ring.abort_recovery
    installed, aborted = set(), set()

    def noting_delivery(core, contiguous, pending):
        if len({each.sender for each in pending}) > 1 and core.sequencing.term.sequencer not in core.membership.trans:
            installed.add((seed, core.membership.ring))
        deliver(core, contiguous, pending)

    def noting_abort(core):
        aborted.add((seed, core.membership.ring))
        return abort(core)

    monkeypatch.setattr(old_ring, "deliver_in_transitional_configuration", noting_delivery)
    monkeypatch.setattr(old_ring, "abort_recovery", noting_abort)
    for seed in range(100):
        assert run_seed(seed, nodes=(3, 5), faults=PRESETS["all"]).violations == []
        if installed & aborted:
            return
    pytest.fail(f"none of {len(installed)} recoveries without the sequencer was aborted by a member")
