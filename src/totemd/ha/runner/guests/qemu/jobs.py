"""QEMU's block jobs, such as a backup or a mirror. They end with the process, so a guest that has one does not move."""

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError, printable
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.record import record

FINISH_S: Final = 10.0
"""How long a guest that must leave waits for its jobs."""
CANCEL_S: Final = 30.0
"""How long a cancelled job may take for its last writes."""
_POLL_S: Final = 0.1
_ENDED: Final = ("concluded", "null")
"""A concluded job only awaits its dismissal, which may never come."""


class Busy(OperatorError):
    """The guest stays until its block jobs have ended. The text follows "because"."""


@record
class Job:
    """A job that has not ended. `kind` is QEMU's word, such as "backup"."""

    ident: str
    kind: str

    def __str__(self) -> str:
        return printable(f"block job {self.ident} ({self.kind})")


def read(qemu: Qemu) -> tuple[Job, ...]:
    """Raises OSError."""
    return tuple(Job(job["id"], job["type"]) for job in qemu.ask("query-jobs") if job["status"] not in _ENDED)


def obstacle(jobs: Sequence[Job]) -> str:
    """Return why a guest with these jobs must neither move nor be saved, or ""."""
    if not jobs:
        return ""
    return f"QEMU is running its {' and its '.join(map(str, jobs))}"


def refuse(jobs: Sequence[Job]) -> None:
    """Raise Busy if there is a job."""
    if jobs:
        raise Busy(obstacle(jobs))


def end(qemu: Qemu, directory: Path) -> bool:
    """Let the jobs finish, or cancel them, and note that for `cancelled`. Return whether there were any.

    Raises OSError.
    """
    if not read(qemu):
        return False
    for job in _outlasting(qemu, FINISH_S):
        try:
            # Unlike block-job-cancel, this also aborts a mirror that is ready. The guest keeps its image.
            qemu.ask("job-cancel", {"id": job.ident})
        except QemuError:
            # It may just have ended.
            continue
        with suppress(OSError), (directory / "cancelled").open("a") as file:
            print(job, file=file)
    if left := _outlasting(qemu, CANCEL_S):
        raise QemuError(f"its {left[0]} cannot be cancelled")
    return True


def _outlasting(qemu: Qemu, timeout_s: float) -> tuple[Job, ...]:
    deadline = time.monotonic() + timeout_s
    while (jobs := read(qemu)) and time.monotonic() < deadline:
        time.sleep(_POLL_S)
    return jobs


def cancelled(name: str, directory: Path) -> list[str]:
    """Return, only once, a line for the unit's log about each job that `end` has cancelled."""
    try:
        jobs = (directory / "cancelled").read_text().splitlines()
        (directory / "cancelled").unlink()
    except OSError:
        return []
    return [f"{name} had to leave, so its {job} was cancelled after {FINISH_S:g} s, and is incomplete" for job in jobs]
