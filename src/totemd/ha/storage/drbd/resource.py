"""Reads and changes the state of a DRBD resource in this host's kernel."""

import fcntl
import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from totemd.errors import OperatorError, printable
from totemd.ha import programs
from totemd.ha.core.model.observation import Observation, maybe_present, present, unable
from totemd.ha.core.model.templates import Precursors
from totemd.ha.core.model.warning_kinds import MISSING
from totemd.ha.storage.drbd import core, repairs
from totemd.ha.storage.drbd.core import Connection, Disk, Generation, Look, Role, Volume
from totemd.host.paths import path_exists
from totemd.record import record, replace

PROC: Final = Path("/proc/drbd")
RUN: Final = Path("/run/totemd-drbd")
"""What the runner, the units and the handlers share about each resource. A boot empties it."""
QUERY_S: Final = 30.0
CHANGE_S: Final = 120.0

_LOOKS_MAX: Final = 5
_DEVICE: Final = re.compile(
    r"^ *(?P<minor>\d+): cs:(?P<connection>\w+) ro:(?P<role>\w+)/(?P<peer_role>\w+)"
    r" ds:(?P<disk>\w+)/(?P<peer_disk>\w+) . (?P<io>[rs]).*"
    r"\s+(?P<counts>ns:\d+ nr:(?P<received>\d+).* oos:(?P<out_of_sync>\d+))",
    re.MULTILINE,
)
"""A device's two lines in /proc/drbd. IO is running or suspended."""
_DOWN: Final = Volume(Connection.STANDALONE, Role.SECONDARY, Role.UNKNOWN, Disk.DISKLESS, Disk.UNKNOWN)
"""Stands for a device that /proc/drbd does not describe."""
_ROLE_BIT: Final = 1
"""The bit of a UUID that says whether the disk was Primary."""
_REJECTED_START: Final = frozenset({"ActiveState=failed", "ExecMainStatus=10"})
"""The state of drbd@.service after drbdadm has rejected its files, as it does while the host lacks its address."""


def run(*words: str, timeout_s: float = QUERY_S) -> str:
    """Return a program's output, or raise OperatorError."""
    status, output, errors = programs.run(words, timeout_s)
    if status:
        raise OperatorError(f"`{' '.join(words)}` failed: {printable(' '.join((errors or output).split()))}")
    return output


def _kernel_log() -> str:
    """Return what is left of the kernel's log, which is nothing if it cannot be read."""
    with suppress(OperatorError):
        return run("dmesg", "--facility=kern")
    return ""


def _proc() -> str:
    with suppress(FileNotFoundError):
        return PROC.read_text()
    return ""


def devices() -> dict[str, Volume]:
    """Return all of this host's devices by minor number, without their generations. Does not block."""
    return {device["minor"]: _volume(device) for device in _DEVICE.finditer(_proc())}


def counted_device(minor: str) -> tuple[Volume, dict[str, int]] | None:
    """Return a device's state and its counters at one moment, or None if it is down. Does not block."""
    for device in _DEVICE.finditer(_proc()):
        if device["minor"] == minor:
            counts = re.findall(r"(\w+):(-?\d+)", device["counts"])
            return _volume(device), {key: int(value) for key, value in counts}
    return None


def _volume(device: re.Match[str]) -> Volume:
    return Volume(
        connection=device["connection"],
        role=device["role"],
        peer_role=device["peer_role"],
        disk=device["disk"],
        peer_disk=device["peer_disk"],
        frozen=device["io"] == "s",
        has_received=device["received"] != "0",
        out_of_sync=device["out_of_sync"] != "0",
    )


def _with_generation(minor: str, volume: Volume) -> Volume:
    if not volume.has_disk:
        return volume
    match = re.match(r"([0-9A-F]{16}):" * 4, run("drbdsetup", "get-gi", minor))
    if not match:
        raise OperatorError(f"`drbdsetup get-gi {minor}` printed no UUIDs")
    uuids = map(_without_role, match.groups())
    return replace(volume, generation=Generation(*uuids))


