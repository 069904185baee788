"""Searches a service's configuration for the mount of the shared files. Few units declare that they use it."""

import os
import re
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from totemd.files import MOUNTPOINT
from totemd.ha.runner.audits.paths import remote_mounts, resolve_until
from totemd.ha.runner.units import Unit

ETC: Final = "/etc"
PATHS_MAX: Final = 2000
BYTES_MAX: Final = 1 << 17

_PATH: Final = re.compile(r"(?<![\w./])(?:/[\w.@+-]+)+")
_COMMENT: Final = re.compile(r"(^[ \t]*(;|//|Description=)|(?<!\S)#).*", re.MULTILINE)
_UNUSED: Final = re.compile(r"(-available|~|\.(bak|old|orig|swp|disabled|dpkg-\w+|ucf-\w+))$")


def find_reference(units: Sequence[Unit], check_command: str, own_mounts: Sequence[str]) -> str:
    """Return a file or link through which the units use the mount, or "". Blocks on local disks, and raises OSError."""
    shared = f"{MOUNTPOINT}/"
    exempt = (shared, "/dev/", "/proc/", "/sys/", *remote_mounts(), *(f"{path}/" for path in own_mounts))
    unit_files = {file for unit in units for file in unit.files}
    customary = {path for unit in units for path in _customary_paths(unit)}
    trees = tuple(f"{path}/" for path in customary)
    # By path, where it was named.
    origins = {path: path for path in (*sorted(unit_files), *sorted(customary))}
    origins |= dict.fromkeys(_PATH.findall(check_command), "the check command")
    pending = deque(origins)
    done = set(exempt)
    while pending:
        path = pending.popleft()
        real = resolve_until(path, exempt)
        if real == shared:
            return origins[path] if f"{path}/".startswith(shared) else path
        if real in done:
            continue
        done.add(real)
        further: list[str] = []
        with suppress(FileNotFoundError, PermissionError):
            if os.path.isfile(real):
                further = _paths_in(real, is_configuration=path in unit_files or real.startswith(f"{ETC}/"))
            elif os.path.isdir(real) and f"{path}/".startswith(trees):
                further = _entries(path)
        for named in further:
            if named not in origins and len(origins) < PATHS_MAX:
                origins[named] = path
                pending.append(named)
    return ""


def _customary_paths(unit: Unit) -> Iterator[str]:
    """Yield the places where a program reads its configuration without being told to."""
    stem = unit.name.rpartition(".")[0].partition("@")[0]
    for name in {stem.removesuffix("-server"), *map(os.path.basename, unit.programs)} - {""}:
        yield from (f"{ETC}/{name}", f"{ETC}/{name}.conf", f"{ETC}/{name}.d")


def _entries(directory: str) -> list[str]:
    with os.scandir(directory) as entries:
        return sorted(entry.path for entry in islice(entries, PATHS_MAX) if not _UNUSED.search(entry.name))


def _paths_in(file: str, *, is_configuration: bool) -> list[str]:
    """Return the paths that a configuration file or a script names. What a log or a database names means nothing."""
    with open(file, "rb") as opened:
        data = opened.read(BYTES_MAX)
    if not (is_configuration or data.startswith(b"#!")):
        return []
    return _PATH.findall(_COMMENT.sub("", os.fsdecode(data)))
