"""Removes guards without letting a unit start on every host at the next boot (OWN-45).

A unit that the host would start by itself gets a hold in place of its guard. If that is a mount, so do the units that
leave its service with it. systemd would otherwise still run fsck on the disk, and the servers in the bare directory.
A unit with named payloads is always held, because their restart policy or autostart would start them.
"""

import os
import shlex
import subprocess
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.ha import host_files
from totemd.ha.mounts import seal, table
from totemd.host.mounts import unescape
from totemd.host.paths import path_exists

FSTAB: Final = Path("/etc/fstab")
QUERY_S: Final = 10.0

_STARTED_BY: Final = ("WantedBy", "RequiredBy", "BoundBy", "UpheldBy", "TriggeredBy", "OnSuccessOf", "ConsistsOf")
"""The last are the units that their guards tie to a mount."""
_BOOT: Final = "default.target"
_TEXT: Final = """\
# totemd no longer manages this unit, and another host may be running it or using its disk.
# To use it on this host, delete this file.
[Unit]
ConditionPathExists=!{file}
"""


def hold(service: str, unit: str) -> None:
    """Block a former unit of a service, and the payloads that it claims. Raises OSError."""
    file = host_files.hold_path(service, unit)
    host_files.update(file, _TEXT.format(file=file), durably=True)


def release(units: Collection[str], shared: Collection[str] = ()) -> list[str]:
    """Remove the units' guards, and return a notice for each service that leaves holds. Raises OSError.

    All hosts may run the units in `shared`. systemd must reload afterwards.
    """
    services = {unit: host_files.guarded_service(text) for unit, text in host_files.read_guards().items()}
    # A template's drop-in would also block the instances that join a service later.
    leaving = sorted(unit for unit in services.keys() & units if unit not in shared and "@." not in unit)
    starters = _read_starters(leaving)
    automatic = {unit for unit in leaving if _may_start_by_itself(unit, starters, shared)}
    with_mount = {services[unit] for unit in automatic if unit.endswith(".mount")}
    held = defaultdict(list)
    for unit in leaving:
        if unit in automatic or services[unit] in with_mount or path_exists(host_files.CLAIMS / unit):
            hold(services[unit], unit)
            held[services[unit]].append(unit)
    for unit in units:
        if unit in services and unit.endswith(".mount"):
            seal.unseal(table.mount_point(unit))
        host_files.remove_guard(unit)
    return [
        f"these former units of service {name} stay blocked here, also at boot, so that they do not start on several "
        f"hosts: {', '.join(blocked)}. To allow them on this host, run: rm -f {host_files.hold_path(name)}"
        for name, blocked in held.items()
    ]


def _may_start_by_itself(unit: str, starters: Mapping[str, set[str]], shared: Collection[str]) -> bool:
    """Return whether anything but an administrator may start a unit, unless that is for the sake of a shared one."""
    found = {unit}
    new = {unit}
    while new:
        new = {starter for name in new for starter in starters.get(name, ())} - found
        found |= new
    is_automatic = not found <= starters.keys()
    if unit.endswith(".mount"):
        return is_automatic or _is_automatic_in_fstab(table.mount_point(unit))
    return is_automatic and found.isdisjoint(shared)


def _read_starters(units: Sequence[str]) -> dict[str, set[str]]:
    """Return what starts each of these units, and each service or mount that leads to one.

    Any other starter, such as a target or a timer, is not a key. If systemd does not answer, the boot starts them all.
    """
    starters: dict[str, set[str]] = {}
    new = list(units)
    while new:
        words = ["systemctl", "show", f"--property=UnitFileState,{','.join(_STARTED_BY)}", "--", *new]
        try:
            shown = subprocess.run(words, capture_output=True, text=True, timeout=QUERY_S, check=True).stdout
            blocks = dict(zip(new, shown.strip().split("\n\n"), strict=True))
        except OSError, subprocess.SubprocessError, ValueError:
            blocks = dict.fromkeys(new, "")
        for unit, block in blocks.items():
            rows = [line.partition("=") for line in block.splitlines()]
            starters[unit] = {name for key, _, value in rows if key in _STARTED_BY for name in _names(value)}
            if not rows or ("UnitFileState", "=", "enabled") in rows:
                starters[unit].add(_BOOT)
        named = {name for unit in new for name in starters[unit]} - starters.keys()
        new = sorted(name for name in named if name.endswith((".mount", ".service")))
    return starters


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
