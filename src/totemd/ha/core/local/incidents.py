"""Remembers for a while what went wrong with one service on this node."""

from math import inf
from typing import Final

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.warning_kinds import MOVE_REFUSED
from totemd.ha.core.timer import Stopwatch, Timer
from totemd.record import record

FAILURES_MAX: Final = 2
"""A service leaves a node after this many recent failures there. So it is restarted once, and then moved."""
FAILURE_EXPIRY_S: Final = 600.0
LAST_RESORT_S: Final = 30.0
"""If no other node takes a service, a node that has given it up tries again after this long."""
QUICK_RESORT_S: Final = 3.0
"""The same for a service that was given up without a restart, unless it keeps failing."""
FORGIVEN_S: Final = 120.0
"""A service can fail for want of another one this long before the cluster sees that the other is down."""
WARNING_S: Final = 3600.0


@record
class _Failure:
    at: float
    cause: str
    is_final: bool
    """Whether it makes the service leave even if it is the only one."""
    retry_at: float
    """When this node may be the last resort."""


class Incidents:
    """Recent failures, an abandoned unit, a refused move and an internal error."""

    def __init__(self, timer: Timer) -> None:
        self._timer = timer
        self.failures: list[_Failure] = []
        self.failed_start = ""
        """Why a start has failed here, until the service runs on any node. Time alone cures no mistake."""
        self._warnings: dict[str, tuple[float, Condition]] = {}
        self._abandoned = ""
        self._failed_at = -inf
        self._unmounted_at: float | None = None
        self._is_restarting = False
        """Whether the service has neither run nor been given up since its last failure."""
        self._stopped = Stopwatch(timer)

    @property
    def warnings(self) -> tuple[Condition, ...]:
        return tuple(warning for _, warning in self._warnings.values())

    @property
    def last_cause(self) -> str:
        """The cause of the latest failure that still counts; empty if there is none."""
        return self.failures[-1].cause if self.failures else ""

    @property
    def problem(self) -> str:
        """Why the service should run on another node; empty if it may run here."""
        if len(self.failures) >= FAILURES_MAX:
            return f"the service failed repeatedly: {self.last_cause}"
        if self._has_given_up:
            return f"the service failed: {self.last_cause}"
        return self._abandoned

    @property
    def _has_given_up(self) -> bool:
        return len(self.failures) >= FAILURES_MAX or any(failure.is_final for failure in self.failures)

    @property
    def refuses_move(self) -> bool:
        """Whether a move was refused, and is not to be tried again yet."""
        return MOVE_REFUSED in self._warnings

    def refuse_move(self, name: str, text: str) -> None:
        """Keep the service `name` here for a while, although it is to move."""
        self.warn(Condition(MOVE_REFUSED, name, text))

    def forget_refusal(self) -> None:
        """Let the next move be tried."""
        self._warnings.pop(MOVE_REFUSED, None)

    def reset(self) -> None:
        """Begin afresh at an administrator's request."""
        self.failures, self._abandoned = [], ""
        self.failed_start = ""
        self._is_restarting = False
        self._warnings = {}

    def fail(self, cause: str, *, may_restart: bool = True, is_start: bool = False) -> None:
        """Count a failure."""
        now = self._timer.now
        # A slow restart can outlast the failure that caused it.
        has_had_restart = self._is_restarting and not self.failures
        keeps_failing = now < self._failed_at + 2 * LAST_RESORT_S
        pause_s = LAST_RESORT_S if may_restart or keeps_failing else QUICK_RESORT_S
        self.failures.append(_Failure(now, cause, is_final=has_had_restart or not may_restart, retry_at=now + pause_s))
        self._failed_at = now
        if is_start:
            self.failed_start = cause
        self._is_restarting = not self._has_given_up

    def recovered(self) -> None:
        """Note that the service runs."""
        self._is_restarting = False

    def forget_failed_start(self) -> None:
        """Note that the service runs on some node."""
        self.failed_start = ""

    def forgive(self) -> None:
        """Forget the latest failures, because a service that this one needs is down."""
        self._forget_since(self._timer.now - FORGIVEN_S)

    def _forget_since(self, moment: float) -> None:
        self.failures = [failure for failure in self.failures if failure.at < moment]
        if self._failed_at >= moment:
            self.failed_start = ""
        self._is_restarting = False

    def follow_mount(self, *, is_away: bool) -> None:
        """When the mount of the shared files returns, forget the failures during its absence."""
        if is_away and self._unmounted_at is None:
            self._unmounted_at = self._timer.now
        elif not is_away and self._unmounted_at is not None:
            self._forget_since(self._unmounted_at)
            self._unmounted_at = None

    def abandon(self, cause: str) -> None:
        """Keep the service off this node until another one has taken it."""
        self._abandoned = cause
        self._stopped.reset()

    def warn(self, warning: Condition) -> None:
        """Show `warning` for WARNING_S, in place of an earlier one of its kind."""
        self._warnings[warning.kind] = self._timer.now + WARNING_S, warning

    def expire(self, *, stopped: bool, moved: bool, can_move: bool) -> None:
        """Forget what is over. `moved` and `can_move` say whether another node owns the service, or could."""
        timer = self._timer
        self._warnings = {kind: one for kind, one in self._warnings.items() if not timer.reached(one[0])}
        self._stopped.run_if(stopped)
        if moved:
            self._is_restarting = False
        if self._abandoned and (moved or not can_move or self._stopped.reached(LAST_RESORT_S)):
            self._abandoned = ""
        self.failures = [failure for failure in self.failures if not timer.reached(failure.at + FAILURE_EXPIRY_S)]
        if self._has_given_up and not can_move and timer.reached(self.failures[-1].retry_at):
            del self.failures[0]
