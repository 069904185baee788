"""Gets a backup's files into a store, although the cluster's own records may have taken them beyond any limit."""

from collections import defaultdict
from collections.abc import Collection, Mapping
from typing import Final

from totemd.admin.files.checks import Usage
from totemd.admin.files.paths import ancestors
from totemd.admin.files.sources import Item
from totemd.client import Files
from totemd.client.errors import Refused
from totemd.files.core.entry import FILE
from totemd.files.core.state import LIMITS_MAX
from totemd.files.core.tree import Limits
from totemd.files.reserved import GUESTS, ROOMS, RUNS, SERVICES, is_run_record

_ROOMS: Final = {room.path: room for room in ROOMS}
_ATTEMPTS: Final = 20


def covering(limits: Limits, usage: Usage) -> Limits:
    """Return `limits`, raised to `usage` as far as the maximums allow."""
    total_bytes = min(max(limits.total_bytes, usage.size), LIMITS_MAX.total_bytes)
    entries = min(max(limits.entries, usage.entries), LIMITS_MAX.entries)
    return Limits(limits.file_bytes, total_bytes, entries)


def set_limits(files: Files, wanted: Limits) -> None:
    """Set these limits, or higher ones if the files already hold more."""
    for attempt in range(1, _ATTEMPTS + 1):
        status = files.status()
        present = Limits(**status["limits"])
        limits = covering(wanted, Usage(status["entries"], status["bytes"]))
        # The store refuses a limit below the usage, even an unchanged one.
        total_bytes = None if limits.total_bytes == present.total_bytes else limits.total_bytes
        entries = None if limits.entries == present.entries else limits.entries
        try:
            files.set_limits(file_bytes=limits.file_bytes, total_bytes=total_bytes, entries=entries)
            return
        except Refused as error:
            # A runner may have written meanwhile.
            if error.code != "invalid" or attempt == _ATTEMPTS:
                raise


def in_stages(wanted: Mapping[str, Item]) -> tuple[dict[str, Item], dict[str, Item]]:
    """Split the items, apart from the services, into those that need space within the limits, and those that do not.

    The first must be written first: records in a room would take their space. Both include their directories.
    """
    by_room: defaultdict[str, list[str]] = defaultdict(list)
    others = {path for path in wanted if not is_of_services(path)}
    for path in others:
        by_room[_room_of(path, wanted)].append(path)
    reserved: set[str] = set()
    for room in ROOMS:
        usage = Usage.of(wanted[path] for path in by_room[room.path])
        if usage.size <= room.bytes and usage.entries <= room.entries:
            reserved.update(by_room[room.path])
    return _with_directories(others - reserved, wanted), _with_directories(reserved, wanted)


def is_of_services(path: str) -> bool:
    """Return whether `path` is the directory of the services, or lies below it."""
    return f"{path}/".startswith(f"{SERVICES}/")


def _room_of(path: str, wanted: Mapping[str, Item]) -> str:
    """Return the path of the room that an item counts for, or ""."""
    way = [path, *ancestors(path)][:-1]
    if any(wanted[one].owner != "root" or wanted[one].mode & 0o022 for one in way):
        return ""
    item = wanted[path]
    if way[1:] == [GUESTS] and item.kind == FILE and is_run_record(item.names[-1], item.size):
        return RUNS
    return next((one for one in way if one in _ROOMS), "")


def _with_directories(paths: Collection[str], wanted: Mapping[str, Item]) -> dict[str, Item]:
    directories = {one for path in paths for one in ancestors(path)}
    return {path: item for path, item in wanted.items() if path in paths or path in directories}
