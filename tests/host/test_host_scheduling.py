"""Threads that the ring waits for run at its priority; others do not."""

import os
import threading

import pytest

from totemd.host.scheduling import at_this_priority

pytestmark = pytest.mark.realtime


def in_thread(action: object) -> None:
    thread = threading.Thread(target=action)  # type: ignore[arg-type] # any callable
    thread.start()
    thread.join()


def test_ring_critical_thread_inherits_real_time_priority() -> None:
    found: list[int] = []

    def note(where: str) -> None:
        found.append(os.sched_getscheduler(0) & ~os.SCHED_RESET_ON_FORK)

    def as_the_daemon_does() -> None:
        try:
            os.sched_setscheduler(0, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(1))
        except PermissionError:
            return
        urgent = at_this_priority(note)

        def work() -> None:
            note("")
            urgent("")
            note("")

        in_thread(work)

    in_thread(as_the_daemon_does)
    if not found:
        pytest.skip("this user may have no real-time priority")
    assert found == [os.SCHED_OTHER, os.SCHED_RR, os.SCHED_OTHER]


def test_nothing_changes_at_the_ordinary_priority() -> None:
    assert at_this_priority(print) is print
