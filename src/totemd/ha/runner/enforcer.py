"""The process of the dead man's switch, which ends each service at its own deadline [OWN-3].

Before it confirms that it watches a service, it has all that it needs to end it: see `Reserve` and `Killer`.

Only a deadline ends a service. When the runner has died, the switch goes on by itself: it keeps the addresses and the
watchdog alive, until each deadline has passed or its successor kills it. A successor is a switch that is ready: that
of the unit's ExecStopPost=, and then that of the next runner. The deadlines are files, so all of them see the same.

The runner sends JSON lines of the form [number, verb, argument], and gets a `Status` after each change:

    watch FOOTPRINT    end this service at the time in its `Deadline`
    update FOOTPRINT   the same, if that file has not been replaced
    kill FOOTPRINTS    end these now
    release NAME       forget this service, unless work on it is still under way
    wake               a deadline has come closer
"""

import ctypes
import json
import os
import select
import socket
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, NamedTuple

from totemd.admin.service_units import RUNNER_UNIT
from totemd.ha.deadlines import Deadline, Pulse
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner import cgroups
from totemd.ha.runner.address_removal import marker_path, prolong_floating
from totemd.ha.runner.footprint import Footprint, Killer, load_all, rehearse
from totemd.ha.runner.kill_log import log_kill
from totemd.ha.runner.watchdog import Watchdog, left_armed
from totemd.host.clock import SLOWEST_RATE, clock
from totemd.host.paths import path_exists
from totemd.host.portability import system_call
from totemd.host.service_manager import notify_service_manager
from totemd.host.shortage.deadline import SLEEP_MAX_S, Reserve

KILL_ROUNDS_S: Final = 3.0
"""For how long a kill is repeated in quick succession, because systemd goes on to run a unit's further commands."""
KILL_ROUND_S: Final = 0.1
SILENT_S: Final = 0.5
"""A working runner shows a sign of life more often than this."""
WATCHDOG_LATE_S: Final = 0.4
"""How long after a deadline systemd steps in at the latest, if neither the runner nor this process has acted."""
PACKET_BYTES: Final = 32 * 1024
STATUS_BYTES: Final = 96 * 1024
"""A status is one packet, and may name every service."""

_STOP_JOB: Final = "systemctl stop"
_NO_SUCH_UNIT: Final = 5
_CANNOT_LOAD: Final = 127


class Status(NamedTuple):
    number: int = 0
    """The last request that was carried out."""
    failure: str = ""
    """Why no deadline is sure to hold."""
    shortage: str = ""
    """Why no further service can be watched."""
    names: Collection[str] = ()
    """The services that are watched, or being killed."""


def feed_systemd(deadline: float) -> None:
    """Have systemd kill the runner just after `deadline`, unless this is called again."""
    timeout_s = (max(deadline - clock(), 0) + WATCHDOG_LATE_S) * SLOWEST_RATE
    notify_service_manager(f"WATCHDOG_USEC={int(timeout_s * 1e6)}", "WATCHDOG=1", wait_s=0)


def other_processes() -> set[int]:
    """Return what else runs in the runner's unit."""
    with suppress(OSError):
        return cgroups.processes(RUNNER_UNIT) - {os.getpid()}
    return set()


class _Watched:
    def __init__(self, footprint: Footprint, *, is_inherited: bool = False) -> None:
        self.footprint = footprint
        self.is_inherited = is_inherited
        """Whether it is a dead runner's, and no living one has attended to it yet."""
        self.deadline: Deadline | None = None
        """None while its file cannot be opened."""
        self.ending: _Ending | None = None

    @property
    def due_at(self) -> float:
        return self.deadline.at if self.deadline else inf


class _Ending:
    """The progress of a kill that the runner has not asked for."""

    def __init__(self, now: float) -> None:
        self.began_at = self.next_round_at = now
        self.is_active = False
        """Whether the last look has found a part of the service."""
        self.systemd_knows = False
        self.is_repeated = False
        """Whether an earlier switch has acted, so that only what is seen counts as late."""

    def is_recent(self, now: float) -> bool:
        return now < self.began_at + KILL_ROUNDS_S


