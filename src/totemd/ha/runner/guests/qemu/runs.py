"""Numbers the runs of a guest, in the shared file /guests/NAME.run.

Every start replaces that file by compare-and-set before the guest executes. So each run has exactly one
successor, and only that one may continue from the run's saved state. A run is identified by the file's version too,
which a restore from a backup does not bring back.

/guests/NAME.note says what else the next start must know.
"""

import re
import secrets
import time
from collections.abc import Callable
from typing import Final

from totemd.client import NotApplied, TotemdClientError
from totemd.client._files import Files
from totemd.client.files import FileEntry
from totemd.documents import InvalidDocument, decode, encode
from totemd.errors import OperatorError
from totemd.ha.core.guests.handover import Mention
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS
from totemd.ha.runner.guests import definition
from totemd.ids import NodeId
from totemd.ownership.rules import OwnerRecord
from totemd.record import record

IDENT: Final = "[0-9a-f]{32}"
PATIENCE_S: Final = 30.0
NO_ROOM: Final = ("full", "too_big")
"""The codes with which the store refuses a write for its size."""
_RETRY_S: Final = 0.2


@record
class Run:
    """One start of a guest. `ident` is empty if the run is unknown."""

    ident: str = ""
    version: int = 0


@record
class Holder:
    """A receiver. `ident` is empty if there is none."""

    nodeid: NodeId = 0
    ident: str = ""


@record
class LastWrite:
    """The change time that a writable image has reached."""

    path: str
    changed_ns: int


@record
class Note:
    """What a run leaves to its successor."""

    run: Run
    images: tuple[str, ...] = ()
    """The images that the guest writes to in place of those in its definition."""
    state: str = ""
    """The path of its saved state, so that a node which does not see that file does not boot the guest."""
    invited: str = ""
    """The receiver into which its memory is being copied."""
    holder: Holder = Holder()
    """The receiver that has its state, in place of a file."""
    header: str = ""
    """The encoded `Header` of that state."""
    source: NodeId = 0
    """The node from which that state has come."""
    last_writes: tuple[LastWrite, ...] = ()

    def mention(self, receiver: str) -> Mention:
        if receiver and receiver == self.holder.ident:
            return Mention.NAMED
        return Mention.INVITED if receiver and receiver == self.invited else Mention.NONE


def latest(files: Files, name: str, service: str, token: int) -> tuple[Note, Definition]:
    """Return the latest run and the service's definition, to the owner with this token. Raises OperatorError."""
    path = definition.path_of("run", name)

    def attempt() -> tuple[Note, Definition]:
        run = read_run(files, name)
        _check_owner(files, service, token)
        note, _ = read_note(files, name)
        return note if note.run == run else Note(run), read_service(files, service)

    return persist(path, attempt)


def read_note(files: Files, name: str) -> tuple[Note, int]:
    """Return the stored note, of whichever run, and its version. Raises TotemdClientError."""
    entry = get(files, definition.path_of("note", name))
    if entry is None:
        return Note(Run()), 0
    try:
        return decode(Note, entry.data or b""), entry.version
    except InvalidDocument:
        return Note(Run()), entry.version


def version_of(files: Files, path: str) -> int:
    """Return the version of a shared file, or 0 if it does not exist. Raises TotemdClientError."""
    entry = get(files, path)
    return entry.version if entry else 0


def swap_note(files: Files, name: str, note: Note, version: int) -> int:
    """Replace this version of the note, and return the new one. Raises TotemdClientError."""
    return files.put(definition.path_of("note", name), encode(note), if_version=version, mode=0o600)


def revoke(files: Files, name: str, note: Note) -> bool:
    """Store a note without a receiver. Return whether it is certain that no start has used one, or will."""
    assert not note.holder.ident
    try:
        _, version = read_note(files, name)
        # The new version also defeats a write that is still on its way.
        return is_latest(files, name, note.run) and bool(swap_note(files, name, note, version))
    except TotemdClientError:
        return False


