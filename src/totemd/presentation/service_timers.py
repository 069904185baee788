"""Shows the last runs of a service's timers."""

from totemd.ha.core.model.job_runs import INTERRUPTED, POSTPONED, RUNNING, SKIPPED, SUCCESS
from totemd.ha.status import ServiceStatus, TimerStatus
from totemd.presentation.times import moment


def timer_rows(service: ServiceStatus) -> list[tuple[str, str]]:
    """Return a title and a text for each timer."""
    return [("Timer", f"{timer.name}: {_last_run(timer)}") for timer in service.timers]


def _last_run(timer: TimerStatus) -> str:
    if timer.last_run is None:
        return "no run is known"
    began = moment(timer.last_run)
    if timer.result == RUNNING:
        return f"{timer.job} has been running since {began}"
    if timer.result == INTERRUPTED:
        return f"{timer.job} began at {began}, and was interrupted"
    if timer.result == POSTPONED:
        return f"{timer.job} was postponed at {began}, because the service was stopping"
    if timer.result == SKIPPED:
        return f"{timer.job} was skipped at {began}, because one of its conditions did not hold"
    if timer.result == SUCCESS:
        return f"{timer.job} last ran at {began}, and succeeded"
    cause = f"exit status {timer.exit_status}" if timer.exit_status else timer.result
    return f"{timer.job} last ran at {began}, and failed ({cause})"