def _without_role(uuid: str) -> str:
    number = int(uuid, 16) & ~_ROLE_BIT
    return f"{number:X}" if number else ""


def _set_flag(path: Path, value: bool) -> None:
    if value:
        path.touch()
    else:
        path.unlink(missing_ok=True)


@record
class Causes:
    """What the kernel's log says about a resource's present state."""

    has_given_up: bool = False
    """It is StandAlone, and known not to have been disconnected by hand."""
    has_refused_resync: bool = False
    """It is StandAlone because DRBD takes this disk for the older one, and would overwrite it once it is Secondary."""
    has_failed_verify: bool = False
    """A verify has marked blocks."""


class Resource:
    """One resource. Roles are changed by minor number, which works whatever has become of the configuration file."""

    def __init__(self, name: str) -> None:
        if not re.fullmatch(r"\w[\w.+-]{0,126}", name, re.ASCII) or name == "all":
            raise OperatorError(f"'{printable(name)}' cannot name a DRBD resource")
        self.name = name
        self._minors = RUN / f"{name}.minors"
        """Lists the minor numbers of the resource's devices."""
        self._unbroken = RUN / f"{name}.unbroken"
        """Exists if `core.is_unbroken` held at the last look."""
        self._mirrored = RUN / f"{name}.mirrored"
        """Exists if `core.is_mirrored` held at the last look."""
        self._given_up = RUN / f"{name}.given-up"
        """Exists while the resource is StandAlone although nobody has asked for that. It outlasts the kernel's log."""
        self._refused_resync = RUN / f"{name}.refused-resync"
        """Likewise, for `Causes.has_refused_resync`."""

    def show(self) -> str:
        """Return the running configuration, which is empty if the resource is down. Note its devices for `volumes`."""
        text = self._running_configuration()
        RUN.mkdir(0o700, exist_ok=True)
        # Handlers and the runner's threads may write at the same time.
        new = RUN / f".{os.urandom(8).hex()}"
        new.write_text(" ".join(re.findall(r"\bdevice\s+minor (\d+);", text)))
        new.replace(self._minors)
        return text

    def _running_configuration(self) -> str:
        module = re.match(r"version: (?P<version>\d+\.\d+)", _proc())
        if not module:
            return ""
        if module["version"] != "8.4":
            raise OperatorError(f"this kernel has DRBD {module['version']}, but totemd is tested only with 8.4")
        for section in re.split(r"(?m)^(?=resource )", run("drbdsetup", "show", "all")):
            if section.startswith(f"resource {self.name} "):
                return section
        return ""

    def volumes(self) -> dict[str, Volume]:
        """Return the devices that `show` last found, in any process. Does not block."""
        all_devices = devices()
        try:
            minors = self._minors.read_text().split()
        except FileNotFoundError:
            return {}
        return {minor: all_devices.get(minor, _DOWN) for minor in minors}

    def look(self, *, is_safe: bool = True, in_sync_s: float = 0.0) -> Look:
        """Return the present state of those devices, or raise OperatorError."""
        for _ in range(_LOOKS_MAX):
            states = self.volumes()
            if not states:
                self.forget_looks()
                raise OperatorError(
                    f"DRBD resource {self.name} is not up; run `systemctl enable --now drbd@{self.name}.target` "
                    f"and `drbdadm adjust {self.name}`, or leave the node out with --allow"
                )
            unbroken = core.is_unbroken(path_exists(self._unbroken), tuple(states.values()), in_sync_s)
            _set_flag(self._unbroken, unbroken)
            mirrored = core.is_mirrored(path_exists(self._mirrored), states.values())
            _set_flag(self._mirrored, mirrored)
            volumes = tuple(_with_generation(minor, volume) for minor, volume in states.items())
            # The UUIDs belong to these states only if nothing has changed while they were read.
            if self.volumes() == states:
                return Look(os.uname().nodename, volumes, unbroken, is_safe, time.time(), mirrored)
        raise OperatorError(f"the state of DRBD resource {self.name} keeps changing")

    def forget_looks(self) -> None:
        """Discard what earlier looks have shown, which holds only while the resource is up and watched."""
        _set_flag(self._unbroken, False)
        _set_flag(self._mirrored, False)

    def must_stay_apart(self) -> bool:
        """Apply the core's rule to the present state. Does not block."""
        volumes = self.volumes().values()
        mirrored = core.is_mirrored(path_exists(self._mirrored), volumes)
        return core.must_stay_apart(volumes, mirrored=mirrored)

    @contextmanager
    def changing_role(self) -> Iterator[None]:
        """Keep our other commands from changing the role. A handler must not wait for this."""
        RUN.mkdir(0o700, exist_ok=True)
        with (RUN / f"{self.name}.lock").open("w") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            yield

    def promote(self, *options: str) -> None:
        for minor in self.volumes():
            run("drbdsetup", "primary", minor, *options, timeout_s=CHANGE_S)

    def demote(self) -> None:
        for minor, volume in self.volumes().items():
            if volume.is_primary:
                run("drbdsetup", "secondary", minor, timeout_s=CHANGE_S)

    def attach_after_failed_start(self) -> bool:
        """If drbd@.service could not start, do its work except for the connection. Return whether that was so."""
        instance = self.name.replace("-", r"\x2d")
        unit = f"drbd@{instance}.service"
        state = run("systemctl", "show", "--property=ActiveState,ExecMainStatus", unit)
        if frozenset(state.split()) != _REJECTED_START:
            return False
        # Unlike `up` and `adjust`, these commands need no address.
        run("drbdadm", "new-resource", self.name)
        # A later `drbdadm down` must not be undone.
        run("systemctl", "reset-failed", unit)
        run("drbdadm", "new-minor", self.name)
        _set_flag(self._given_up, True)
        run("drbdadm", "attach", self.name, timeout_s=CHANGE_S)
        return True

    def causes(self) -> Causes:
        """Read the kernel's log if the state needs explaining, and note the cause of a disconnect while it is there."""
        volumes = self.volumes()
        is_standalone = any(volume.connection == Connection.STANDALONE for volume in volumes.values())
        marked = [minor for minor, volume in volumes.items() if volume.out_of_sync]
        log = _kernel_log() if is_standalone or marked else ""
        has_given_up = is_standalone and repairs.has_given_up(log, self.name, before=path_exists(self._given_up))
        _set_flag(self._given_up, has_given_up)
        has_refused = is_standalone and (path_exists(self._refused_resync) or repairs.has_refused_resync(log, volumes))
        _set_flag(self._refused_resync, has_refused)
        return Causes(has_given_up, has_refused, repairs.has_failed_verify(log, marked))

    def is_fencing(self) -> bool:
        """Return whether the kernel's log shows that `fence-peer` still runs."""
        return repairs.is_fencing(_kernel_log(), self.name)


def observe(name: str, _adopts: bool, _precursors: Precursors) -> Observation:
    """Make `look` aware of the resource's devices. The watch says whether a start would work."""
    try:
        resource = Resource(name)
    except OperatorError as error:
        return unable(str(error), MISSING)
    try:
        resource.show()
    except OperatorError as error:
        if not resource.volumes() and any(volume.is_primary for volume in devices().values()):
            return maybe_present(f"a device that is Primary may belong to DRBD resource {name}: {error}")
    return look(name)


def look(name: str) -> Observation:
    return present(remains(name))


def remains(name: str) -> str:
    """Say that the resource is Primary, or return "". Does not block."""
    with suppress(OperatorError):
        if any(volume.is_primary for volume in Resource(name).volumes().values()):
            return f"DRBD resource {name} is still Primary"
    return ""
