"""Decides whose a running container or guest is, from a proposal and from when it has started or ended (OWN-42).

Times are seconds on systemd's monotonic clock.
"""

from collections.abc import Collection, Iterable
from enum import Enum, auto
from typing import Final

from totemd.ha.core.model.payload_names import PayloadName
from totemd.record import record

TICK_S: Final = 0.01
"""The kernel rounds the start time of a process down to this."""
PROPOSED_DELAY_S: Final = 60.0
"""How long a command in the foreground may take to start what it proposes."""
OTHER_DELAY_S: Final = 5.0
"""The same for anything else. It is short, because each bystander that starts meanwhile is suspected."""
_FIRST_BACKOFF_S: Final = 0.1
_BACKOFF_RESET_S: Final = 10.0
"""docker doubles its pause before each restart, until the container has run for this long."""


class Verdict(Enum):
    CONFIRMED = auto()
    """It is the service's, which stops and guards it."""
    SUSPECTED = auto()
    """It may be the service's, and a boot may start it. It is left alone, and the service stays on this node."""
    PROPOSED = auto()
    """It may be the service's, but pins nothing. It is left alone, and bars a start."""
    FOREIGN = auto()


@record
class Start:
    """The last start of a unit."""

    began_s: float
    ended_s: float
    """When systemd took the unit to be up, or gave up on it; inf until then."""
    command_ended_s: float = 0.0
    """When a command in the foreground, for which systemd does not wait, has exited; inf until then."""

    def last_moment_s(self, delay_s: float) -> float:
        return max(self.ended_s, min(self.command_ended_s, self.ended_s + delay_s))

    def includes(self, moment_s: float, delay_s: float = 0.0) -> bool:
        return self.began_s - TICK_S <= moment_s <= self.last_moment_s(delay_s)


@record
class Sighting:
    """A container or guest that is running."""

    names: tuple[PayloadName, ...]
    """Its compose service, if it has one, and then its own name."""
    started_s: float
    restarts: bool = False
    """Whether it has a restart policy or autostart."""
    is_inherited: bool = False
    """Whether the unit has a claim to it from an earlier runner."""
    is_guarded: bool = False
    """Whether it has any other claim, such as another service's."""
    restart_count: int = 0
    """How often docker has applied its restart policy since somebody last started it."""


@record
class Evidence:
    """What is known about one unit on this host."""

    proposed: Collection[PayloadName] = ()
    start: Start | None = None
    is_up: bool = False
    engine_starts: tuple[Start, ...] = ()
    """The starts of the units that apply restart policies."""


def judge(sighting: Sighting, evidence: Evidence) -> tuple[Verdict, PayloadName]:
    """Return the verdict, and the name to which it applies."""
    assert sighting.names
    fitting = [name for name in sighting.names if name in evidence.proposed]
    if fitting:
        return _judge_proposed(sighting, evidence), fitting[0]
    return _judge_other(sighting, evidence), sighting.names[0]


def confirmed_by_stop(
    ended: Iterable[Sighting], proposed: Collection[PayloadName], running: Collection[PayloadName]
) -> set[PayloadName]:
    """Return what has stopped with a unit. The processes of `ended` ran just before its stop, and not after it."""
    confirmed = set()
    for sighting in ended:
        fitting = [name for name in sighting.names if name in proposed]
        # Its engine may have restarted it, or its compose service may have another container.
        if fitting and not sighting.is_guarded and fitting[0] not in running:
            confirmed.add(fitting[0])
    return confirmed


def _judge_proposed(sighting: Sighting, evidence: Evidence) -> Verdict:
    if _has_started_with(sighting, evidence.start, PROPOSED_DELAY_S):
        return Verdict.CONFIRMED
    if sighting.is_inherited and evidence.is_up:
        return Verdict.CONFIRMED
    if sighting.is_guarded:
        return Verdict.FOREIGN
    if sighting.restarts and evidence.is_up:
        return Verdict.SUSPECTED
    return Verdict.PROPOSED


def _judge_other(sighting: Sighting, evidence: Evidence) -> Verdict:
    if sighting.is_guarded:
        return Verdict.FOREIGN
    has_started_with_unit = _has_started_with(sighting, evidence.start, OTHER_DELAY_S)
    # An earlier runner may have read more syntax, so its claim stands in for a proposal that is lacking.
    if sighting.is_inherited and evidence.is_up and (has_started_with_unit or not evidence.proposed):
        return Verdict.CONFIRMED
    if evidence.start and _last_request_s(sighting) < evidence.start.began_s - TICK_S:
        return Verdict.FOREIGN
    if has_started_with_unit and sighting.restarts and not _has_engine_started(sighting, evidence.engine_starts):
        return Verdict.SUSPECTED
    return Verdict.FOREIGN


def _last_request_s(sighting: Sighting) -> float:
    """Return the latest moment at which somebody can have started it. A payload, too, may crash at once."""
    pause_s = _FIRST_BACKOFF_S
    moment_s = sighting.started_s
    for count in range(sighting.restart_count):
        if pause_s >= _BACKOFF_RESET_S:
            return moment_s - (sighting.restart_count - count) * _BACKOFF_RESET_S
        moment_s -= pause_s
        pause_s *= 2
    return moment_s


def _has_started_with(sighting: Sighting, start: Start | None, delay_s: float) -> bool:
    return start is not None and start.includes(sighting.started_s, delay_s)


def _has_engine_started(sighting: Sighting, engine_starts: Iterable[Start]) -> bool:
    return any(start.includes(sighting.started_s) for start in engine_starts)
