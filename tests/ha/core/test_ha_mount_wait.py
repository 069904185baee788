"""What the absence of the shared files' mount does to a service."""

import pytest

from totemd.ha.core.local.mount_wait import STEADY_S, WAIT_S, Absence, MountWait

GONE = 100.0
LATE = GONE + WAIT_S


def lose_mount(*, is_user, is_active=True):
    absence = Absence()
    wait = MountWait(absence)
    wait.begin_start(0)
    absence.update(GONE, is_away=True)
    wait.update(1, is_active=is_active)
    wait.take_search(is_user=is_user)
    return absence, wait


def test_the_owner_waits_and_then_gives_way():
    absence, wait = lose_mount(is_user=True)
    wait.update(1, is_active=False)
    assert wait.holds_start(GONE)
    assert not wait.is_obstacle(LATE - 0.1)
    assert wait.is_obstacle(LATE)
    assert wait.excuse_failure(LATE, was_running=True)
    absence.update(LATE, is_away=False)
    assert not wait.holds_start(LATE)
    assert not wait.is_obstacle(LATE)


@pytest.mark.parametrize("is_user", [True, False])
def test_a_standby_is_ready_only_for_services_that_do_not_use_the_mount(is_user):
    _, wait = lose_mount(is_user=is_user, is_active=False)
    assert wait.is_obstacle(GONE) == is_user
    assert wait.holds_start(GONE) == is_user


def test_an_unrecognized_user_waits_after_two_failures_but_not_for_ever():
    _, wait = lose_mount(is_user=False)
    for holds in (False, True):
        assert wait.excuse_failure(GONE, was_running=False)
        assert wait.holds_start(GONE) == holds
    assert not wait.holds_start(LATE)
    assert not wait.excuse_failure(LATE, was_running=False)


@pytest.mark.parametrize("is_user", [True, False])
def test_only_a_user_that_cannot_work_is_interrupted(is_user):
    absence, wait = lose_mount(is_user=is_user)
    wait.update(1, is_active=True)
    assert not wait.interrupts(LATE, has_running_workers=True)
    assert not wait.interrupts(GONE, has_running_workers=False)
    assert wait.interrupts(LATE, has_running_workers=False) == is_user
    absence.update(LATE, is_away=False)
    wait.update(2, is_active=True)
    assert wait.interrupts(LATE, has_running_workers=True) == is_user
    wait.begin_start(LATE)
    wait.update(3, is_active=True)
    assert not wait.interrupts(LATE, has_running_workers=True)


def test_a_past_absence_excuses_no_failure_after_a_new_start_or_a_recovery():
    absence, wait = lose_mount(is_user=False)
    absence.update(GONE, is_away=False)
    assert wait.excuse_failure(GONE + 1, was_running=True)
    assert wait.excuse_failure(LATE, was_running=False)
    assert not wait.excuse_failure(LATE, was_running=True)
    wait.begin_start(GONE + 1)
    assert not wait.excuse_failure(GONE + 2, was_running=False)


@pytest.mark.parametrize(("back_s", "is_overdue"), [(1, True), (STEADY_S, False)])
def test_a_mount_that_keeps_crashing_does_not_prolong_the_wait(back_s, is_overdue):
    absence, _ = lose_mount(is_user=True)
    absence.update(GONE + 1, is_away=False)
    absence.update(GONE + 1 + back_s, is_away=True)
    assert absence.is_overdue(LATE) == is_overdue
