"""Remembers on this host that a start could not load a guest's memory, until a later run begins on any node."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.client import TotemdClientError
from totemd.client._files import Files, files_at
from totemd.documents import decode, encode
from totemd.ha.core.model.conditions import EVIDENCE_LENGTH_MAX, Condition
from totemd.ha.core.model.warning_kinds import UNLOADABLE_STATE
from totemd.ha.host_files import update
from totemd.ha.runner.guests.qemu import runs
from totemd.ha.runner.guests.qemu.runs import Run
from totemd.ids import NodeId
from totemd.record import record

_STORE_S: Final = 2.0


@record
class Failure:
    """Why the memory of `run` did not load here."""

    name: str
    service: str
    run: Run
    cause: str

    @property
    def condition(self) -> Condition:
        evidence = f"the memory of the guest {self.name} does not load: {self.cause}"[:EVIDENCE_LENGTH_MAX]
        return Condition(UNLOADABLE_STATE, self.name, evidence, remedy=remedy(self.service))


def remedy(service: str) -> str:
    return f"if no node can load it, discard it and boot the guest: totemctl service start {service} --discard-memory"


def path(directory: Path) -> Path:
    """Return the file for the unit with this runtime directory, which systemd removes after a failed start."""
    return directory.with_name(f"{directory.name}.unloadable")


def note(files: Files, directory: Path, name: str, service: str, cause: str) -> None:
    """Record a failure with the latest run, if possible."""
    with suppress(OSError, TotemdClientError):
        run = runs.read_run(files, name)
        if run.ident:
            update(path(directory), encode(Failure(name, service, run, cause)).decode())


def note_for_receiver(directory: Path, name: str, service: str, nodeid: NodeId, cause: str) -> None:
    """Record a failed start of the service on this node, if the guest's memory waits here. Raises as `read` does."""
    # The guest's own start command knows the cause better.
    if read(directory):
        return
    with files_at(None, "guest", _STORE_S) as files:
        stored, _ = runs.read_note(files, name)
    if stored.holder.nodeid == nodeid:
        update(path(directory), encode(Failure(name, service, stored.run, cause)).decode())


def read(directory: Path) -> Failure | None:
    """Return the failure if it still counts. Raises OSError, OperatorError or TotemdClientError."""
    try:
        failure = decode(Failure, path(directory).read_bytes())
    except FileNotFoundError:
        return None
    with files_at(None, "guest", _STORE_S) as files:
        if runs.is_latest(files, failure.name, failure.run):
            return failure
    path(directory).unlink(missing_ok=True)
    return None
