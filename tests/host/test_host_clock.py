"""The clock of the leases, on a kernel whose clocks the test drives [LEASE-11]."""

from math import inf
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from totemd.host import clock
from totemd.host.portability import CLOCK_MONOTONIC_RAW

pytestmark = pytest.mark.realtime

RATES = st.floats(0.9, 1.1)


@given(st.lists(st.tuples(RATES, st.floats(0, 1e5), st.floats(0, 1e5))))
def test_the_clock_counts_suspends_and_ignores_slews(phases):
    raw, slewed, suspended = 500.0, 470.0, 0.0
    kernel = SimpleNamespace(
        monotonic=lambda: slewed,
        clock_gettime=lambda ident: raw if ident == CLOCK_MONOTONIC_RAW else slewed + suspended,
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(clock, "time", kernel)
        patch.setattr(clock, "_suspended_s", -inf)
        for rate, running_s, asleep_s in phases:
            deadline = clock.clock() + running_s + asleep_s
            earliest = clock.earliest_boot_time(deadline)
            raw, slewed, suspended = raw + running_s, slewed + rate * running_s, suspended + asleep_s
            assert clock.clock() == pytest.approx(deadline, abs=1e-6)
            assert clock.boot_time() >= earliest - 1e-6


@given(st.floats(0, 3600), RATES)
def test_a_few_sleeps_reach_a_deadline_without_oversleeping(left_s, rate):
    for _ in range(10):
        left_s -= max(0.0, clock.sleep_s(left_s)) / rate
    assert -clock.OVERSLEEP_S <= left_s < 1e-4
