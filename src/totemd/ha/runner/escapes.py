"""Detects what killing a unit does not end: a payload outside its cgroup, or a disk that its commands take."""

import os
import re
import shlex
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from totemd.ha import host_files
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.templates import Payload
from totemd.ha.runner import cgroups
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.units import UNSHARED_TYPES, Unit
from totemd.host.paths import path_is_dir, path_is_file
from totemd.host.shortage.failures import unless_shortage
from totemd.host.shortage.threads import in_thread
from totemd.record import replace

SCRIPT_BYTES_MAX: Final = 65536
LINE_LENGTH_MAX: Final = 4096
READ_TIMEOUT_S: Final = 1.0
OBSERVED: Final = "some of its processes have left it"
SUPERVISOR_CLIENT: Final = re.compile(r"\b(docker|podman|virsh)(-compose)? ")

_ONE_THREAD: Final = trio.CapacityLimiter(1)
_READERS: Final = trio.CapacityLimiter(4)

_COMMAND: Final = r"(?<![\w.-])"
_WORDS: Final = r" +(?:[^\s;&|]+ +){0,12}?"
_LATER: Final = r"[^;&|]*"
"""Leads to a later word of the same command. An option of the next command proves nothing."""
_STAYS: Final = r"(?:split|disabled)(?![\w-])"
_HANDS_OVER: Final = re.compile(
    rf"""{_COMMAND}(?:(docker|docker-compose|podman-compose|nerdctl|ctr){_WORDS}(?:run|start|up|exec)(?!\S)"""
    rf"""|(podman-remote){_WORDS}(?:run|start|restart|play)(?!\S)"""
    rf"""|(podman)(?:(?!{_LATER}--cgroups[= ]+["']?{_STAYS})|(?={_LATER}--cgroups[= ]+(?![ "']*{_STAYS}))"""
    rf"""|(?= +(?:(?!run )[^\s;&|]+ +)*?(?:-[rc]|--remote(?!=false)|--url|--connection)\b))"""
    rf"""{_WORDS}(?:run|start|restart|play|up)(?!\S)"""
    rf"""|(virsh|xl|machinectl|lxc|incus|qm|pct){_WORDS}(?:start|create|launch)(?!\S)"""
    # Scripts such as apachectl start their own unit, through a variable, when they run outside systemd.
    rf"""|(systemctl){_WORDS}start +(?:--\S+ +)*\w"""
    rf"""|(systemd-nspawn) (?!{_LATER}--keep-unit)|(systemd-run|lxc-start|cgexec) )"""
)
_OTHER_ENGINE: Final = re.compile(rf"{_COMMAND}(nerdctl|ctr|lxc|lxc-start|incus|machinectl|qm|pct|xl) ")
"""The programs in `_HANDS_OVER` whose containers and guests can have an autostart, but no guard."""
_STARTS_NO_GUEST: Final = frozenset(("exec", "shell", "snapshot"))
"""Their subcommands after which "start" or "create" is about something else."""
_NO_DISK: Final = (
    r" (?:--r?bind|-[BR]|--move|--make-\w+|(?:-o|--options)[ =]*(?:\S*,)?(?:r?bind|remount)"
    rf"|(?:-t|--types)[ =]*(?:{'|'.join(UNSHARED_TYPES)}))\b"
)
_TAKES_DISK: Final = re.compile(
    rf"""(?:^\s*|[;&|(`'"]|\b(?:then|else|do|if|exec|sudo|sh -\w+) )[\s!]{{0,8}}(?:[\w/]{{0,20}}/)?"""
    rf"""(?:mount(?:\.\w+)?(?!{_LATER}{_NO_DISK}){_WORDS}["']?(?:[/$]|\w+=)"""
    rf"""|(?:vgchange|lvchange){_WORDS}(?:-a|--activate)[ =]*[aesl]?y"""
    rf"""|(?:drbdadm|drbdsetup){_WORDS}primary|zpool{_WORDS}import|rbd{_WORDS}map|mdadm{_WORDS}(?:-A|--assemble))"""
)
_MOUNT: Final = re.compile(rf"{_COMMAND}mount(?:\.\w+)? [^;&|<>)]*")
_SHELL: Final = re.compile(r"(^|/)(ba|da)?sh$")
_LOGS_IN: Final = re.compile(rf"{_COMMAND}(su|runuser (?:-l?|--login)) ")


