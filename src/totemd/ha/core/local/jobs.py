"""Decides when a timer's job may start, and what has become of its last run (OWN-50).

Each start of the job waits at a gate on its host. The owner commits the run to the job's record by a compare-and-set,
and opens the gate only when it reads that run back. The commit moves `served_us` past all moments that are due, so no
node starts the job for them again, whatever its clock and its timers say. A moment that is due, and for which no timer
is going to fire, was missed: the owner then starts the job itself.

The programs that a job pulls in are its steps. Each waits at the gates of all jobs that pull it in, and its start is
dropped with the last start that wants it. A step may be a job itself, and is then decided after those that pull it in.

Both functions return the record as it should be. The host acts only once the stored one is equal to that.
"""

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from typing import Final

from totemd.ha.core.model.job_runs import INTERRUPTED, RUNNING, SUCCESS, JobRecord, Run
from totemd.ids import NodeId
from totemd.record import record, replace

AHEAD_MAX_US: Final = 3600 * 10**6
"""A time that is further in the future comes from a wrong clock. It would hold back all runs until then."""
RECOVERED_US: Final = 60 * 10**6
"""A job without a gate that has failed, and then stays active for this long, is a daemon that works again."""


@record
class JobState:
    """What a host shows of a job."""

    nodeid: NodeId
    now_us: int
    is_owner: bool
    """Whether the service's units may start here."""
    has_gate: bool = True
    ticket: str = ""
    """Identifies the start that waits at the gate; empty if none does."""
    is_queued: bool = False
    is_up: bool = False
    """Whether the unit is active, so that a start would do nothing."""
    lacks_dependency: bool = False
    """Whether its last start has failed for that reason."""
    last: Run = Run()
    """Its latest run on this host, unless systemd has forgotten that."""
    follows_gate: bool = False
    """Whether a job that pulls it in still waits at its own gate."""
    is_pulled: bool = False
    """Whether another job's run has yet to get this one as a step."""


@record
class Schedule:
    """What a job's active timers say. A moment is due if it is after `served_us`, and has come."""

    is_due: bool = False
    is_persistent: bool = False
    """Whether a moment of a timer with Persistent=true is due."""
    will_fire: bool = False
    """Whether a timer has fired, or only waits for its accuracy or random delay."""
    has_fired: bool = False
    """Whether a calendar has caused the start that waits, rather than a person or a monotonic timer."""
    since: int = 0
    """The request that started the service."""
    is_held: bool = False
    """Whether the service is about to move, so that no run may begin."""


class Action(Enum):
    NONE = auto()
    OPEN = auto()
    CANCEL = auto()
    """Drop the start that waits. A moment that is due stays so."""
    CATCH_UP = auto()


def credible(at_us: int, now_us: int) -> int:
    """Return a recorded time, or 0 if it cannot be true."""
    return at_us if at_us <= now_us + AHEAD_MAX_US else 0


def with_steps(job: Run, steps: Sequence[Run], began_us: int, *, is_queued: bool) -> Run:
    """Return the state of a whole run: it lasts until the job and all its steps have ended, and fails with any."""
    runs = job, *steps
    if is_queued or any(run.result == RUNNING for run in runs):
        return replace(job, result=RUNNING)
    return next((run for run in runs if run.has_failed and run.started_us >= began_us), job)


def end_here(run: Run, state: JobState) -> Run | None:
    """Return how a run that is recorded as running on this host has ended; None if it has not."""
    seen = state.last
    if seen.result == RUNNING:
        return None
    if seen.started_us < run.started_us:
        if state.is_queued and state.ticket in ("", run.ticket):
            return None
        return replace(run, result="dependency" if state.lacks_dependency else INTERRUPTED)
    if not state.is_owner and seen.result != SUCCESS:
        # The stop has ended it. Even if the guard has skipped the job, what it pulls in may have run.
        return replace(run, result=INTERRUPTED)
    return replace(run, result=seen.result, exit_status=seen.exit_status)


def follow(stored: JobRecord, state: JobState, ends: Mapping[str, Run]) -> JobRecord:
    """Bring the recorded runs up to date. `ends` has the latest results on this host, by ticket."""
    last = stored.last
    # A node that was cut off knows better than its successor.
    if last.result in (RUNNING, INTERRUPTED) and (end := ends.get(last.ticket)):
        last = replace(last, result=end.result, exit_status=end.exit_status, ended_by=state.nodeid)
    elif last.result == RUNNING and last.nodeid != state.nodeid and state.is_owner:
        last = replace(last, result=INTERRUPTED, ended_by=state.nodeid)
    if last.result != stored.last.result:
        return stored.with_run(last)
    if state.is_owner and last.result != RUNNING and (seen := _uncommitted_run(stored, state)):
        return stored.with_run(seen)
    unfinished = (run for run in stored.interrupted if ends.get(run.ticket, run).result != SUCCESS)
    return replace(stored, interrupted=tuple(unfinished))


def _uncommitted_run(stored: JobRecord, state: JobState) -> Run | None:
    """Return a run that has not passed a gate, if it is news. A path or socket may start its job very often."""
    seen = state.last
    if state.has_gate:
        is_news = seen.result == RUNNING or (seen.result and not stored.last.result)
        return seen if is_news else None
    if seen.result == INTERRUPTED or seen.started_us <= credible(stored.last.started_us, state.now_us):
        return None
    if seen.result == RUNNING:
        has_recovered = stored.failure.result and state.is_up and state.now_us >= seen.started_us + RECOVERED_US
        return replace(seen, result=SUCCESS) if has_recovered else None
    if seen.result in ("failed", "dependency"):
        # These belong to no run, and say less than a run's own result.
        return None if stored.failure.result else seen
    return seen if seen.has_failed or stored.timers or stored.failure.result else None


def decide(stored: JobRecord, state: JobState, schedule: Schedule) -> tuple[JobRecord, Action]:
    """Return the owner's next step for a job with a gate."""
    assert state.is_owner
    last = stored.last
    if state.ticket and (state.is_up or (last.result == RUNNING and last.ticket == state.ticket)):
        return stored, Action.OPEN
    if last.result == RUNNING or state.follows_gate:
        return stored, Action.NONE
    if state.ticket:
        return _admit(stored, state, schedule)
    if not schedule.is_due:
        return replace(stored, since=schedule.since, is_retired=False), Action.NONE
    if schedule.will_fire or schedule.is_held or state.is_queued or state.is_up:
        return stored, Action.NONE
    if stored.served_us and not stored.is_retired and (schedule.is_persistent or 0 < stored.since == schedule.since):
        return stored, Action.CATCH_UP
    return replace(stored, served_us=state.now_us, since=schedule.since, is_retired=False), Action.NONE


def _admit(stored: JobRecord, state: JobState, schedule: Schedule) -> tuple[JobRecord, Action]:
    is_repeat = schedule.has_fired and not schedule.is_due
    is_abandoned = not (state.is_queued or state.lacks_dependency)
    # A start that waited for the move would hold up the steps that it shares with a running job.
    is_unwanted = (is_repeat or schedule.is_held) and not state.is_pulled
    if is_unwanted or is_abandoned or stored.last.ticket == state.ticket:
        return stored, Action.CANCEL
    result = RUNNING if state.is_queued else "dependency"
    run = Run(state.now_us, result, nodeid=state.nodeid, ticket=state.ticket, served_before_us=stored.served_us)
    if schedule.is_due:
        stored = replace(stored, served_us=state.now_us, is_retired=False)
    return replace(stored.with_run(run), since=schedule.since), Action.NONE
