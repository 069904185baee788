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
from totemd.ha.storage.drbd import core
from totemd.ha.storage.drbd.core import ATTACHED, PRIMARY, Generation, Look, Volume
from totemd.record import replace

PROC: Final = Path("/proc/drbd")
RUN: Final = Path("/run/totemd-drbd")
QUERY_S: Final = 30.0
CHANGE_S: Final = 120.0

_LOOKS_MAX: Final = 5
_DEVICE: Final = re.compile(
    r"^ *(\d+): cs:(\w+) ro:(\w+)/(\w+) ds:(\w+)/(\w+) . ([rs]).*\s+ns:\d+ nr:(\d+).* oos:(\d+)", re.MULTILINE
)


def run(*words: str, timeout_s: float = QUERY_S) -> str:
    """Return a program's output, or raise OperatorError."""
    status, output, errors = programs.run(words, timeout_s)
    if status:
        raise OperatorError(f"`{' '.join(words)}` failed: {printable(' '.join((errors or output).split()))}")
    return output


def _proc() -> str:
    with suppress(FileNotFoundError):
        return PROC.read_text()
    return ""


def devices() -> dict[str, Volume]:
    """Return all of this host's devices by minor number, without their generations. Does not block."""
    return {
        one[1]: Volume(
            one[2], one[3], one[4], one[5], one[6], one[7] == "s", has_received=one[8] != "0", out_of_sync=one[9] != "0"
        )
        for one in _DEVICE.finditer(_proc())
    }


def _with_generation(minor: str, volume: Volume) -> Volume:
    if volume.disk not in ATTACHED:
        return volume
    if not (match := re.match(r"([0-9A-F]{16}):" * 4, run("drbdsetup", "get-gi", minor))):
        raise OperatorError(f"`drbdsetup get-gi {minor}` printed no UUIDs")
    return replace(volume, generation=Generation(*(f"{int(one, 16) & ~1:X}".lstrip("0") for one in match.groups())))


def _set_flag(path: Path, value: bool) -> None:
    if value:
        path.touch()
    else:
        path.unlink(missing_ok=True)


class Resource:
    """One resource. Roles are changed by minor number, which works whatever has become of the configuration file."""

    def __init__(self, name: str) -> None:
        if not re.fullmatch(r"\w[\w.+-]{0,126}", name, re.ASCII) or name == "all":
            raise OperatorError(f"'{printable(name)}' cannot name a DRBD resource")
        self.name = name
        self._minors, self._unbroken = RUN / f"{name}.minors", RUN / f"{name}.unbroken"
        self._mirrored = RUN / f"{name}.mirrored"

    def show(self) -> str:
        """Return the running configuration, which is empty if the resource is down. Note its devices for `volumes`."""
        version = re.match(r"version: (\d+\.\d+)", _proc())
        if version and version[1] != "8.4":
            raise OperatorError(f"this kernel has DRBD {version[1]}, but totemd is tested only with 8.4")
        shown = re.split(r"(?m)^(?=resource )", run("drbdsetup", "show", "all") if version else "")
        text = next((one for one in shown if one.startswith(f"resource {self.name} ")), "")
        RUN.mkdir(0o700, exist_ok=True)
        # Handlers and the runner's threads may write at the same time.
        new = RUN / f".{os.urandom(8).hex()}"
        new.write_text(" ".join(re.findall(r"\bdevice\s+minor (\d+);", text)))
        new.replace(self._minors)
        return text

    def volumes(self) -> dict[str, Volume]:
        """Return the devices that `show` last found, in any process. Does not block."""
        down, found = Volume("StandAlone", "Secondary", "Unknown", "Diskless", "DUnknown"), devices()
        with suppress(FileNotFoundError):
            return {minor: found.get(minor, down) for minor in self._minors.read_text().split()}
        return {}

    def look(self, *, is_safe: bool = True, in_sync_s: float = 0.0) -> Look:
        """Return the present state of those devices, or raise OperatorError."""
        for _ in range(_LOOKS_MAX):
            states = self.volumes()
            unbroken = bool(states) and core.is_unbroken(self._unbroken.exists(), tuple(states.values()), in_sync_s)
            _set_flag(self._unbroken, unbroken)
            _set_flag(self._mirrored, bool(states) and core.is_mirrored(self._mirrored.exists(), states.values()))
            if not states:
                raise OperatorError(
                    f"DRBD resource {self.name} is not up; run `systemctl enable --now drbd@{self.name}.target` "
                    f"and `drbdadm adjust {self.name}`, or leave the node out with --allow"
                )
            volumes = tuple(_with_generation(*one) for one in states.items())
            if self.volumes() == states:
                return Look(os.uname().nodename, volumes, unbroken, is_safe, time.time())
        raise OperatorError(f"the state of DRBD resource {self.name} keeps changing")

    def must_stay_apart(self) -> bool:
        """Apply the core's rule to the present state. Does not block."""
        volumes = self.volumes().values()
        return core.must_stay_apart(volumes, mirrored=core.is_mirrored(self._mirrored.exists(), volumes))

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
            if volume.role == PRIMARY:
                run("drbdsetup", "secondary", minor, timeout_s=CHANGE_S)

    def was_disconnected_by_hand(self) -> bool:
        """Return whether StandAlone followed a working or a waiting link, rather than a handshake or an error."""
        pattern = rf"drbd {re.escape(self.name)}: .*conn\( (\w+) -> Disconnecting \)"
        before = re.findall(pattern, run("dmesg", "--level=info", "--facility=kern"))
        return bool(before) and before[-1] not in ("WFReportParams", "NetworkFailure", "ProtocolError", "BrokenPipe")


def probe(name: str, _adopts: bool) -> bool:
    """Make `remains` aware of the resource's devices. The watch reports any failure."""
    with suppress(OperatorError):
        Resource(name).show()
    return bool(remains(name))


def remains(name: str) -> str:
    """Say that the resource is Primary, or return "". Does not block."""
    with suppress(OperatorError):
        if any(one.role == PRIMARY for one in Resource(name).volumes().values()):
            return f"DRBD resource {name} is still Primary"
    return ""
