"""Keeps a guest without a StateDirectory from booting from an old copy of its disk (MIG-17).

A run notes the change times of its files. A file with an earlier time is probably another one, which lacks the guest's
writes, because a copy or a restore gets a new time. A wrong clock or a reverted file system looks the same, so this
only refuses a boot.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress

from totemd.client import TotemdClientError
from totemd.client._files import Files
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.warning_kinds import OTHER_IMAGE
from totemd.ha.runner.guests.qemu import drives, runs
from totemd.ha.runner.guests.qemu.runs import LastWrite, Note
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.record import replace


def may_differ(name: str, service: Definition) -> bool:
    """Return whether an administrator has accepted that each node has its own images of the guest."""
    return f"{OTHER_IMAGE}:{name}" in service.acknowledged


def remedy(name: str, service: str) -> str:
    return f"if each node has its own image, run: totemctl service acknowledge {service} {OTHER_IMAGE}:{name}"


def record(files: Files, name: str, note: Note, written: Iterable[str], *, slack_s: int = 0) -> None:
    """Add the times of the `written` images to the note of this run, unless they are at most `slack_s` newer."""
    with suppress(OSError, TotemdClientError):
        found = tuple(_read(written))
        stored, version = runs.read_note(files, name)
        if stored.run == note.run:
            note = stored
        known = {one.path: one.changed_ns for one in note.last_writes}
        # After a step of the clock, a time that is too late would bar the guest from its own image.
        has_news = not all(0 <= one.changed_ns - known.get(one.path, 0) <= slack_s * 10**9 for one in found)
        # A migration relies on the version of its invitation.
        is_migrating = note.invited or note.holder.ident
        if has_news and not is_migrating and runs.is_latest(files, name, note.run):
            runs.swap_note(files, name, replace(note, last_writes=found), version)


def _read(written: Iterable[str]) -> Iterator[LastWrite]:
    for path in map(drives.plain_name, written):
        if os.path.isfile(path):
            with open(path, "rb") as file:
                changed_ns = os.fstat(file.fileno()).st_ctime_ns
                # A power cut must not take that time back.
                os.fsync(file.fileno())
            yield LastWrite(path, changed_ns)


def outdated_image(note: Note, wanted: Settings) -> str:
    """Return the path of an image in the definition that is older on this node than the note says, or ""."""
    for last in note.last_writes:
        # QEMU reports an image that cannot be opened. NFS refreshes a file's times when it is.
        with suppress(OSError), open(os.open(last.path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
            if wanted.names(last.path) and os.fstat(file.fileno()).st_ctime_ns < last.changed_ns:
                return last.path
    return ""
