"""The last run of a job that a timer, path or socket starts."""

from collections.abc import Iterable
from typing import Final

from totemd.record import record

SUCCESS: Final = "success"
RUNNING: Final = "running"
SKIPPED: Final = "skipped"
"""A condition of the unit did not hold."""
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
        return self.result not in (SUCCESS, RUNNING, SKIPPED)

    @property
    def outcome(self) -> str:
        """The result, for people."""
        return f"exit status {self.exit_status}" if self.exit_status else self.result

    def has_happened(self, now_us: int) -> bool:
        return self.started_us <= now_us + AHEAD_MAX_US


def latest_runs(runs: Iterable[JobRun]) -> dict[str, JobRun]:
    """Return the latest of these runs for each trigger."""
    return {run.trigger: run for run in sorted(runs, key=lambda run: run.started_us)}