def read_run(files: Files, name: str) -> Run:
    """Return the latest run. Raises TotemdClientError."""
    if (entry := get(files, definition.path_of("run", name))) is None:
        return Run()
    text = (entry.data or b"").decode(errors="replace").strip()
    return Run(text if re.fullmatch(IDENT, text) else "", entry.version)


def is_latest(files: Files, name: str, run: Run) -> bool:
    """Raises TotemdClientError."""
    return read_run(files, name) == run


def seems_superseded(files: Files, name: str, run: Run) -> bool:
    """Like `not is_latest`, but only a forecast, which needs no quorum. Raises TotemdClientError."""
    entry = get(files, definition.path_of("run", name), consistent=False)
    return entry is None or entry.version > run.version


def has_service(files: Files, service: str) -> bool:
    """Return whether the service exists, and is started or still has an owner. Raises TotemdClientError."""
    defined = get(files, f"{DEFINITIONS}/{service}")
    if defined is None:
        return False
    try:
        if decode(Definition, defined.data or b"").started:
            return True
        owned = get(files, f"{OWNERS}/{service}")
        return owned is not None and bool(decode(OwnerRecord, owned.data or b"").owner.instance)
    except InvalidDocument:
        # A damaged file must not cost a guest its memory.
        return True


def is_discarded(files: Files, service: str, run: Run) -> bool:
    """Return whether an administrator has given up the memory of this run. Raises TotemdClientError."""
    try:
        return run.ident in read_service(files, service).discarded_runs
    except InvalidDocument:
        return False


def write_note(files: Files, name: str, note: Note) -> bool:
    """Return whether the note is stored."""
    try:
        return bool(files.put(definition.path_of("note", name), encode(note), mode=0o600))
    except TotemdClientError:
        return False


def begin(files: Files, name: str, service: str, token: int, previous: Run) -> Run:
    """Record the run that follows `previous`, for the owner with this token. Raises OperatorError."""
    path, ident = definition.path_of("run", name), secrets.token_hex(16)

    def attempt() -> Run:
        found = read_run(files, name)
        # The owner is read second, so a newer owner's start either shows here or makes the write fail.
        _check_owner(files, service, token)
        # An earlier attempt may have succeeded without an answer.
        if found.ident == ident:
            return found
        if found != previous:
            raise OperatorError(f"{path} has changed during this start")
        return Run(ident, files.put(path, f"{ident}\n".encode(), if_version=found.version, mode=0o644))

    return persist(path, attempt)


def persist[T](path: str, attempt: Callable[[], T]) -> T:
    """Repeat a start's access to `path` while the store refuses it. Raises OperatorError."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            return attempt()
        except TotemdClientError as error:
            if time.monotonic() > deadline:
                raise OperatorError(f"cannot record the start in the shared file {path}: {error}") from None
            time.sleep(_RETRY_S)


def last_request(files: Files, service: str) -> int:
    """Return the number of the latest request to start, move or change a service, or 0 if it cannot be read."""
    try:
        return read_service(files, service).request
    except TotemdClientError, InvalidDocument:
        return 0


def read_service(files: Files, service: str) -> Definition:
    return decode(Definition, files.get(f"{DEFINITIONS}/{service}").data or b"")


def get(files: Files, path: str, *, consistent: bool = True) -> FileEntry | None:
    """Return a file, or None if it does not exist. Raises TotemdClientError."""
    try:
        return files.get(path, consistent=consistent)
    except NotApplied as error:
        if error.code != "not_found":
            raise
    return None


def is_owner(files: Files, service: str, token: int) -> bool:
    """Return whether the service's owner has this token. Raises TotemdClientError."""
    entry = get(files, f"{OWNERS}/{service}")
    if entry is None:
        return False
    stored = decode(OwnerRecord, entry.data or b"")
    return bool(stored.owner.instance) and (stored.token or entry.version) == token


def _check_owner(files: Files, service: str, token: int) -> None:
    if not is_owner(files, service, token):
        raise OperatorError(f"this node does not own the service {service}; see: totemctl service status {service}")
