"""Says why a running guest cannot move live, or cannot be saved. Each function returns "" if nothing is in the way."""

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from totemd.ha.core.model.memory import MIB, format_mib
from totemd.ha.host_files import ENDING
from totemd.ha.runner.guests.memory import memory_mib
from totemd.ha.runner.guests.qemu import open_files, options, settings, state
from totemd.ha.runner.guests.qemu.running import Running
from totemd.ha.runner.guests.qemu.runs import Note
from totemd.host.paths import path_exists

NO_DIRECTORY: Final = "its definition has no StateDirectory"


def why_it_stays(guest: Running) -> str:
    """Return why a planned move is refused, although the guest could be shut down. Raises OSError."""
    replaced = open_files.first_replaced(guest.images.read())
    return replaced.replacement if replaced else ""


def diversion(name: str, note: Note) -> str:
    """Return why a move is refused until the definition names the guest's new images. Raises OperatorError."""
    return settings.omission(name, note.images) if note.images else ""


def why_not_live(name: str, guest: Running) -> str:
    """Consider only the guest, and no target."""
    if cause := doubt(name, guest) or obstacle(guest):
        return cause
    if guest.note.images:
        return "it writes to other images than at its start"
    if guest.status != "running":
        return "it is paused"
    return ""


def why_not_saved(name: str, guest: Running) -> str:
    """Return why a move would shut the guest down, as far as that is known beforehand."""
    if not guest.started.settings.state_directory:
        return NO_DIRECTORY
    return doubt(name, guest) or obstacle(guest)


def lack_of_room(guest: Running, directory: str = "") -> str:
    """Return why a save may fail, by default in the StateDirectory. A state leaves out unused memory. This may hang."""
    directory = directory or guest.settings.state_directory
    if not directory:
        return ""
    try:
        found = os.statvfs(directory)
    except OSError as error:
        return f"{directory} cannot be examined: {error.strerror}"
    if found.f_flag & os.ST_RDONLY:
        return f"{directory} is read-only"
    needed_mib = memory_mib(settings.KIND, guest.settings.command)
    # Some file systems report no size.
    if found.f_blocks and found.f_bavail * found.f_frsize < needed_mib * MIB:
        return f"{directory} has less free space than its {format_mib(needed_mib)} of memory"
    return ""


def doubt(name: str, guest: Running) -> str:
    """Return why a saved state might never be resumed, which would amount to a power cut."""
    with suppress(OSError):
        if path_exists(ENDING) and not all(state.examine_disk(path).stamp for path in guest.written):
            return "the cluster is shutting down, perhaps for longer than its StateTimeout"
    return ""


def obstacle(guest: Running) -> str:
    """Return why no QEMU could load the guest's state."""
    if guest.status not in ("running", "paused", "io-error"):
        return f"its state in QEMU is {guest.status}"
    if guest.blocker:
        return f"QEMU cannot migrate it: {guest.blocker}"
    if _has_temporary_image(guest.settings.command):
        return "it writes to a temporary image on this node"
    return change(guest)


def _has_temporary_image(command: Sequence[str]) -> bool:
    given = list(options.split(command[1:]))
    drives = [options.properties(option.value or "") for option in given if option.name == "drive"]
    return any(option.name == "snapshot" for option in given) or any(
        options.is_on(one.get("snapshot")) for one in drives
    )


def change(guest: Running) -> str:
    """Return what was changed through the monitor, and no new QEMU can repeat."""
    started = guest.started
    before = {one.device: one.images[0] for one in started.drives}
    now = {one.device: one.images[0] for one in guest.drives}
    for cd in guest.settings.hardware.media:
        before.pop(cd.device, None)
        now.pop(cd.device, None)
    if started.devices and guest.devices != started.devices:
        return "its devices have changed since its start"
    if started.devices and any(now.get(key) not in (before.get(key), *guest.note.images) for key in {*before, *now}):
        return "its media have changed since its start, and only a CD from a file can be passed on"
    return ""
