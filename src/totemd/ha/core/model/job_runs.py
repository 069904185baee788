"""The last run of a job that a timer, path or socket starts."""

from collections.abc import Iterable
from typing import Final

from totemd.record import record, replace

SUCCESS: Final = "success"
RUNNING: Final = "running"
SKIPPED: Final = "skipped"
"""A condition of the unit did not hold."""
UNKNOWN: Final = "unknown"
"""The run was last seen running, and the service has stopped on its node since."""
AHEAD_MAX_US: Final = 60 * 10**6
"""A run that is further in the future comes from a wrong clock. It would hide all runs until then."""


@record
class JobRun:
    trigger: str
    job: str
    started_us: int
    """In microseconds since 1970, by the clock of the node that ran it."""
    result: str
    """One of the words above, or systemd's for a failure, such as "exit-code", "timeout" or "dependency"."""
    exit_status: int = 0
    """With "exit-code", the status of the main command."""

    @property
    def has_failed(self) -> bool:
        return self.result not in (SUCCESS, RUNNING, SKIPPED, UNKNOWN)

    @property
    def has_result(self) -> bool:
        return self.result not in (RUNNING, UNKNOWN)

    @property
    def outcome(self) -> str:
        """The result, for people."""
        return f"exit status {self.exit_status}" if self.exit_status else self.result

    def left_behind(self) -> "JobRun":
        """Return the run as it counts when its node no longer follows it."""
        return replace(self, result=UNKNOWN) if self.result == RUNNING else self

    def has_happened(self, now_us: int) -> bool:
        return self.started_us <= now_us + AHEAD_MAX_US


def latest_runs(runs: Iterable[JobRun]) -> dict[str, JobRun]:
    """Return the latest of these runs for each trigger. Of several reports on one run, one with a result wins."""
    return {run.trigger: run for run in sorted(runs, key=lambda run: (run.started_us, run.has_result))}
