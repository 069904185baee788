"""The file `start_error` beside a daemon's socket, which tells `totemctl` why that daemon does not start.

It holds three lines: the error, its remedy, and the `Finding.identity` of the fault. The run directory is usually
writable when the state directory is not.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.errors import MachineError, printable
from totemd.host.state import read_file, replace_file

_NAME: Final = "start_error"
_SIZE_MAX: Final = 16 * 1024


def note_start_error(run_dir: Path, error: str, remedy: str, fault: str = "") -> None:
    """Record why the daemon exits, if `run_dir` allows it."""
    with suppress(MachineError):
        replace_file(run_dir / _NAME, "\n".join(map(printable, (error, remedy, fault))).encode(), 0o644)


def clear_start_error(run_dir: Path) -> None:
    """Forget an earlier error. A running daemon also calls this when it stops, as a second one may have failed."""
    with suppress(OSError):
        (run_dir / _NAME).unlink()


def read_start_error(run_dir: Path) -> tuple[str, str, str] | None:
    """Return the error, the remedy and the fault if the last start failed. The last two may be empty."""
    with suppress(MachineError):
        if data := read_file(run_dir / _NAME, _SIZE_MAX):
            error, remedy, fault, *_ = (*map(printable, data.decode(errors="replace").split("\n")), "", "")
            return error, remedy, fault
    return None
