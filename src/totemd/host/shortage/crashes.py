"""The file `crashes` in a program's run directory, which systemd keeps across restarts.

It lists the program's starts since its last clean stop. Each one but the first follows a crash.
"""

import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.errors import MachineError
from totemd.host.state import read_file, replace_file

RECENT_S: Final = 600.0
STARTS_MAX: Final = 100

_NAME: Final = "crashes"


def note_start(run_dir: Path) -> None:
    """Record a start, if `run_dir` allows it."""
    starts = [*_starts(run_dir), int(time.monotonic())][-STARTS_MAX:]
    with suppress(MachineError):
        replace_file(run_dir / _NAME, " ".join(map(str, starts)).encode(), 0o644)


def note_clean_stop(run_dir: Path) -> None:
    """Forget the crashes."""
    with suppress(OSError):
        (run_dir / _NAME).unlink()


def recent_crashes(run_dir: Path) -> int:
    """Return how often the program was restarted after a crash in the last RECENT_S."""
    return sum(start > time.monotonic() - RECENT_S for start in _starts(run_dir)[1:])


def _starts(run_dir: Path) -> list[int]:
    with suppress(MachineError, ValueError):
        return [*map(int, (read_file(run_dir / _NAME, 20 * STARTS_MAX) or b"").split())]
    return []
