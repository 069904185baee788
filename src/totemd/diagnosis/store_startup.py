"""Why totemd-files does not answer or does not start."""

import time
from pathlib import Path

from totemd.diagnosis.finding import Finding, because, found
from totemd.diagnosis.host_files import access_fault
from totemd.errors import DamagedFile
from totemd.host.start_error import read_start_error


def connection_fault(socket: str, error: Exception) -> str:
    """Describe a failed request without the client's advice, which is for users who chose another socket."""
    match error.__context__:
        case FileNotFoundError():
            return f"there is no socket at {socket}"
        case ConnectionRefusedError():
            return f"nothing is listening at {socket} (the process may have been killed)"
        case TimeoutError():
            return f"the process at {socket} does not answer"
    return str(error)


def store_absence(socket: str, error: Exception) -> Finding:
    """Return why the store at `socket` does not answer. `error` is from the failed request."""
    if (failed := read_start_error(Path(socket).parent)) is None:
        return found("files_store", error=connection_fault(socket, error))
    if failed[1]:
        return found("files_store.start", error=failed[0], advice=failed[1])
    return found("files_store", error=f"totemd-files cannot start: {failed[0]}")


def store_fault(state_dir: Path, error: Exception) -> Finding | None:
    """Return the cause of the error with which the store exits, if it is known."""
    if (fault := access_fault(state_dir)) is not None:
        return because(fault, "disk.store", error=str(error))
    if not isinstance(error, DamagedFile):
        return None
    aside = state_dir / time.strftime("damaged-%Y%m%d-%H%M%S")
    return found("files_store.damaged", error=str(error), path=error.path, aside=str(aside))
