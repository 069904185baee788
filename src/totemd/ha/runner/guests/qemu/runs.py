"""Numbers the runs of a guest, in the shared file /guests/NAME.run.

Every start replaces that file by compare-and-set before QEMU opens a disk. So exactly one start learns of each run as
its predecessor, and only that start may resume the run's saved state. A run is identified by the file's version too,
which a restore from a backup does not bring back.
"""

import re
import secrets
import time
from typing import Final

from totemd.client import NotApplied, TotemdClientError
from totemd.client._files import Files
from totemd.client.files import FileEntry
from totemd.errors import OperatorError
from totemd.ha.core.documents import InvalidDocument, decode
from totemd.ha.core.model import DEFINITIONS, OWNERS, Definition
from totemd.ha.core.ownership import OwnerRecord
from totemd.ha.runner.guests import definition
from totemd.record import record

IDENT: Final = "[0-9a-f]{32}"
PATIENCE_S: Final = 30.0
_RETRY_S: Final = 0.2


@record
class Run:
    """One start of a guest. `ident` is empty if the run is unknown."""

    ident: str = ""
    version: int = 0


def begin(files: Files, name: str, service: str, token: int) -> tuple[Run, Run]:
    """Record a new run by the owner of `service` that has this fencing token. Return the previous run and the new one.

    Raises OperatorError.
    """
    path, ident, previous = definition.path_of("run", name), secrets.token_hex(16), Run()
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            found = _read_run(files, path)
            # The owner is read second, so a newer owner's start either shows here or makes the write fail.
            _check_owner(files, service, token)
            # An earlier attempt may have succeeded without an answer.
            if found.ident == ident:
                return previous, found
            previous = found
            return previous, Run(ident, files.put(path, f"{ident}\n".encode(), if_version=found.version, mode=0o644))
        except TotemdClientError as error:
            if time.monotonic() > deadline:
                raise OperatorError(f"cannot record the start in the shared file {path}: {error}") from None
            time.sleep(_RETRY_S)


def last_request(files: Files, service: str) -> int:
    """Return the number of the latest request to start, move or change a service, or 0 if it cannot be read."""
    try:
        return decode(Definition, files.get(f"{DEFINITIONS}/{service}").data or b"").request
    except (TotemdClientError, InvalidDocument):
        return 0


def _get(files: Files, path: str) -> FileEntry | None:
    try:
        return files.get(path, consistent=True)
    except NotApplied as error:
        if error.code != "not_found":
            raise
    return None


def _read_run(files: Files, path: str) -> Run:
    if (entry := _get(files, path)) is None:
        return Run()
    text = (entry.data or b"").decode(errors="replace").strip()
    return Run(text if re.fullmatch(IDENT, text) else "", entry.version)


def _check_owner(files: Files, service: str, token: int) -> None:
    if entry := _get(files, f"{OWNERS}/{service}"):
        found = decode(OwnerRecord, entry.data or b"")
        if found.owner.instance and (found.token or entry.version) == token:
            return
    raise OperatorError(f"this node does not own the service {service}; see: totemctl service status {service}")