class Enforcer:
    """Ends services for the runner, and in its place."""

    def __init__(self, footprints: Collection[Footprint] = (), inherited: Collection[str] = ()) -> None:
        self._reserve = Reserve()
        self._killer = Killer()
        self._stopper = _Stopper(self._killer)
        self._watched = {one.name: _Watched(one, is_inherited=one.name in inherited) for one in footprints}
        self._watchdog: Watchdog | None = None
        """The device that the dead runner has left armed."""
        self.predecessors: set[int] = set()
        """The processes that this one has replaced. One that is killed in an unmount lasts until that has ended."""
        self._number = 0
        self._is_prepared = False
        self._unread = b""

    def serve(self, channel: socket.socket, pulse: Pulse) -> None:
        """Return when the runner has died, or must be killed."""
        poller, reported = select.poll(), None
        poller.register(channel, select.POLLIN)
        while True:
            now = clock()
            for one in self._watched.values():
                one.ending = (one.ending or _Ending(now)) if now >= one.due_at else None
            is_alone = now > pulse.seen_at + SILENT_S
            endings = self._end(now, is_alone=is_alone)
            if now >= pulse.hangs_at or any(pulse.acting_since < one.began_at < now - KILL_ROUND_S for one in endings):
                return
            if (status := self._prepare(is_idle=not endings)) != reported:
                with suppress(OSError):
                    channel.send(json.dumps(status).encode(), socket.MSG_DONTWAIT)
                    reported = status
            next_at = min([pulse.hangs_at, *(one.due_at for one in self._watched.values() if not one.ending)])
            is_silent = is_alone or any(one.began_at > pulse.seen_at for one in endings)
            if is_silent and all(one.deadline for one in self._watched.values()):
                feed_systemd(next_at)
            next_at = min([next_at, *(one.next_round_at for one in endings)])
            if poller.poll(1000 * self._reserve.timeout_s(next_at - clock())) and not self._read(channel):
                return

    def get_ready(self) -> bool:
        """Get what it takes to end the services. Return whether that has worked."""
        status = self._prepare(is_idle=True)
        return not (status.failure or status.shortage)

    @property
    def has_deadlines(self) -> bool:
        return any(one.due_at < inf for one in self._watched.values())

    def outlast(self) -> None:
        """End each service at its deadline, now that the runner is gone. Return when no deadline is left."""
        self._reserve.open_up()
        for footprint in load_all():
            self._watch(footprint)
        self._reserve_threads()
        self._stopper.has_run = False
        began_at = clock()
        while True:
            self._open_deadlines()
            now = clock()
            for name, one in self._watched.items():
                is_unreadable = one.deadline is None and not path_exists(ServiceFiles(name).frozen)
                one.ending = (one.ending or _Ending(now)) if now >= one.due_at or is_unreadable else None
            endings = self._end(now, is_alone=True)
            waiting = [one for one in self._watched.values() if not one.ending and one.due_at < inf]
            with suppress(OSError, MemoryError):
                prolong_floating({ip: one.due_at for one in waiting for ip in one.footprint.ips})
            is_recent = any(one.is_recent(now) for one in endings)
            is_over = not (any(one.is_active for one in endings) or self._killer.jobs - {_STOP_JOB})
            # Once systemctl has run, the host can also start a new runner, which reports a stop that has failed.
            has_successor = self._stopper.has_run or all(one.systemd_knows for one in endings)
            may_end = (is_over and has_successor) or (not is_recent and (is_over or has_successor))
            if self._settle_watchdog(retries=now < began_at + KILL_ROUNDS_S or is_recent) and may_end and not waiting:
                return
            next_at = min([now + KILL_ROUND_S, *(one.due_at for one in waiting)])
            time.sleep(self._reserve.timeout_s(next_at - clock()))

    def _settle_watchdog(self, *, retries: bool) -> bool:
        """Feed the watchdog, or disarm it if nothing is left to fence. Return whether it may be left as it is."""
        with suppress(OSError, MemoryError, RuntimeError):
            if (found := left_armed()) is None:
                return True
            watchdog = self._watchdog = self._watchdog or found[0]
            watchdog.prolong()
            # A successor might not see an unmount that hangs, and would avert the reset.
            if any(map(self._killer.is_busy, found[1])):
                return False
            # The device is busy until the runner has exited.
            if not all(map(self._has_ended, found[1])) or not watchdog.feed(0):
                return True
        return not retries

    def _has_ended(self, name: str) -> bool:
        """Return whether a reset of the host would add nothing to the end of a service. Raises OSError."""
        if (watched := self._watched.get(name)) is None:
            return not path_exists(ServiceFiles(name).resources)
        if watched.ending is None:
            return watched.due_at == inf
        # Only a runner can tell whether a stop command has worked, or has followed all processes that escape.
        found = watched.footprint
        if found.spared or found.escaped or not watched.ending.systemd_knows:
            return False
        if found.mounts and not (self._is_prepared and self.predecessors.isdisjoint(other_processes())):
            return False
        return not (found.remains() or any(path_exists(marker_path(ip)) for ip in found.ips))

    # Requests

    def _read(self, channel: socket.socket) -> bool:
        try:
            data = channel.recv(PACKET_BYTES)
        except ConnectionError:
            return False
        *lines, self._unread = (self._unread + data).split(b"\n")
        for number, verb, argument in map(json.loads, lines):
            self._number = number
            if verb == "watch":
                footprint = Footprint(*argument)
                self._watched[footprint.name] = _Watched(footprint)
            elif verb == "update":
                self._watch(Footprint(*argument)).is_inherited = False
            elif verb == "kill":
                self._reserve.open_up()
                self._killer.kill([Footprint(*one) for one in argument])
            elif verb == "release":
                self._release(argument)
        return bool(data)

    def _release(self, name: str) -> None:
        if self._killer.is_busy(name) or self._stopper.cancel():
            return
        if (watched := self._watched.pop(name, None)) and watched.ending:
            self._look({watched: watched.ending})

    def _watch(self, footprint: Footprint) -> _Watched:
        watched = self._watched.setdefault(footprint.name, _Watched(footprint, is_inherited=True))
        watched.footprint = footprint
        return watched

    def _prepare(self, *, is_idle: bool) -> Status:
        failure = shortage = ""
        if not self._is_prepared:
            failure = self._reserve.fill() or self._reserve_threads() or rehearse()
            self._is_prepared = not failure
        elif is_idle and not self._killer.jobs:
            shortage = self._reserve.fill()
        failure, shortage = self._open_deadlines() or failure, self._reserve_threads() or shortage
        return Status(self._number, failure, shortage, sorted(self._killer.jobs.union(self._watched)))

    def _reserve_threads(self) -> str:
        # One is for systemctl. A footprint can grow, so there is always one for services.
        return self._killer.reserve(1 + max(1, sum(one.footprint.can_block for one in self._watched.values())))

    def _open_deadlines(self) -> str:
        try:
            for name, one in self._watched.items():
                one.deadline = one.deadline or Deadline(ServiceFiles(name).deadline)
        except OSError as error:
            if self._reserve.open_up():
                return self._open_deadlines()
            return f"cannot open a service's deadline ({error})"
        return ""

    # At the deadline

    def _end(self, now: float, *, is_alone: bool) -> list[_Ending]:
        """Do the next round of each ending that is due, and return all endings."""
        endings = {one: one.ending for one in self._watched.values() if one.ending}
        if due := {one: ending for one, ending in endings.items() if now >= ending.next_round_at}:
            self._reserve.open_up()
            # A look would delay a kill that is in time. For a late one, it is the only evidence.
            new = (watched for watched, ending in due.items() if ending.next_round_at == ending.began_at)
            late = {watched: due[watched] for watched in new if now > watched.due_at + KILL_ROUND_S}
            for one, ending in late.items():
                ending.is_repeated = one.is_inherited and not os.access(ServiceFiles(one.footprint.name).owner, os.F_OK)
            self._look(late)
            self._killer.kill([one.footprint for one in due])
            self._look(due)
            for one, ending in due.items():
                if ending.next_round_at == ending.began_at and (ending.is_active or not ending.is_repeated):
                    cause = "its deadline has passed" if one.deadline else "its deadline cannot be read"
                    log_kill(f"what is left of service {one.footprint.name}, because {cause}")
                ending.next_round_at = clock() + (KILL_ROUND_S if ending.is_recent(now) else SLEEP_MAX_S)
        if unattended := {ending: one.footprint for one, ending in endings.items() if is_alone or one.is_inherited}:
            self._stopper.stop(unattended)
            # What a stop command ends is not visible here.
            for one, ending in due.items():
                is_unseen = one.footprint.spared and not (ending.systemd_knows or ending.is_repeated)
                if is_unseen and ending in unattended and one.deadline:
                    one.deadline.note_active()
        else:
            self._stopper.cancel()
        return list(endings.values())

    def _look(self, endings: Mapping[_Watched, _Ending]) -> None:
        populated = None
        with suppress(OSError, MemoryError):
            populated = set(cgroups.populated({unit for watched in endings for unit in watched.footprint.units}))
        for watched, ending in endings.items():
            footprint = watched.footprint
            was_active = ending.is_active
            ending.is_active = True
            with suppress(OSError, MemoryError):
                ending.is_active = self._killer.is_unmounting(footprint.name) or bool(footprint.remains(populated))
            if watched.deadline and (was_active or ending.is_active):
                watched.deadline.note_active()