def with_evidence(unit: ManagedUnit, evidence: str) -> ManagedUnit:
    """Mark a unit as having work outside its cgroup, if there is evidence of that."""
    return replace(unit, escapes=True, outside_work=unit.outside_work or evidence) if evidence else unit


async def examine(units: Iterable[Unit]) -> None:
    """Complete new units with what their files show. Their scripts may be on a file system that hangs."""
    if new := [unit for unit in units if unit.handover is None]:
        for unit in new:
            unit.handover = predict(unit, _start_commands(unit))
            unit.shares_storage |= any(map(takes_disk, map(" ".join, (*unit.starts, *unit.helpers))))
            _note_engines(unit, [" ".join(words) for words in (*unit.starts, *unit.helpers)])
        with trio.move_on_after(READ_TIMEOUT_S):
            readings = ((*_read(unit), _shares_storage(unit)) for unit in new)
            results = await in_thread(lambda: list(readings), limiter=_READERS, abandon_on_cancel=True)
            for unit, (cause, has_claims, shares_storage) in zip(new, results, strict=True):
                unit.handover = cause
                unit.shares_storage = shares_storage
                unit.has_claims = has_claims


def _read(unit: Unit) -> tuple[str, bool]:
    _note_engines(unit, list(start_lines(unit)))
    unit.mounted_paths = tuple(path for line in start_lines(unit) for path in _mounted_paths(line))
    return predict(unit, _lines(_start_commands(unit))), os.path.exists(host_files.CLAIMS / unit.name)


def _note_engines(unit: Unit, lines: Collection[str]) -> None:
    unit.engine_lines = tuple(line for line in lines if re.search("docker|podman|virsh", line))
    unit.other_engine = next((name for line in lines for name in _other_engines(line)), "")


def _other_engines(line: str) -> Iterator[str]:
    # Each mention is matched by itself, because one command may be an argument of another.
    for program in _OTHER_ENGINE.finditer(line):
        call = _HANDS_OVER.match(line, program.start())
        if call and _STARTS_NO_GUEST.isdisjoint(call[0].split()):
            yield program[1]


def takes_disk(line: str) -> bool:
    """Return whether a line of a shell script mounts or activates what may be a shared disk."""
    # The search takes quadratic time at worst, and holds up the event loop.
    return bool(_TAKES_DISK.search(line[:LINE_LENGTH_MAX]))


def _mounted_paths(line: str) -> Iterator[str]:
    for command in filter(takes_disk, _MOUNT.findall(line)):
        words = (word.strip("'\"") for word in command.split())
        yield from (word.rstrip("/") for word in words if word.startswith("/"))


def _shares_storage(unit: Unit) -> bool:
    if unit.kind != "mount":
        lines = list(start_lines(unit))
        # Any program can mount, but the stop command gives it away.
        unmounts = any(re.search(r"\bumount ", command) for command in unit.stop_commands)
        is_harmless = any(re.search(rf"\bmount{_LATER}{_NO_DISK}", line[:LINE_LENGTH_MAX]) for line in lines)
        return unit.is_device or any(map(takes_disk, lines)) or (unmounts and not is_harmless)
    # While a mount is active, systemd has its source and options from the kernel, where a bind mount shows its disk.
    options: list[str] = []
    for file in unit.files:
        with suppress(OSError):
            for value in re.findall(r"^\s*Options\s*=(.*)", Path(file).read_text(errors="replace"), re.MULTILINE):
                options = value.strip().split(",")
    if "bind" in options or "rbind" in options:
        return False
    return unit.is_disk or (unit.shares_storage and "ro" not in options)


