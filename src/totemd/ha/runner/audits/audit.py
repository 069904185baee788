"""Finds what systemd does not report: units that are frozen, and files or users that the next start would lack."""

import os
import pwd
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from typing import Final

from totemd.files import MOUNTPOINT
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.templates import Payload
from totemd.ha.core.model.warning_kinds import FROZEN_UNIT, MISSING
from totemd.ha.mounts.table import mount_point
from totemd.ha.runner import cgroups
from totemd.ha.runner.audits.paths import remote_mounts, resolve_until
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.units import INSTALLED, Unit
from totemd.ha.runner.watches.drivers import faults
from totemd.host.processes import is_frozen

_VOLATILE: Final = ("/run/", "/tmp/", "/dev/", "/sys/", "/proc/", f"{MOUNTPOINT}/")
"""What is below these may appear with the service."""
_PACKAGED: Final = ("/usr/bin/", "/usr/sbin/", "/usr/lib/", "/bin/", "/sbin/")


def audit(scopes: Mapping[str, Scope]) -> dict[str, list[Condition]]:
    """Examine each service. Blocks on local disks, the store and the lookup of users."""
    frozen: set[str] = set()
    exempt: tuple[str, ...] = _VOLATILE
    if names := {name for scope in scopes.values() for name in scope.members}:
        with suppress(OSError):
            exempt += tuple(remote_mounts())
            frozen = {name for cgroup, name in cgroups.find(names).items() if is_frozen(cgroup)}
    # Many units share a program or a user.
    lacking = cache(_lacking)
    return {name: list(_conditions(scope, frozen, exempt, lacking)) for name, scope in scopes.items()}


def _conditions(
    scope: Scope, frozen: set[str], exempt: tuple[str, ...], lacking: Callable[..., list[tuple[str, str]]]
) -> Iterator[Condition]:
    exempt += tuple(f"{mount_point(name)}/" for name in scope.members if name.endswith(".mount"))
    for name, found in faults(scope.members, afresh=False):
        if not found.is_unsafe and _is_stacked(scope, name):
            continue
        yield Condition(MISSING, found.subject, f"{name} cannot start again, because {found.text}", Effect.LAST_RESORT)
    # Such a unit may mount a disk or create files for the others.
    preparing = {name for name, member in scope.members.items() if member.unit.type == "oneshot"}
    for name, member in scope.members.items():
        if name in frozen:
            text = f"{name} is frozen, or one of its processes is suspended"
            yield Condition(FROZEN_UNIT, name, text, harms_clients=True)
        elif member.role >= Role.NEEDED and not member.unit.is_template:
            # A condition may skip any other member without failing the service.
            paths = (*member.unit.paths, *(member.unit.tested_paths if name in scope.listed else ()))
            paths = tuple(path for path in paths if path.startswith(INSTALLED if preparing - {name} else "/"))
            # Only the agent knows where it mounts a file system.
            if any(unit.payload is Payload.FOREIGN for unit in _earlier(scope, name)):
                paths = tuple(path for path in paths if path.startswith(_PACKAGED))
            for what, fault in lacking(member.unit.user, member.unit.programs, paths, exempt):
                yield Condition(MISSING, what, f"{name} cannot start, because {fault}", Effect.LAST_RESORT)


def _earlier(scope: Scope, name: str) -> list[Unit]:
    if len(scope.members) == 1:
        return []
    names = scope.started_before([name]) | scope.reach([name], lambda unit: unit.pulls)
    return [scope.members[other].unit for other in names - {name}]


def _is_stacked(scope: Scope, name: str) -> bool:
    """Return whether this is a device that may lie on another part of the service, which a standby cannot read."""
    is_device = scope.members[name].unit.is_device
    return is_device and any(unit.payload in (Payload.DEVICE, Payload.FOREIGN) for unit in _earlier(scope, name))


def _lacking(
    user: str, programs: tuple[str, ...], paths: tuple[str, ...], exempt: tuple[str, ...]
) -> list[tuple[str, str]]:
    missing = []
    for path in paths:
        if (real := resolve_until(path, exempt)) in exempt:
            continue
        if not os.path.exists(real):
            missing.append((path, f"{path} is missing"))
        elif path in programs and not os.access(real, os.X_OK):
            missing.append((path, f"{path} is not executable"))
    try:
        if user:
            pwd.getpwnam(user)
    except KeyError:
        missing.append((user, f"the user {user} does not exist"))
    return missing
