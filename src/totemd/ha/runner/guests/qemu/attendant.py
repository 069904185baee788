"""The runner's part in a service's QEMU guests: it tries them on a standby, and watches them on the owner."""

import shlex
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import trio

from totemd.client._files import files_at
from totemd.errors import OperatorError
from totemd.ha.core.model import DIVERTED, PAUSED_GUEST, QEMU_UNIT, UNSTARTABLE, Caveat, Definition
from totemd.ha.core.service import REASON_LENGTH_MAX
from totemd.ha.mounts.table import mount_point
from totemd.ha.runner.checks import run_command
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import runs, runtime, settings, trial
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.state import StateFile
from totemd.ha.runner.scope import Scope
from totemd.host.clock import clock
from totemd.host.shortage.failures import lacking
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.record import record

LOOK_S: Final = 5.0
PASSED_TRIAL_S: Final = 600.0
FAILED_TRIAL_S: Final = 30.0
"""How long the result of a trial holds, unless its circumstances change or an administrator asks."""
HUNG_S: Final = 20.0
LEAVE_S: Final = 3600.0
"""After this long, a save is given up, and the move refused."""

_ANSWER_S: Final = 2.0
_RETRIED_IO_S: Final = 0.5
_TRIALS: Final = trio.Semaphore(1)
"""Trials take turns, because two guests may use the same port."""


@record
class _Result:
    caveats: tuple[Caveat, ...] = ()
    qemu_version: tuple[int, ...] = ()


class Attendant:
    """Attends to the QEMU guests among one service's units. `changed` is called when its attributes change."""

    def __init__(
        self,
        nodeid: NodeId,
        service: Callable[[], Definition],
        is_stopped: Callable[[], bool],
        changed: Callable[[], object],
    ) -> None:
        self._nodeid, self._service, self._is_stopped, self._changed = nodeid, service, is_stopped, changed
        self._provided = trial.Provided()
        self._round, self._closed = trio.CancelScope(), False
        self.units: dict[str, _Guest] = {}
        self.warnings: tuple[Caveat, ...] = ()
        self.qemu_version: tuple[int, ...] = ()

    def follow(self, scope: Scope) -> None:
        """Take the service's current scope."""
        matches = filter(None, map(QEMU_UNIT.fullmatch, scope.members))
        self.units = {match[0]: self.units.get(match[0]) or _Guest(match[1]) for match in matches}
        units = [member.unit for member in scope.members.values() if not member.unit.name.startswith("systemd-")]
        self._provided = trial.Provided(
            tuple(f"{mount_point(unit.name)}/" for unit in units if unit.kind == "mount"),
            tuple(address.partition("/")[0] for address in self._service().resources.addresses),
            any(unit.kind == "service" and (unit.name not in self.units or len(unit.programs) > 1) for unit in units),
        )
        self._round.cancel()

    def close(self) -> None:
        """Make `run` return."""
        self._closed = True
        self._round.cancel()

    async def run(self) -> None:
        """Examine the guests repeatedly."""
        while not self._closed:
            with trio.CancelScope() as self._round:
                await self.examine()
                await (trio.sleep(LOOK_S) if self.units else trio.sleep_forever())

    async def examine(self, *, afresh: bool = False) -> None:
        """Bring the attributes up to date. With `afresh`, do not rely on earlier trials."""
        is_allowed = self._nodeid in (self._service().allow or (self._nodeid,))
        guests = [guest for guest in self.units.values() if is_allowed or guest.directory.exists()]
        for guest in guests:
            # During a stop, a trial could keep the service's mount busy.
            if self._is_stopped() or guest.directory.exists():
                await guest.examine(self._provided, afresh=afresh)
        warnings = tuple(caveat for guest in guests for caveat in guest.result.caveats)
        version = max((guest.result.qemu_version for guest in guests), default=())
        if (warnings, version) != (self.warnings, self.qemu_version):
            self.warnings, self.qemu_version = warnings, version
            self._changed()

    async def leave(self, environment: Mapping[str, str]) -> str:
        """Save the guests or shut them down. Return why one runs on instead, or "". Raises OSError.

        The unit's stop command could not refuse: systemd kills whatever it leaves.
        """
        for guest in self.units.values():
            command, output = f"exec totemd-services qemu leave {shlex.quote(guest.name)}", bytearray()
            variables = {**environment, "RUNTIME_DIRECTORY": str(guest.directory)}
            if await run_command(command, variables, LEAVE_S, output) != 0:
                last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
                return last_line.removeprefix("totemd-services: ") or f"the save of {guest.name} was interrupted"
        return ""


