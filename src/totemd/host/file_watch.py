"""Waits until a file may have changed, with inotify(7)."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from totemd.host.portability import system_result

_MODIFY, _ATTRIB, _CLOSE_WRITE, _MOVED_FROM, _MOVED_TO = 0x2, 0x4, 0x8, 0x40, 0x80
_CREATE, _DELETE, _DELETE_SELF, _MOVE_SELF = 0x100, 0x200, 0x400, 0x800

_FILE_EVENTS: Final = _MODIFY | _ATTRIB | _CLOSE_WRITE | _DELETE_SELF | _MOVE_SELF
_DIRECTORY_EVENTS: Final = _ATTRIB | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE | _DELETE_SELF | _MOVE_SELF
_READ_BYTES: Final = 64 * 1024


class FileWatch:
    """Notices when a file is written, replaced or removed.

    It misses another host's writes to a network file system, a new mount, and a change further up the path. So look
    at the file now and then in any case.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self._descriptor = -1
        with suppress(OSError):
            self._descriptor = system_result("inotify_init1", os.O_NONBLOCK | os.O_CLOEXEC)

    def close(self) -> None:
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def renew(self) -> bool:
        """Watch whatever is at the path now, and return whether that works. This may wait for the disk.

        Call it before each look at the file, so that no later change is missed.
        """
        try:
            for path, events in (self._file.parent, _DIRECTORY_EVENTS), (self._file, _FILE_EVENTS):
                system_result("inotify_add_watch", self._descriptor, os.fsencode(path), events)
        except OSError:
            return False
        return True

    async def wait(self) -> None:
        """Wait for an event since the last `forget`. Call this only if `renew` has succeeded."""
        await trio.lowlevel.wait_readable(self._descriptor)

    def forget(self) -> None:
        """Discard the events so far. Of a flood, some remain and end the next wait."""
        with suppress(OSError):
            os.read(self._descriptor, _READ_BYTES)
