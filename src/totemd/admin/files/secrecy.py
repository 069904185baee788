"""The operations that make shared files secret, and erase their older versions."""

import time
from stat import S_IRWXO
from typing import Final

from totemd.admin.errors import CommandError
from totemd.admin.files.changes import FilePath, Written
from totemd.admin.files.paths import find, normalized
from totemd.admin.operation import Declaration, operation
from totemd.admin.session import Session
from totemd.client import files as requests
from totemd.errors import printable
from totemd.files.core.secrecy import is_confidential
from totemd.files.erasures import PROGRESS, Erasure
from totemd.files.reserved import ERASURES
from totemd.files.trust import private_directory
from totemd.record import record

ERASE_WAIT_S: Final = 30.0
_POLL_S: Final = 0.05
_LOCAL: Final = "API tokens have no access to secrets."


@record
class Erased:
    """The nodes that have erased the older versions of `path`, and those that have yet to."""

    path: str
    erased_on: tuple[str, ...]
    pending_on: tuple[str, ...]
    changed: bool = True
    warnings: tuple[str, ...] = ()


@operation(Declaration("Make a file secret", "files secret PATH", local=_LOCAL))
def set_file_secret(session: Session, path: FilePath, off: bool = False) -> Written:
    """Withhold a file, or everything below a directory, from API tokens. `off` ends that."""
    files = session.store
    entry = files.stat(path)
    version = files.set_secret(path, not off)
    was_open = not off and bool(entry.mode & S_IRWXO)
    return Written((path,), version, changed=entry.secret == off or was_open)


@operation(Declaration("Erase older versions", "files erase PATH", risk="They cannot be restored.", local=_LOCAL))
def erase_file_versions(session: Session, path: FilePath) -> Erased:
    """Erase the older versions of a secret or removed file or directory from the disks of all nodes."""
    files = session.store
    path = normalized(path)
    erasure = Erasure(path, files.barrier())
    entry = find(files, path)
    if entry is not None and not is_confidential(path, entry.secret):
        raise CommandError(f"{printable(path)} is not secret: first use totemctl files secret, or remove it", "invalid")
    if entry is None and not files.old_versions(path):
        session.warn(f"this node knows neither {printable(path)} nor older versions of it: check the spelling")
    order = {"do": "put", "path": erasure.file, "data": erasure.encode(), "mode": 0o600}
    version = files.change([*private_directory(ERASURES), order])
    replicas = files.status()["copies"]
    present = {replica["nodeid"] for replica in replicas if replica["here"]}
    done = _wait_for(session, present, version)
    erased_on = tuple(replica["name"] for replica in replicas if replica["here"] and replica["nodeid"] in done)
    pending_on = tuple(replica["name"] for replica in replicas if replica["name"] not in erased_on)
    return Erased(path, erased_on, pending_on)


def _wait_for(session: Session, nodeids: set[int], version: int) -> set[int]:
    """Wait a while for these nodes to carry out the order with this version. Return those that have."""
    deadline = time.monotonic() + ERASE_WAIT_S
    while True:
        done = set()
        for nodeid, values in session.store.call(requests.values()).items():
            progress = values.get(PROGRESS, b"")
            if progress.isdigit() and int(progress) >= version:
                done.add(nodeid)
        if nodeids <= done or time.monotonic() > deadline:
            return done
        time.sleep(_POLL_S)
