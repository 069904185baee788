"""How the quarantine wait grows and decays."""

import pytest

from totemd.totem.detector.quarantine import Quarantine, Reason
from totemd.totem.detector.timing import Timing

NODE = 3
TIMING = Timing(1.0, 3)


def doubling():
    quarantine = Quarantine()
    quarantine.limit_waits(300.0)
    return quarantine


def wait_s(quarantine, now, reason=Reason.LOSS):
    """Evict the node, have it return at once, and return the wait that it was given."""
    case = quarantine.exclude(NODE, reason, now)
    quarantine.strike(NODE, now, TIMING)
    quarantine.close(NODE, now)
    return case.not_before - now


def test_the_wait_doubles_up_to_five_minutes():
    quarantine = doubling()
    assert [wait_s(quarantine, 0.0) for _ in range(30)] == [5, 10, 20, 40, 80, 160] + [300] * 24


@pytest.mark.parametrize(("healthy_s", "expected_s"), [(299, 40), (300, 20), (600, 10), (900, 5), (9000, 5)])
def test_one_strike_decays_every_five_minutes(healthy_s, expected_s):
    quarantine = doubling()
    for _ in range(3):
        wait_s(quarantine, 0.0)
    assert wait_s(quarantine, healthy_s) == expected_s


def test_only_the_first_silence_is_free():
    quarantine = doubling()
    assert [wait_s(quarantine, 0.0, Reason.SILENT) for _ in range(3)] == [0, 10, 20]


def test_readmit_forgets_the_strikes():
    quarantine = doubling()
    for _ in range(3):
        wait_s(quarantine, 0.0)
    quarantine.readmit(NODE, 0.0)
    assert wait_s(quarantine, 0.0) == 5


@pytest.mark.parametrize(
    ("timeout_s", "worked_s", "absent_s"), [(4, 0, 4.57), (9, 3, 6.57), (4, 4, 1), (4, 100, 1), (60, 10, 14)]
)
def test_a_short_quarantine_gives_the_ring_the_time_that_the_node_has_cost_it(timeout_s, worked_s, absent_s):
    quarantine = Quarantine()
    for _ in range(30):
        wait_s(quarantine, 0.0, Reason.SILENT)
    timing = Timing(timeout_s, 5)
    now = worked_s + timing.lease_s
    case = quarantine.exclude(NODE, Reason.FLAPPING, now)
    quarantine.strike(NODE, now, timing)
    assert case.not_before - now + case.probation_s(timing) == pytest.approx(absent_s)


@pytest.mark.parametrize("limit_s", [0.0, 7.0])
def test_a_lower_limit_shortens_a_running_wait(limit_s):
    quarantine = doubling()
    for _ in range(5):
        wait_s(quarantine, 0.0)
    case = quarantine.exclude(NODE, Reason.FLAPPING, 0.0)
    quarantine.strike(NODE, 0.0, TIMING)
    quarantine.limit_waits(limit_s)
    assert (case.not_before, case.probation_s(TIMING)) == (limit_s, 12 if limit_s else 1)


@pytest.mark.parametrize(("listed", "probation_s"), [(3, 10.8), (16, 7.6), (32, 4.4)])
def test_repeated_loss_gets_the_longest_probation_that_fits_into_a_short_quarantine(listed, probation_s):
    quarantine = Quarantine()
    wait_s(quarantine, 0.0)
    timing = Timing(1.0, 3, listed)
    case = quarantine.exclude(NODE, Reason.LOSS, 0.0)
    quarantine.strike(NODE, 0.0, timing)
    assert (case.not_before, case.probation_s(timing)) == (0, pytest.approx(probation_s))
