"""Removes guards without letting this host mount a disk that another may be using.

A mount that the host would start by itself gets a hold in place of its guard, and so do the units that leave its
service with it. systemd would otherwise still run fsck on the disk, and the servers in the bare directory.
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
from totemd.host.mounts import unescape

FSTAB: Final = Path("/etc/fstab")
QUERY_S: Final = 10.0

_STARTED_BY: Final = ("WantedBy", "RequiredBy", "BoundBy", "UpheldBy", "TriggeredBy", "OnSuccessOf", "ConsistsOf")
"""The last are the units that their guards tie to the mount."""
_TEXT: Final = """\
# totemd no longer manages this unit, and another host may be using the disk of {mount}.
# To use it on this host, delete this file.
[Unit]
ConditionPathExists=!{file}
"""


def release(units: Collection[str], shared: Collection[str] = ()) -> list[str]:
    """Remove the units' guards, and return a notice for each mount that is held. Raises OSError.

    All hosts may have the mounts in `shared`. systemd must reload afterwards.
    """
    services = {unit: host_files.guarded_service(text) for unit, text in host_files.read_guards().items()}
    notices = []
    for mount in sorted(unit for unit in services.keys() & units if unit.endswith(".mount")):
        name, path = services[mount], table.mount_point(mount)
        seal.unseal(path)
        if mount not in shared and (_is_automatic_in_fstab(path) or _may_start_by_itself(mount)):
            for unit in units:
                # A template's drop-in would also block the instances that join a service later.
                if services.get(unit) == name and unit not in shared and "@." not in unit:
                    file = host_files.hold_path(name, unit)
                    host_files.update(file, _TEXT.format(mount=mount, file=file), durably=True)
            notices.append(
                f"another host may be using {path}, so the former units of service {name} stay blocked here, also at "
                f"boot. To allow them on this host, run: rm -f {host_files.hold_path(name)}"
            )
    for unit in units:
        host_files.remove_guard(unit)
    return notices


def _may_start_by_itself(mount: str) -> bool:
    """Return False only if systemd confirms that nothing but an administrator starts the mount or its users."""
    found, new = {mount}, {mount}
    while new:
        words = ["systemctl", "show", f"--property=UnitFileState,{','.join(_STARTED_BY)}", "--", *new]
        try:
            shown = subprocess.run(words, capture_output=True, text=True, timeout=QUERY_S, check=True).stdout
        except (OSError, subprocess.SubprocessError):
            return True
        rows = [line.partition("=") for line in shown.splitlines()]
        new = {name for key, _, value in rows if key in _STARTED_BY for name in _names(value)} - found
        found |= new
        has_trigger = not all(name.endswith((".mount", ".service")) for name in new)
        if has_trigger or not rows or ("UnitFileState", "=", "enabled") in rows:
            return True
    return False


def _names(value: str) -> list[str]:
    # Newer versions of systemctl quote the names that have a backslash.
    return [shlex.split(word)[0] if word.startswith('"') else word for word in value.split()]


def _is_automatic_in_fstab(path: str) -> bool:
    """systemd may not have read the file since it was edited."""
    with suppress(FileNotFoundError):
        for fields in map(bytes.split, FSTAB.read_bytes().splitlines()):
            if fields[1:] and not fields[0].startswith(b"#") and os.path.normpath(unescape(fields[1])) == path:
                options = b"".join(fields[3:4]).split(b",")
                return b"noauto" not in options or b"x-systemd.automount" in options
    return False