class _Guest:
    def __init__(self, name: str) -> None:
        self.name, self.directory = name, runtime.DIRECTORIES / name
        self.result = self._verdict = _Result()
        self._circumstances: object = None
        self._expires_at = 0.0
        self._note: runs.Note | None = None
        self._thread = trio.CapacityLimiter(1)

    async def examine(self, provided: trial.Provided, *, afresh: bool) -> None:
        # Another operation, a busy QEMU, a shortage or a restart of the store leaves the last result standing.
        with suppress(OSError, MemoryError, OperatorError):
            if self.directory.exists():
                self.result = await in_thread(self._watch, abandon_on_cancel=True, limiter=self._thread)
                return
            async with _TRIALS:
                result = self._failure(f"its files or QEMU have not answered for {HUNG_S:g} s")
                with trio.move_on_after(HUNG_S):
                    result = await in_thread(self._try, provided, afresh, abandon_on_cancel=True, limiter=self._thread)
                self.result = result

    def _failure(self, cause: object) -> _Result:
        text = f"the guest {self.name} would not start: {cause}"[:REASON_LENGTH_MAX]
        return _Result((Caveat(f"{UNSTARTABLE}:{self.name}", text),))

    def _try(self, provided: trial.Provided, afresh: bool) -> _Result:
        try:
            wanted = settings.read(self.name, wait_s=0)
        except definition.StoreUnavailable:
            raise
        except OperatorError as error:
            return self._failure(error)
        circumstances = trial.circumstances(wanted), provided
        if afresh or circumstances != self._circumstances or clock() >= self._expires_at:
            with runtime.turn(self.directory, wait=False):
                if self.directory.exists():
                    return self.result
                try:
                    self._verdict, holds_s = _Result((), trial.run(self.directory, wanted, provided)), PASSED_TRIAL_S
                except (OperatorError, OSError) as error:
                    if lacking(error):
                        raise
                    self._verdict, holds_s = self._failure(error), FAILED_TRIAL_S
            self._circumstances, self._expires_at = circumstances, clock() + holds_s
        return self._verdict

    def _watch(self) -> _Result:
        directory = self.directory
        with runtime.turn(directory, wait=False), closing(Qemu(directory, runtime.read_pid(directory))) as qemu:
            qemu.silence_s = _ANSWER_S
            started = runtime.read_started(directory)
            caveats = (*self._diversion(qemu, started), *self._pause(qemu, started))
            # Without a saved state, any QEMU will do.
            return _Result(caveats, qemu.version() if started.settings.state_directory else ())

    def _diversion(self, qemu: Qemu, started: runtime.Started) -> Iterator[Caveat]:
        note = runs.Note(started.run, started.new_images(qemu.drives()))
        if note != self._note:
            with files_at(None, "guest", _ANSWER_S) as files:
                self._note = note if runs.write_note(files, self.name, note) else None
        if note.images and (text := settings.omission(self.name, note.images)):
            yield Caveat(f"{DIVERTED}:{self.name}", f"the guest can neither move nor start again, because {text}")

    def _pause(self, qemu: Qemu, started: runtime.Started) -> Iterator[Caveat]:
        if qemu.status() in ("paused", "postmigrate"):
            StateFile(Path(started.settings.state_directory), self.name, started.run).undo_interrupted(qemu)
        if (status := qemu.status()) == "io-error":
            # QEMU repeats the request, and pauses again if it still fails.
            qemu.unpause()
            time.sleep(_RETRIED_IO_S)
            status = qemu.status()
        if status == "io-error":
            text = f"QEMU has paused the guest, because {qemu.io_failure()}; it continues once that is repaired"
        elif status == "paused":
            text = "the guest was paused through its monitor; it continues when you type `cont` there"
        else:
            text = f"the guest does not run, and its state in QEMU is {status}"
        if status != "running":
            yield Caveat(f"{PAUSED_GUEST}:{self.name}", text)
