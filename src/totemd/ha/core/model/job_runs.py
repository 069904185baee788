"""The record of each job that a timer, path or socket starts (OWN-50).

Times are microseconds since 1970, by the clock of the node that wrote them, and 0 means never.
"""

from collections.abc import Collection, Iterable
from heapq import nlargest
from typing import Final

from totemd.ids import NodeId
from totemd.record import record, replace

SUCCESS: Final = "success"
RUNNING: Final = "running"
SKIPPED: Final = "skipped"
"""A condition of the unit did not hold."""
POSTPONED: Final = "postponed"
"""The service stopped between the commit and the start, so the run is still owed."""
INTERRUPTED: Final = "interrupted"
"""The run was killed, or its node has lost the service without recording an end."""
INTERRUPTED_MAX: Final = 16
"""How many interrupted runs of a job wait for an acknowledgement. Earlier ones remain only in the history."""
RETIRED_MAX: Final = 64
"""For how many jobs of removed services the file keeps what was served. Each write carries them."""


@record
class Run:
    started_us: int = 0
    result: str = ""
    """One of the words above, or systemd's for a failure, such as "exit-code", "timeout" or "dependency"."""
    exit_status: int = 0
    """With "exit-code", the status of the main command."""
    nodeid: NodeId = 0
    ticket: str = ""
    """Identifies the run on its node, also to a later runner."""
    served_before_us: int = 0
    """The value of `JobRecord.served_us` that a postponement brings back."""
    ended_by: NodeId = 0
    """The node that has recorded the result. Two nodes may try to record the same one."""

    @property
    def has_failed(self) -> bool:
        return self.result not in ("", SUCCESS, RUNNING, SKIPPED, POSTPONED)


@record
class JobRecord:
    service: str
    job: str
    timers: tuple[str, ...] = ()
    served_us: int = 0
    """No moment of the timers' calendars up to this time may start the job again."""
    since: int = 0
    """The request that started the service, if each run since then was committed. Only then is a missed one owed."""
    last: Run = Run()
    failure: Run = Run()
    """The latest run that has failed by itself, until a later one succeeds."""
    interrupted: tuple[Run, ...] = ()
    """The runs that were interrupted, until each is acknowledged. A later success does not make up for them."""
    is_retired: bool = False
    """Whether `served_us` is from a removed service. It prevents a repeat, but no missed run is owed."""

    def with_run(self, run: Run) -> JobRecord:
        """Return the record with a new run, or with news about the last one."""
        failure = self.failure
        interrupted = tuple(one for one in self.interrupted if one.ticket != run.ticket)
        if run.result == INTERRUPTED:
            interrupted = (*interrupted, run)[-INTERRUPTED_MAX:]
        elif run.has_failed:
            failure = run
        elif run.result == SUCCESS:
            failure = Run()
        served_us = run.served_before_us if run.result == POSTPONED else self.served_us
        return replace(self, served_us=served_us, last=run, failure=failure, interrupted=interrupted)


@record
class Stamp:
    service: str
    timer: str
    at_us: int


@record
class JobRecords:
    """The shared file. Release 0.6 drops `jobs` when it writes."""

    jobs: tuple[JobRecord, ...] = ()
    stamps: tuple[Stamp, ...] = ()

    def including(self, new: Iterable[JobRecord], services: Collection[str]) -> JobRecords:
        """Return the file with these records. Of removed services, only what their latest jobs served stays."""
        jobs = {one.job: one for one in self.jobs}
        stamps = {one.timer: one for one in self.stamps}
        for one in new:
            jobs[one.job] = one
            # Release 0.6 reads this; it goes with the next release.
            stamps |= {timer: Stamp(one.service, timer, one.served_us) for timer in one.timers}
        kept = [one for one in jobs.values() if one.service in services]
        removed = [one for one in jobs.values() if one.service not in services]
        for one in nlargest(RETIRED_MAX, removed, key=lambda one: one.served_us):
            kept.append(JobRecord(one.service, one.job, one.timers, one.served_us, is_retired=True))
        timers = {timer for one in kept for timer in one.timers}
        kept_stamps = (one for one in stamps.values() if one.service in services or one.timer in timers)
        return JobRecords(tuple(kept), tuple(kept_stamps))
