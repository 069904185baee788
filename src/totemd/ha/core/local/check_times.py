"""Decides how long a service's check may fail: while the service runs, and after a start.

A restart that does not help should end soon. A recovery from a crash must not be cut short, because it begins again.
"""

from collections import deque
from enum import Enum, auto
from math import inf
from typing import Final

from totemd.ha.core.model.definitions import Definition, Supervision
from totemd.ha.core.placing.placement import Placement
from totemd.ids import NodeId
from totemd.record import record

CONFIRM_SHARE: Final = 0.25
"""A followed check that has begun to fail is repeated after this share of its interval."""
ADDRESS_STARTUP_S: Final = 5.0
"""The startup time of a service without units. A program may need a moment to notice the address."""
RESTART_MIN_S: Final = 10.0
RESTART_FACTOR: Final = 3
"""A restart may take this many times as long as the slowest of the recent starts."""
STARTS_KEPT: Final = 5
DOUBLED_MAX_S: Final = 3600.0
BUSY_BYTES_PER_S: Final = 512 * 1024
"""A recovery reads or writes at least this much."""
READ_PAUSE_S: Final = 5.0
"""A restart counts as a recovery if it has been reading this shortly before its time ends."""
WORK_PAUSE_S: Final = 30.0
"""A recovery that has neither read nor written for this long has stalled."""
BUSY_FACTOR: Final = 10
"""Work prolongs a startup time at most this many times, because a broken program can be busy too."""


def attempt_timeout_s(definition: Definition, timeouts: int) -> float:
    """Return how long a check may take that follows this many timeouts in a row."""
    settings = definition.supervision
    only_confirms = timeouts >= 2 and timeouts == settings.check_failures - 1
    is_default = settings.check_timeout_s == Supervision().check_timeout_s
    # A wrong verdict costs little where no program is stopped.
    if only_confirms and is_default and not definition.resources.units:
        return settings.check_timeout_s / 2
    return settings.check_timeout_s


def detection_s(definition: Definition, *, is_followed: bool, hangs: bool) -> float:
    """Return the longest time from a fault until enough checks have failed."""
    settings = definition.supervision
    retry_s = settings.check_interval_s * (CONFIRM_SHARE if is_followed else 1)
    retries = settings.check_failures - 1
    if not hangs:
        return settings.check_interval_s + retries * retry_s
    retry_s = max(retry_s, settings.check_timeout_s)
    return settings.check_interval_s + retries * retry_s + attempt_timeout_s(definition, retries)


def short_startup_s(definition: Definition, slowest_start_s: float = 0.0) -> float:
    """Return the startup time where nothing suggests a slow start."""
    settings = definition.supervision
    if settings.has_written_startup:
        return settings.startup_s
    least_s = RESTART_MIN_S if definition.resources.units else ADDRESS_STARTUP_S
    # A start gets no less patience than the running service.
    tolerated_s = settings.check_failures * settings.check_interval_s
    return min(settings.startup_s, max(least_s, tolerated_s, RESTART_FACTOR * slowest_start_s))


@record
class Standbys:
    """What the other nodes report about a service."""

    can_take: bool = False
    can_retry: bool = False
    """Whether the service has failed on one of them, which would try again as a last resort."""
    exceeded_s: float = 0.0
    """The greatest of their values of `StartHistory.exceeded_s`."""


def standbys_of(placement: Placement, me: NodeId) -> Standbys:
    """Sum up the reports of the nodes other than `me`."""
    reports = {nodeid: fitness for nodeid, fitness in placement.sightings.fitness.items() if nodeid != me}
    return Standbys(
        can_take=placement.gains_without(me),
        can_retry=any(
            fitness.failures and not placement.eligibility.ban(nodeid) for nodeid, fitness in reports.items()
        ),
        exceeded_s=max((fitness.exposure.exceeded_startup_s for fitness in reports.values()), default=0.0),
    )


