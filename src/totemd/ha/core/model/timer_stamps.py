"""The record of when each persistent timer last started its job, on whichever node.

Times are microseconds since 1970, as in systemd, and 0 means never.
"""

from collections.abc import Collection, Iterable
from enum import Enum, auto
from typing import Final

from totemd.ha.core.model.paths import NODES
from totemd.record import record

STAMPS: Final = f"{NODES}/timers"
"""Below NODES, which users cannot edit."""
AHEAD_MAX_US: Final = 3600 * 10**6
"""A stamp that is further in the future comes from a wrong clock. It would hide all missed jobs until then."""


@record
class Stamp:
    service: str
    timer: str
    at_us: int


@record
class Stamps:
    stamps: tuple[Stamp, ...] = ()

    def latest(self, service: str, timer: str) -> int:
        own = (stamp.at_us for stamp in self.stamps if stamp.service == service and stamp.timer == timer)
        return max(own, default=0)

    def lacks(self, stamp: Stamp, now_us: int, *, is_owner: bool) -> bool:
        """Return whether `stamp` should replace the one in the record."""
        recorded_us = self.latest(stamp.service, stamp.timer)
        # A standby may have booted with an old stamp and a clock that is behind.
        if is_owner:
            recorded_us = credible(recorded_us, now_us)
        return credible(stamp.at_us, now_us) > recorded_us

    def including(self, new: Iterable[Stamp], services: Collection[str]) -> "Stamps":
        """Return the record with these stamps, and without those of removed services."""
        by_timer = {(stamp.service, stamp.timer): stamp for stamp in (*self.stamps, *new)}
        return Stamps(tuple(stamp for stamp in by_timer.values() if stamp.service in services))


def credible(at_us: int, now_us: int) -> int:
    """Return a stamp's time, or 0 if it cannot be true."""
    return at_us if at_us <= now_us + AHEAD_MAX_US else 0


@record
class Job:
    """What systemd says about the unit that a timer starts."""

    is_queued: bool = False
    started_us: int = 0
    tried_us: int = 0
    """When its conditions were last tested, which include the guard."""


class Trigger(Enum):
    """What has become of a timer's job. systemd renews the stamp even if the guard then skips the job."""

    PENDING = auto()
    SERVED = auto()
    MISSED = auto()


def judge(stamp_us: int, job: Job, *, is_guard_open: bool, is_first_look: bool) -> Trigger:
    """Return what a new stamp on this host stands for."""
    if job.started_us >= stamp_us:
        return Trigger.SERVED
    if job.is_queued:
        return Trigger.PENDING
    # Such a stamp is from an earlier boot, or from before the service was added.
    is_inherited = is_first_look and job.tried_us < stamp_us
    return Trigger.SERVED if is_guard_open or is_inherited else Trigger.MISSED
