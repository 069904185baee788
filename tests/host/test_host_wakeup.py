"""Waits that end at a wakeup, or at the shortest timeout."""

import pytest

from totemd.host.wakeup import Wakeup

pytestmark = [pytest.mark.realtime, pytest.mark.timeout(60)]


def test_wakeups_before_the_wait_are_not_lost():
    wakeup = Wakeup()
    assert not wakeup.was_sent
    wakeup.send()
    wakeup.send()
    wakeup.wait(None)
    assert wakeup.was_sent


def test_a_timeout_that_passes_before_the_wait_begins_still_ends_it():
    for _ in range(20_000):
        wakeup = Wakeup()
        wakeup.wait(1e-9)
        assert not wakeup.was_sent
