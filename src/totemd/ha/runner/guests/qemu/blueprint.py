"""Gives other nodes the settings of a running guest, in the shared file /guests/NAME.running (MIG-15).

An order or a state names them by their `identity`. Only root can write the file, so it is trusted like a definition.
"""

from contextlib import suppress
from typing import Final

from totemd.client import NotApplied, Refused, TotemdClientError
from totemd.client._files import Files
from totemd.documents import InvalidDocument, decode, encode
from totemd.errors import OperatorError
from totemd.ha import definitions
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import accelerator, hardware, media, runs, settings
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.running import Running
from totemd.ha.runner.guests.qemu.runs import Run
from totemd.ha.runner.guests.qemu.settings import KIND, Hardware, Settings
from totemd.ha.runner.migrations import accelerator_in
from totemd.record import replace

SUFFIX: Final = "running"


def resolved(wanted: Settings) -> Settings:
    """Return settings whose command builds the guest's machine on this host. Raises OperatorError or OSError."""
    chosen = wanted.hardware
    command = media.with_changes(wanted.command, chosen.media)
    command = accelerator.with_only(command, wanted.accelerator)
    command = hardware.with_machine(command, chosen.machine)
    return replace(wanted, command=hardware.with_cpu(command, chosen.cpu))


def mismatch(qemu: Qemu, wanted: Settings) -> str:
    """Return why a new QEMU must not get the memory of a guest with these settings, or "". Raises OSError."""
    if wanted.accelerator and (found := qemu.accelerator()) != wanted.accelerator:
        return f"it runs with the accelerator {wanted.accelerator}, but QEMU on this node has chosen {found}"
    return hardware.cpu_fault(qemu, wanted.hardware.cpu)


def publish(files: Files, name: str, run: Run, running: Settings) -> None:
    """Store the settings of this run, unless they are stored. Raises OperatorError or TotemdClientError."""
    if read(files, name) == running:
        return
    path = definition.path_of(SUFFIX, name)
    data = encode(running)
    if len(data) > definitions.BYTES_MAX:
        raise OperatorError(f"{path} would have over {definitions.BYTES_MAX} bytes")
    version = runs.version_of(files, path)
    # The run is read second, so a write that is late cannot replace that of the next run.
    if not runs.is_latest(files, name, run):
        raise OperatorError(f"{definition.path_of('run', name)} has changed since its start")
    try:
        # The definition may have a password.
        files.put(path, data, if_version=version, mode=0o600, secret=True)
    except Refused as error:
        # On an unencrypted ring, the definition cannot be made secret either.
        if error.code != "not_supported":
            raise
        files.put(path, data, if_version=version, mode=0o600)
    if read(files, name) != running:
        raise OperatorError(f"other users than root can change {path}")


def read(files: Files, name: str) -> Settings | None:
    """Return None unless there are settings that only root can have written. Raises TotemdClientError."""
    try:
        text = definitions.read_from(files, definition.path_of(SUFFIX, name))
    except NotApplied as error:
        if error.code != "not_found":
            raise
        return None
    except OperatorError:
        return None
    with suppress(InvalidDocument):
        stored = decode(Settings, text.encode())
        if stored.command:
            implied = accelerator_in(stored.hardware.cpu.features, hardware.written_cpu(stored.command))
            return replace(stored, accelerator=stored.accelerator or implied)
    return None


def find(files: Files, name: str, identity: str) -> Settings | None:
    """Return the stored settings if they have this identity. Raises TotemdClientError."""
    stored = read(files, name)
    if stored is None or stored.identity != identity:
        return None
    return with_present_timeouts(name, stored)


def with_present_timeouts(name: str, running: Settings) -> Settings:
    """The timeouts are no part of the machine, so an edit of them need not wait for a boot."""
    try:
        edited = settings.read(name, wait_s=0)
    except OperatorError:
        return running
    return replace(running, shutdown_timeout_s=edited.shutdown_timeout_s, state_timeout_s=edited.state_timeout_s)


def of_definition(wanted: Settings, machine: str, qemu_version: tuple[int, ...]) -> Settings:
    """Return the settings of a guest for which none are published."""
    return replace(wanted, hardware=Hardware(machine, qemu_version))


def try_to_publish(files: Files, name: str, guest: Running) -> str:
    """Return why the guest's settings are refused, if another node would need them, or ""."""
    try:
        publish(files, name, guest.started.run, guest.settings)
    except (OperatorError, TotemdClientError) as error:
        # An outage of the store must not cost the memory. The attendant's last look has published them.
        is_full = isinstance(error, Refused) and error.code in runs.NO_ROOM
        is_lasting = is_full or isinstance(error, OperatorError)
        if is_lasting and needs_record(name, guest):
            return f"its running definition cannot be stored: {error}"
    return ""


def needs_record(name: str, guest: Running) -> bool:
    """Return whether the definition's file would give another guest than the running one, even in the same QEMU."""
    if not guest.settings.is_as_defined(guest.qemu_version):
        return True
    try:
        # After a live snapshot the definition has to change.
        return not guest.note.images and settings.read(name, wait_s=0).digest != guest.settings.digest
    except OperatorError as error:
        return not isinstance(error, definition.StoreUnavailable)


def pending_edit(name: str, running: Settings) -> str:
    """Say how the definition differs from the one that the guest has booted with, or return "".

    Raises StoreUnavailable.
    """
    path = definition.path_of(KIND, name)
    try:
        edited = settings.read(name, wait_s=0)
    except definition.StoreUnavailable:
        raise
    except OperatorError:
        return f"{path} is missing or invalid, and the guest keeps the definition that it has booted with"
    if edited == replace(running, hardware=Hardware(), accelerator=""):
        return ""
    return f"an edit of {path} is pending until the guest's next cold boot"
