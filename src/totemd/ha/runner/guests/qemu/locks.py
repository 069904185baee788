"""Finds the lock that another QEMU has on a guest's image. A file server may keep it for a host that has failed.

Nothing here takes or breaks a lock: it is the last protection against a writer that the cluster does not know.
"""

import fcntl
import os
import re
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.client import TotemdClientError
from totemd.client._files import Files
from totemd.documents import decode
from totemd.errors import OperatorError
from totemd.ha.core.model.paths import OWNERS
from totemd.ha.runner.guests.qemu import uses
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.host.portability import F_OFD_GETLK
from totemd.ownership.rules import OwnerRecord

_WRITE_BYTES: Final = (101, 201)
"""QEMU locks the first while it writes, and the second while it lets nobody else write."""
_FLOCK: Final = struct.Struct("hhqqi4x")


def obstacle(wanted: Settings) -> str:
    """Say which image is locked, by whom, and what helps; or return "". No QEMU of this guest may run here."""
    # Some disks then ignore locks, and a wrong cause would hide the true one.
    if any(re.search(r"locking\W+off", word) for word in wanted.command):
        return ""
    with suppress(OSError):
        for use in uses.foreseen(wanted):
            if use.manner is uses.Manner.WRITES and (cause := _describe(use.name)):
                return cause
    return ""


def obstacle_without_owner(files: Files, service: str, wanted: Settings) -> str:
    """Like `obstacle`, unless the lock may be that of the service's owner."""
    path = f"{OWNERS}/{service}"
    with suppress(TotemdClientError, OperatorError):
        entry = files.get(path)
        if decode(OwnerRecord, entry.data or b"").owner.instance:
            return ""
        cause = obstacle(wanted)
        if cause and files.get(path, consistent=True).version == entry.version:
            return cause
    return ""


def _describe(path: str) -> str:
    # The lock on a device is local, and opening one can have effects.
    if not os.path.isfile(path):
        return ""
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        if not any(_is_locked(file.fileno(), offset) for offset in _WRITE_BYTES):
            return ""
        inode = os.fstat(file.fileno()).st_ino
    if pid := _local_holder(path, inode):
        return f"process {pid} on this host has a lock on {path}; end that process"
    return (
        f"another host, probably a failed one, has a lock on {path}; boot that host, "
        "or make sure that it is off and have the file server release its locks"
    )


def _is_locked(descriptor: int, offset: int) -> bool:
    answer = fcntl.fcntl(descriptor, F_OFD_GETLK, _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, offset, 1, 0))
    return bool(_FLOCK.unpack(answer)[0] != fcntl.F_UNLCK)


def _local_holder(path: str, inode: int) -> int:
    """/proc/locks has no pid for QEMU's kind of lock."""
    target = os.path.realpath(path)
    lock = re.compile(rf"^lock:.*:{inode} ", re.MULTILINE)
    for pid in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError):
            for descriptor in os.listdir(f"/proc/{pid}/fd"):
                with suppress(OSError):
                    is_open = os.readlink(f"/proc/{pid}/fd/{descriptor}") == target
                    if is_open and lock.search(Path(f"/proc/{pid}/fdinfo/{descriptor}").read_text()):
                        return int(pid)
    return 0
