"""How the quarantine wait grows and decays."""

import pytest

from totemd.totem.detector.quarantine import Quarantine, Reason
from totemd.totem.detector.timing import Timing

NODE = 3
TIMING = Timing(1.0, 3)


def wait_s(quarantine, now, reason=Reason.LOSS):
    """Evict the node, have it return at once, and return the wait that it was given."""
    case = quarantine.exclude(NODE, reason, now)
    quarantine.strike(NODE, now, TIMING)
    quarantine.close(NODE, now)
    return case.not_before - now


def test_the_wait_doubles_up_to_five_minutes():
    quarantine = Quarantine()
    assert [wait_s(quarantine, 0.0) for _ in range(30)] == [5, 10, 20, 40, 80, 160] + [300] * 24


@pytest.mark.parametrize(("healthy_s", "expected_s"), [(299, 40), (300, 20), (600, 10), (900, 5), (9000, 5)])
def test_one_strike_decays_every_five_minutes(healthy_s, expected_s):
    quarantine = Quarantine()
    for _ in range(3):
        wait_s(quarantine, 0.0)
    assert wait_s(quarantine, healthy_s) == expected_s


def test_only_the_first_silence_is_free():
    quarantine = Quarantine()
    assert [wait_s(quarantine, 0.0, Reason.SILENT) for _ in range(3)] == [0, 10, 20]


def test_readmit_forgets_the_strikes():
    quarantine = Quarantine()
    for _ in range(3):
        wait_s(quarantine, 0.0)
    quarantine.readmit(NODE, 0.0)
    assert wait_s(quarantine, 0.0) == 5
