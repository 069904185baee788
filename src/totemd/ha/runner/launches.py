"""Tells the processes that another program has launched for a unit from those that only began at the same time.

The kernel does not record who asked for a process, so this goes by what the unit has passed to it. The result may hold
other nodes back, but never stops anything. All of it blocks.
"""

import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Final

from totemd.ha.runner.units import vital_role
from totemd.host.processes import ProcessStat, monotonic_s, process_stat
from totemd.host.shortage.failures import unless_shortage
from totemd.record import record

LIFE_S: Final = 3.0
"""How long a process must live to count."""

_PF_FORKNOEXEC: Final = 0x40
_PF_KTHREAD: Final = 0x200000
_WORD: Final = re.compile(r"""[^\s'"`;&|()<>]+""")
_COMMAND: Final = re.compile(r"""(?:"[^"]*"|'[^']*'|[^;&|])+""")
_SHELL_PREFIX: Final = re.compile(r"^\s*(?:(?:(?:\S*/)?(?:ba|da)?sh(?: -\w+)+|if|then|elif|else|while|until|do)\s+)+")


@record
class Start:
    """One start of a unit. The times are those of the monotonic clock."""

    began_s: float
    ended_s: float
    invocation: str
    """The unit's $INVOCATION_ID."""
    lines: Sequence[str]
    """Its commands, and the lines of their scripts."""
    members: Collection[str]
    """The units of its service."""


@record
class Suspect:
    pid: int
    start_time: int
    name: str
    unit: str
    """The unit whose cgroup it is in."""
    counts_from_s: float


class Processes:
    """The host's processes at one moment, without kernel threads. Details are read on demand."""

    def __init__(self) -> None:
        self.stats: dict[int, ProcessStat] = {}
        self.children: dict[int, list[int]] = defaultdict(list)
        for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
            with unless_shortage():
                stat = process_stat(pid)
                if stat.state != "Z" and not stat.flags & _PF_KTHREAD:
                    self.stats[pid] = stat
                    self.children[stat.parent].append(pid)

    def began_s(self, pid: int) -> float:
        """Return the latest moment at which a process can have begun. The kernel rounds down to a tick."""
        return monotonic_s(self.stats[pid].start_time + 1)

    def family(self, pid: int) -> list[int]:
        """Return a process and its descendants."""
        found = [pid]
        for one in found:
            found += [child for child in self.children[one] if child not in found]
        return found

    def strings(self, pid: int, file: str) -> list[str]:
        """Return a process's "cmdline" or "environ", or nothing if it has ended."""
        with unless_shortage():
            return Path(f"/proc/{pid}/{file}").read_text(errors="replace").rstrip("\0").split("\0")
        return []

    def units(self, pid: int) -> list[str]:
        """Return the units that hold a process, the outermost first; none if it has ended or is in a container."""
        with unless_shortage():
            if os.readlink(f"/proc/{pid}/ns/pid") == os.readlink("/proc/self/ns/pid"):
                text = Path(f"/proc/{pid}/cgroup").read_text(errors="replace")
                return re.findall(r"/_?([^/\n]+\.(?:service|scope))(?=/|$)", text, re.MULTILINE) or ["no unit"]
        return []


def suspects(processes: Processes, start: Start) -> Iterator[Suspect]:
    """Yield the processes outside a service that one of its units seems to have had launched."""
    commands = [command for line in start.lines for command in _commands(line)]
    for top, stat in processes.stats.items():
        began_s = processes.began_s(top)
        is_new = start.began_s <= began_s <= start.ended_s
        if not is_new or stat.parent not in processes.stats or processes.began_s(stat.parent) >= start.began_s:
            continue
        family = {pid: units[-1] for pid in processes.family(top) if _is_outside(units := processes.units(pid), start)}
        linked = [pid for pid in family if _is_linked(processes, pid, start, commands)]
        is_launched = top in family and _is_launched(processes, top)
        if linked or (is_launched and _is_named(processes, top, commands)):
            for pid in dict.fromkeys([*linked, *family]):
                name = processes.stats[pid].name
                yield Suspect(pid, processes.stats[pid].start_time, name, family[pid], began_s + LIFE_S)


def _commands(line: str) -> list[list[str]]:
    """Split a line into commands that begin with their program, which the unit runs itself and passes to nobody."""
    return [_words(_SHELL_PREFIX.sub("", command)) for command in _COMMAND.findall(line)]


def _words(line: str) -> list[str]:
    """Split a command line. Directories are dropped, because a search of the PATH adds them."""
    return [os.path.basename(word) or word for word in _WORD.findall(line)]


def _is_outside(units: Sequence[str], start: Start) -> bool:
    # This also leaves out the runner's checks, and logins through ssh on a host without logind.
    return bool(units) and not any(unit in start.members or vital_role(unit) for unit in units)


def _is_linked(processes: Processes, pid: int, start: Start, commands: Sequence[list[str]]) -> bool:
    """Return whether a process has the unit's environment, or a command line that the unit passes to a program."""
    if f"INVOCATION_ID={start.invocation}" in processes.strings(pid, "environ"):
        return True
    arguments = processes.strings(pid, "cmdline")
    words = _words(" ".join(arguments))
    forms = [words]
    # The kernel puts a script's interpreter first, and keeps the script's name for the process.
    if words[1:] and words[1].startswith(processes.stats[pid].name):
        forms.append(words[1:])
    return any(_is_passed(form, command) for form in forms if form for command in commands)


def _is_passed(words: list[str], command: list[str]) -> bool:
    return any(command[index : index + len(words)] == words for index in range(1, len(command)))


def _is_launched(processes: Processes, pid: int) -> bool:
    """Return whether a server has run another program. Workers and cron jobs begin as copies of their server."""
    stat = processes.stats[pid]
    if stat.parent == 1 or stat.flags & _PF_FORKNOEXEC:
        return False
    # A login moves into a session of its own.
    units = processes.units(pid)
    return units == processes.units(stat.parent) or not any(unit.startswith("session-") for unit in units)


def _is_named(processes: Processes, pid: int, commands: Sequence[list[str]]) -> bool:
    """Return whether the launcher has given a process the name that ends a command, as after `CLIENT start NAME`."""
    names = {command[-1] for command in commands if command[2:]}
    added = set(processes.strings(pid, "environ")) - set(processes.strings(processes.stats[pid].parent, "environ"))
    values = (variable.partition("=")[2] for variable in added)
    return any(value in names and not value.isdecimal() for value in values)
