"""Finds the block devices that an active service uses, without touching them."""

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from totemd.ha.agents import ocf
from totemd.ha.core.model.templates import Payload, instance_of, payload_of
from totemd.ha.mounts import table
from totemd.ha.runner import cgroups
from totemd.ha.storage import lvm
from totemd.host.shortage.failures import unless_shortage

NUMBERS: Final = Path("/sys/dev/block")
PROCESSES_MAX: Final = 16
"""A guest's first processes hold its disks."""
DESCRIPTORS_MAX: Final = 1024


class Usage(NamedTuple):
    """Block devices, by the kernel's names."""

    own: set[str]
    of_host: set[str]
    """The sources of bind mounts. Another node has its own."""


def may_use_disk(unit: str) -> bool:
    return unit.endswith(".mount") or payload_of(unit) is not None


def may_mount(unit: str) -> bool:
    return unit.endswith(".mount") or payload_of(unit) is Payload.FOREIGN


def mount_points(units: Collection[str]) -> set[str]:
    """Return where these units mount file systems. Raises OSError."""
    paths = {table.mount_point(unit) for unit in units if unit.endswith(".mount")}
    agents = (instance.name for instance in map(instance_of, units) if instance and instance.kind == "ocf")
    return paths.union(map(ocf.mount_point, agents))


def used_by(units: Collection[str]) -> Usage:
    """Return the devices of these units, except ha-drbd@'s. Raises OSError."""
    mounts = table.read()
    names: set[str] = set()
    paths = mount_points(units)
    for unit in units:
        instance = instance_of(unit)
        if payload_of(unit) is Payload.GUEST:
            names.update(_of_guest(unit, mounts))
        elif instance and instance.kind == "lvm":
            names.update(lvm.active_volumes(instance.name))
    first_mounts = {mount.device: mount for mount in reversed(mounts)}
    names.update(_name(mount) for mount in first_mounts.values() if mount.path in paths)
    mounted = {_name(mount) for mount in mounts if mount.path in paths}
    return Usage(own=names - {""}, of_host=mounted - names - {""})


def _name(mount: table.Mount) -> str:
    if mount.disk:
        with suppress(FileNotFoundError):
            return (NUMBERS / mount.disk).readlink().name
    return ""


def _of_guest(unit: str, host_mounts: list[table.Mount]) -> Iterator[str]:
    of_host = {mount.device for mount in host_mounts}
    for pid in sorted(cgroups.processes(unit))[:PROCESSES_MAX]:
        with unless_shortage():
            yield from (_name(mount) for mount in table.read(pid) if mount.device not in of_host)
            yield from _opened_by(pid)


def _opened_by(pid: int) -> Iterator[str]:
    """Character devices are among the results, and have no counters."""
    with os.scandir(f"/proc/{pid}/fd") as entries:
        for entry in islice(entries, DESCRIPTORS_MAX):
            with suppress(FileNotFoundError):
                # Unlike stat, this asks no file system.
                directory, name = os.path.split(os.readlink(entry.path))
                if directory == "/dev":
                    yield name
