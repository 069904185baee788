"""Removes guards without letting this host mount a disk that another may be using.

A mount that the host would start by itself gets a hold in place of its guard, and so do the units that need it.
"""

import os
import shlex
import subprocess
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.ha import host_files
from totemd.ha.mounts import seal, table

FSTAB: Final = Path("/etc/fstab")
QUERY_S: Final = 10.0

_STARTED_BY: Final = ("WantedBy", "RequiredBy", "BoundBy", "UpheldBy", "TriggeredBy", "OnSuccessOf")
_TEXT: Final = """\
# totemd no longer manages this unit, and another host may have mounted {path}.
# To use it on this host, delete this file.
[Unit]
ConditionPathExists=!{file}
"""


def release(units: Collection[str], shared: Collection[str] = ()) -> list[str]:
    """Remove the units' guards, and return a notice for each mount that is held. Raises OSError.

    All hosts may have the mounts in `shared`. systemd must reload afterwards.
    """
    notices = []
    for mount in sorted(unit for unit in units if unit.endswith(".mount")):
        path = table.mount_point(mount)
        seal.unseal(path)
        if mount in shared:
            continue
        try:
            starters, is_automatic = _starters(mount)
        except (OSError, subprocess.SubprocessError):
            starters, is_automatic = set(units), True
        if is_automatic or _is_automatic_in_fstab(path):
            # A skipped mount satisfies Requires=, so its users would run in the bare directory.
            files = [host_files.hold_path(unit) for unit in sorted(starters.intersection(units))]
            for file in files:
                host_files.update(file, _TEXT.format(path=path, file=file), durably=True)
            notices.append(
                f"this host would mount {path} by itself, while another may be using it, so {mount} and the units "
                f"that need it stay blocked here. To allow them on this host, run: rm -f {shlex.join(map(str, files))}"
            )
    for unit in units:
        host_files.remove_guard(unit)
    return notices


def _starters(mount: str) -> tuple[set[str], bool]:
    """Return the units whose start leads to the mount's, and whether one of them starts without an administrator."""
    found, new, is_automatic = {mount}, {mount}, False
    while new:
        words = ["systemctl", "show", f"--property=UnitFileState,{','.join(_STARTED_BY)}", "--", *new]
        shown = subprocess.run(words, capture_output=True, text=True, timeout=QUERY_S, check=True).stdout
        if not shown:
            raise OSError("systemd is not running")
        rows = [line.partition("=") for line in shown.splitlines()]
        new = {name for key, _, value in rows if key in _STARTED_BY for name in _names(value)} - found
        found |= new
        is_automatic |= ("UnitFileState", "=", "enabled") in rows
    return found, is_automatic or not all(name.endswith((".mount", ".service")) for name in found)


def _names(value: str) -> list[str]:
    # Newer versions of systemctl quote the names that have a backslash.
    return [shlex.split(word)[0] if word.startswith('"') else word for word in value.split()]


def _is_automatic_in_fstab(path: str) -> bool:
    """systemd may not have read the file since it was edited."""
    with suppress(FileNotFoundError):
        for fields in map(bytes.split, FSTAB.read_bytes().splitlines()):
            if fields[1:] and not fields[0].startswith(b"#") and os.path.normpath(table.unescape(fields[1])) == path:
                options = b"".join(fields[3:4]).split(b",")
                return b"noauto" not in options or b"x-systemd.automount" in options
    return False