class _Stopper:
    """Asks systemd to stop killed units, for the sake of timers, sockets and stop commands. No kill waits for this."""

    def __init__(self, killer: Killer) -> None:
        self._killer = killer
        self._pid = ctypes.c_int()
        self._endings: list[_Ending] = []
        self.has_run = False

    def stop(self, footprints: dict[_Ending, Footprint]) -> None:
        if self._is_running():
            return
        for ending, footprint in footprints.items():
            ending.systemd_knows |= not footprint.units
        self._endings = [ending for ending in footprints if not ending.systemd_knows]
        if units := [name.replace("@.", "@*.") for ending in self._endings for name in footprints[ending].units]:
            self._killer.begin(_STOP_JOB, partial(self._spawn, units))

    def cancel(self) -> bool:
        """Keep a slow systemctl from stopping what the runner starts next. Return whether it still might."""
        if self._pid.value:
            cgroups.kill_processes([self._pid.value])
        return self._is_running()

    def _spawn(self, units: list[str]) -> None:
        words = ["systemctl", "stop", "--no-block", "--quiet", "--", *units]
        arguments = (ctypes.c_char_p * (len(words) + 1))(*map(os.fsencode, words))
        # os.posix_spawnp would hold the GIL while the kernel reads the program from the disk.
        pid, environment = ctypes.byref(self._pid), (ctypes.c_char_p * 1)()
        system_call("posix_spawnp", pid, b"systemctl", None, None, arguments, environment)

    def _is_running(self) -> bool:
        if self._killer.is_busy(_STOP_JOB):
            return True
        if self._pid.value and (ended := os.waitpid(self._pid.value, os.WNOHANG))[0]:
            self._pid.value = 0
            status = os.waitstatus_to_exitcode(ended[1])
            self.has_run = 0 <= status < _CANNOT_LOAD
            for ending in self._endings:
                ending.systemd_knows = status in (0, _NO_SUCH_UNIT)
        return bool(self._pid.value)
