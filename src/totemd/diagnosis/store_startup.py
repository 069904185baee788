"""Why totemd-files does not start, and the way back."""

import time
from pathlib import Path
from shlex import quote
from typing import Final

from totemd.diagnosis.host_files import access_fault
from totemd.errors import DamagedFile
from totemd.host.start_error import read_start_error

START: Final = "run `systemctl restart totemd-files` here"
_SEE_LOG: Final = "check the log with `journalctl -u totemd-files`, then run: systemctl restart totemd-files"


def store_absence(socket: str, error: Exception) -> tuple[str, str]:
    """Return why the store at `socket` does not answer, and the remedy. `error` is from the failed request."""
    if (failed := read_start_error(Path(socket).parent)) is not None:
        return f"totemd-files cannot start: {failed[0]}", failed[1] or _SEE_LOG
    return str(error).partition(". ")[0], _SEE_LOG


def store_fault(state_dir: Path, error: Exception) -> tuple[str, str]:
    """Return the cause of the error with which the store exits, and the remedy or ""."""
    if (fault := access_fault(state_dir)) is not None:
        return f"{error}: {fault[0]}", f"{fault[1]}, then {START}"
    if not isinstance(error, DamagedFile):
        return str(error), ""
    # Not automatic: if no replica were left, the nodes would begin again with no files and with old fencing tokens.
    aside = quote(str(state_dir / time.strftime("damaged-%Y%m%d-%H%M%S")))
    return str(error), (
        f"if another node has an intact replica, run `systemctl stop totemd-files && mkdir -p {aside} && "
        f"mv {quote(error.path)}* {aside}`, then {START}: the store copies the files from there. "
        "Otherwise see `totemctl cluster restore --help`"
    )