@record
class IoCounters:
    """The bytes that a service's processes have transferred, by the counters of proc_pid_io(5)."""

    rchar: int = 0
    wchar: int = 0
    read_bytes: int = 0
    write_bytes: int = 0


class Progress:
    """Tells whether one start is working through data. All times count from that start."""

    def __init__(self) -> None:
        self.sampled_at = 0.0
        self.read_at = -inf
        self.worked_at = -inf
        """When it last read or wrote."""
        self._counters: IoCounters | None = None

    def sample(self, now: float, counters: IoCounters) -> None:
        """Take the current counters."""
        assert now > self.sampled_at
        before = self._counters or counters
        busy_bytes = BUSY_BYTES_PER_S * (now - self.sampled_at)
        self._counters = counters
        self.sampled_at = now
        stored = counters.write_bytes - before.write_bytes
        read = max(counters.rchar - before.rchar, counters.read_bytes - before.read_bytes)
        # A server that passes files on to its clients is not recovering.
        sent = max(0, counters.wchar - before.wchar - stored)
        if read - sent >= busy_bytes:
            self.read_at = now
        if max(read - sent, stored) >= busy_bytes:
            self.worked_at = now


class Start(Enum):
    """What is known about the current or next start."""

    ORDINARY = auto()
    RETRY = auto()
    """The service was healthy here until its check failed, and has stopped cleanly."""
    RECOVERY = auto()
    """It has crashed or was killed, or is reading its data."""


class StartHistory:
    """How one service's starts on this node have gone, and how long the current one may therefore take."""

    def __init__(self) -> None:
        self.kind = Start.ORDINARY
        self.exceeded_s = 0.0
        """How long a start that may have been a recovery had taken when it was given up; 0 once the service runs."""
        self._durations: deque[float] = deque(maxlen=STARTS_KEPT)

    def started(self, took_s: float) -> None:
        """Note how long a start took until the check passed."""
        self._durations.append(took_s)

    def runs(self) -> None:
        """Note that the service is healthy, here or on another node."""
        self.kind = Start.ORDINARY
        self.exceeded_s = 0.0

    def check_failed(self) -> None:
        """Note that the check of the healthy service has failed."""
        if self.kind is Start.ORDINARY:
            self.kind = Start.RETRY

    def crashed(self) -> None:
        """Note that a unit has ended uncleanly."""
        self.kind = Start.RECOVERY

    def distrust_durations(self) -> None:
        """Note that the earlier starts say nothing about the next one."""
        if self.kind is Start.RETRY:
            self.kind = Start.ORDINARY

    def expire(
        self, definition: Definition, waited_s: float, progress: Progress, standbys: Standbys, *, keeps_data: bool
    ) -> bool:
        """Give up the current start, whose check still fails, if its time is over. Return whether it is."""
        settings = definition.supervision
        if settings.has_written_startup:
            return waited_s >= settings.startup_s
        is_late = waited_s >= short_startup_s(definition, max(self._durations, default=0.0))
        if not definition.resources.units:
            return is_late if standbys.can_take else waited_s >= settings.startup_s

        has_alternative = standbys.can_take or standbys.can_retry
        if self.kind is Start.RETRY and is_late and has_alternative:
            if waited_s > progress.read_at + READ_PAUSE_S:
                self.kind = Start.ORDINARY
                return True
            self.kind = Start.RECOVERY

        # Not every recovery is visible, so each attempt on any node gets twice the time of the last.
        exceeded_s = max(self.exceeded_s, standbys.exceeded_s)
        limit_s = max(settings.startup_s, min(2 * exceeded_s, DOUBLED_MAX_S))
        is_working = waited_s <= progress.worked_at + WORK_PAUSE_S
        if waited_s < limit_s * (BUSY_FACTOR if is_working else 1):
            return False
        may_be_recovery = keeps_data or is_working or exceeded_s or self.kind is Start.RECOVERY
        if may_be_recovery:
            self.exceeded_s = waited_s
        self.distrust_durations()
        return True
