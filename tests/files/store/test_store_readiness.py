"""The alarm of the store's event loop."""

import time

import pytest

from totemd.files.store.readiness import Readiness

pytestmark = pytest.mark.realtime


@pytest.mark.parametrize("delay_s", [-1, 0, 0.05])
def test_the_last_alarm_ends_the_sleep_once(delay_s):
    readiness, began, calls = Readiness(), time.monotonic(), []

    def ring():
        calls.append(time.monotonic() - began)
        readiness.trio_wanted = True

    readiness.set_alarm(0, lambda: pytest.fail("this alarm was replaced"))
    readiness.set_alarm(delay_s, ring)
    readiness.serve(30)
    readiness.serve(0)
    (after_s,) = calls
    assert 0.8 * delay_s <= after_s < 20


def test_an_alarm_that_is_always_due_takes_turns_with_trio():
    readiness, calls = Readiness(), []

    def ring():
        calls.append(None)
        assert len(calls) < 100
        readiness.set_alarm(0, ring)

    readiness.set_alarm(0, ring)
    for turn in range(1, 4):
        readiness.serve(0)
        assert len(calls) == turn
