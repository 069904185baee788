"""Which stamps of persistent timers reach the other nodes."""

import pytest

from totemd.documents import encode
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.timer_stamps import AHEAD_MAX_US, STAMPS, Job, Stamp, Stamps, Trigger, judge


@pytest.mark.parametrize(
    ("job", "is_guard_open", "is_first_look", "expected"),
    [
        (Job(is_queued=True, started_us=100), False, False, Trigger.SERVED),
        (Job(is_queued=True, started_us=99), True, True, Trigger.PENDING),
        (Job(tried_us=100), True, False, Trigger.SERVED),
        (Job(tried_us=100), False, True, Trigger.MISSED),
        (Job(), False, False, Trigger.MISSED),
        (Job(), False, True, Trigger.SERVED),
    ],
)
def test_a_job_that_the_guard_has_skipped_is_missed(job, is_guard_open, is_first_look, expected):
    assert judge(100, job, is_guard_open=is_guard_open, is_first_look=is_first_look) is expected


@pytest.mark.parametrize(
    ("stored_us", "new_us", "replaces"),
    [(5, 6, True), (5, 5, False), (5, 4, False), (5, AHEAD_MAX_US + 11, False), (AHEAD_MAX_US + 11, 4, True)],
)
def test_the_later_stamp_wins_unless_its_clock_is_wrong(stored_us, new_us, replaces):
    stamps = Stamps((Stamp("a", "a.timer", stored_us), Stamp("a", "b.timer", 9), Stamp("b", "a.timer", 9)))
    assert stamps.lacks(Stamp("a", "a.timer", new_us), now_us=10, is_owner=True) == replaces


def test_a_write_keeps_other_services_and_drops_removed_ones():
    stamps = Stamps(tuple(Stamp(name, "x.timer", 1) for name in "abc")).including([Stamp("a", "x.timer", 2)], "ab")
    assert [stamps.latest(name, "x.timer") for name in "abc"] == [2, 1, 0]
    assert not Snapshot({STAMPS: (1, encode(stamps))}).invalid
