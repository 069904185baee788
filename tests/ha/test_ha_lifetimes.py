"""The lifetimes of floating addresses. tests/integration/network has the tests against the kernel."""

from math import inf

from hypothesis import given
from hypothesis import strategies as st

from totemd.ha.runner.floating import EXPIRY_DELAY_S, FOREVER, Lifetime

PHASES = st.lists(st.tuples(st.floats(0, 0.2), st.floats(-1, 8) | st.just(inf), st.integers(1, 30)))


@given(PHASES, st.sampled_from([0.9, 1, 1.1]))
def test_an_address_expires_by_its_deadline_but_never_between_two_steps(phases, rate):
    now, lifetime = 0.0, Lifetime()
    for step_s, left_s, steps in phases:
        deadline = now + left_s
        for _ in range(steps):
            now += step_s
            if now >= lifetime.due or not lifetime.fits(deadline, now):
                lifetime.renew(deadline, now)
                expiry = now + lifetime.seconds / rate
            assert now + 0.55 < expiry <= max(now + 1.113, deadline - EXPIRY_DELAY_S) + 1e-6
            assert (lifetime.seconds == FOREVER) == (deadline == inf)
