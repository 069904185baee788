"""Puts a planned move off while a timer's job runs (OWN-51)."""

from totemd.ha.core.ports import Stop, Workload
from totemd.ha.core.timer import Stopwatch, Timer


class RunWait:
    """The service stays RUNNING meanwhile, so it is supervised, and the move can be called off."""

    def __init__(self, timer: Timer) -> None:
        self._waited = Stopwatch(timer)
        self.remark = ""
        """Says what the move waits for; empty if it does not wait."""

    def update(self, workload: Workload, move: Stop | None) -> None:
        """`move` is the stop that this node wants for a running service that it operates."""
        is_planned = move is not None and move.is_planned
        workload.hold_jobs(is_held=is_planned)
        job = workload.running_job if is_planned else None
        self._waited.run_if(job)
        self.remark = ""
        if job and not self._waited.reached(job.limit_s):
            limit = f"{job.limit_s / 60:.0f} min" if job.limit_s >= 120 else f"{job.limit_s:g} s"
            self.remark = f"its move waits up to {limit} for {job.unit} to end"