def stops_through_supervisor(unit: Unit) -> bool:
    """Return whether what ExecStartPre= or ExecStartPost= hands over is a unit's payload, and not its prerequisite."""
    return any(map(SUPERVISOR_CLIENT.search, unit.stop_commands))


def start_lines(unit: Unit) -> Iterator[str]:
    """Yield all commands of a unit's start, and the lines of their shell scripts. May block."""
    commands = (*unit.starts, *unit.helpers)
    # Only a shell gives a meaning to the operators in its arguments.
    return _lines(" ".join(words) if _SHELL.search(words[0]) else shlex.join(words) for words in commands)


def _start_commands(unit: Unit) -> list[str]:
    helpers = unit.helpers if stops_through_supervisor(unit) else ()
    return [" ".join(words) for words in (*unit.starts, *helpers)]


def predict(unit: Unit, lines: Iterable[str]) -> str:
    """Return how these command lines hand a unit's payload to another cgroup, or "" if they are not known to."""
    if unit.payload is Payload.FOREIGN:
        return "an agent starts it"
    if unit.pam_name and _has_login_sessions():
        return "PAMName= opens a login session"
    for line in lines:
        match = _HANDS_OVER.search(line)
        if match or ((match := _LOGS_IN.search(line)) and _has_login_sessions()):
            return f"it is started with {next(filter(None, match.groups()))}"
        if re.search(r">\s*\S*cgroup\.procs", line) and not unit.delegates:
            return "it writes to cgroup.procs"
    return ""


def _lines(commands: Iterable[str]) -> Iterator[str]:
    """Yield the commands, and the lines of the shell scripts that they run."""
    for command in commands:
        yield command
        program, *arguments = command.split()
        for path in map(Path, arguments[:1] if _SHELL.search(program) else [program]):
            with suppress(OSError):
                if path.is_absolute() and path_is_file(path) and path.stat().st_size <= SCRIPT_BYTES_MAX:
                    # A shell passes bytes on as they are, and the program may be a binary.
                    text = os.fsdecode(path.read_bytes()).replace("\\\n", " ")
                    if str(path) != program or re.match(r"#!.*sh\b", text):
                        yield from (line for line in text.splitlines() if not re.match(r"\s*(#|echo [^>]*$)", line))


def _has_login_sessions() -> bool:
    return path_is_dir(Path("/run/systemd/seats"))


async def observe(systemd: Systemd, unit: Unit, known: Collection[int] = ()) -> dict[int, int]:
    """Return the processes that descend from a unit, or from the pids in `known`, but are outside its cgroup.

    The result maps each pid to its start time.
    """
    # The login sessions that ssh starts are not its payload.
    if unit.kind != "service" or unit.vital:
        return {}
    with suppress(OSError):
        known = [*known, await systemd.get(unit.name, "Service", "MainPID")]
    return await in_thread(_find, unit.name, known, limiter=_ONE_THREAD, abandon_on_cancel=True, essential=True)


def _find(name: str, known: Collection[int]) -> dict[int, int]:
    inside = cgroups.processes(name)
    family = list({*inside, *known} - {0, 1})
    seen = set(family)
    for pid in family:
        with unless_shortage():
            for task in Path(f"/proc/{pid}/task").iterdir():
                with unless_shortage():
                    children = set(map(int, (task / "children").read_bytes().split())) - seen
                    family.extend(children)
                    seen |= children
    escaped = {}
    own = re.compile(rf"/_?{re.escape(name)}(/|$| )", re.MULTILINE)
    for pid in seen - inside:
        # The process may have been forked after the cgroup was read.
        with unless_shortage():
            if not own.search(Path(f"/proc/{pid}/cgroup").read_text()) and (started := cgroups.start_time(pid)):
                escaped[pid] = started
    return escaped
