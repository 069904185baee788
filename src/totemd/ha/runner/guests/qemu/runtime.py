"""What the commands of a guest's unit and the runner share on one host."""

import fcntl
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from totemd.documents import InvalidDocument, decode
from totemd.ha.core.guests.handover import Commitment
from totemd.ha.host_files import update
from totemd.ha.runner.guests.qemu.drives import Drive
from totemd.ha.runner.guests.qemu.runs import Run
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.migrations import first_image
from totemd.ownership.migration import Durations, Progress
from totemd.record import record

DIRECTORIES: Final = Path("/run/ha-qemu")
"""Has the runtime directory of each active unit, under the guest's name."""


@record
class Started:
    """What the start leaves in the runtime directory. The lists are empty if they were not recorded."""

    run: Run
    settings: Settings
    request: int = 0
    drives: tuple[Drive, ...] = ()
    devices: tuple[str, ...] = ()

    def new_images(self, drives: Sequence[Drive]) -> tuple[str, ...]:
        """Return the images to which a live snapshot or a mirror has diverted the guest's writes since the start."""
        first = {one.device: one.images[0] for one in self.drives} or {
            one.device: first_image(one.images, self.settings.names) for one in drives
        }
        tops = ((one.device, one.images[0]) for one in drives if one.is_disk)
        return tuple(image for device, image in tops if first.get(device, image) != image)


@record
class Report:
    """A line that the command `migrate` prints for the runner."""

    progress: Progress = Progress()
    cause: str = ""
    """Why the guest stays."""
    is_impossible: bool = False
    has_job: bool = False


@record
class Timing:
    """What a start from a receiver leaves for the history. `paused_at` is by time.monotonic()."""

    durations: Durations
    paused_at: float


def receiver_directory(name: str) -> Path:
    """Return the directory that exists while this host has a receiver for the guest."""
    return DIRECTORIES / f"{name}.receiver"


@contextmanager
def receiver_turn(name: str) -> Iterator[None]:
    """Wait until no keeper or start uses the guest's receiver, and exclude them. Raises OSError."""
    descriptor = os.open(receiver_directory(name), os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def commit(directory: Path, commitment: Commitment) -> None:
    """Record the next step of a migration. Raises OSError."""
    if commitment is Commitment.NONE:
        (directory / "commitment").unlink(missing_ok=True)
    else:
        update(directory / "commitment", commitment.value)


def read_commitment(directory: Path) -> Commitment:
    """Raises OSError."""
    try:
        return Commitment((directory / "commitment").read_text())
    except FileNotFoundError:
        return Commitment.NONE


def take_pause_s(directory: Path) -> float:
    """Return, only once, how long a guest that has resumed from a receiver stood still; otherwise 0."""
    try:
        pause_s = float((directory / "pause").read_text())
        (directory / "pause").unlink()
    except OSError, ValueError:
        return 0.0
    return pause_s


def read_durations(directory: Path, pause_s: float, starting_at: float) -> Durations:
    """Return the times of the move that has ended with this pause. The runner began the start at `starting_at`."""
    try:
        timing = decode(Timing, (directory / "timing").read_bytes())
    except OSError, InvalidDocument:
        return Durations()
    known = timing.durations
    releasing_s = starting_at - timing.paused_at - known.switching_s
    resuming_s = timing.paused_at + pause_s - starting_at
    if min(known.switching_s, releasing_s, resuming_s) <= 0:
        return Durations()
    times_s = (known.preparing_s, known.copying_s, known.switching_s, releasing_s, resuming_s)
    return Durations(*(round(time_s, 3) for time_s in times_s))


def read_started(directory: Path) -> Started:
    """Raises OSError."""
    return decode(Started, (directory / "started").read_bytes())


def read_pid(directory: Path) -> int:
    """Return QEMU's pid, or 0 if no start has succeeded."""
    try:
        return int((directory / "pid").read_text() or 0)
    except FileNotFoundError:
        return 0


@contextmanager
def turn(directory: Path, *, wait: bool = True) -> Iterator[None]:
    """Exclude other operations on the guest with this runtime directory. Without `wait`, raise BlockingIOError."""
    directory.parent.mkdir(exist_ok=True)
    path = directory.with_name(f"{directory.name}.lock")
    path.touch(0o600)
    with path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX | (0 if wait else fcntl.LOCK_NB))
        try:
            yield
        finally:
            # A forked child may have the descriptor too.
            fcntl.flock(file, fcntl.LOCK_UN)


@contextmanager
def turn_within(directory: Path, timeout_s: float) -> Iterator[None]:
    """Like `turn`, but raise BlockingIOError if it has not come in time."""
    deadline = time.monotonic() + timeout_s
    with ExitStack() as held:
        while True:
            try:
                held.enter_context(turn(directory, wait=False))
                break
            except BlockingIOError:
                if time.monotonic() >= deadline:
                    raise
            time.sleep(0.02)
        yield
