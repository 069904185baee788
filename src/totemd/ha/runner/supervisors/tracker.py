"""Observes and ends the containers and guests that one service's installed claims cover."""

import shlex
import threading
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

import trio

from totemd.errors import OperatorError, printable
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.observation import Observation, combine, maybe_present, present, unable
from totemd.ha.runner.kill_log import log_kill, log_stop
from totemd.ha.runner.patience import KILL_WAIT_S
from totemd.ha.runner.supervisors import engines
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.supervisors.guards import Supervisor
from totemd.ha.runner.supervisors.listing import Listing
from totemd.ha.runner.units import Unit
from totemd.host.shortage.threads import in_thread

READ_S: Final = 30.0
"""How long the units' files, or the supervisors' state, may take to read."""
STRAY_WAIT_S: Final = 10.0
"""How long a copy that the cluster has not started gets for a clean stop."""
_EXIT_POLL_S: Final = 0.2
_ENGINE_POLL_S: Final = 1.0
_COMMANDS_MAX: Final = 16
_CLEAN_UP_S: Final = 2.0
"""How long a stop command may go on after the kernel has shown that its guest has ended."""

SILENT_ENGINE: Final = "silent-engine"
"""The kind of warning about a supervisor that owes an answer."""


def _silent(supervisor: Supervisor) -> Condition:
    evidence = f"{supervisor} does not answer questions about the service's containers"
    remedy = "look for a command that holds one of them, such as an export"
    if supervisor is Supervisor.DOCKER:
        remedy = "let dockerd go on, or restart docker.service"
    return Condition(SILENT_ENGINE, supervisor.value, evidence, Effect.LAST_RESORT, remedy, is_certain=False)


class Tracker:
    """Follows a service's guests on this host."""

    def __init__(self, changed: Callable[[], object]) -> None:
        self._changed = changed
        self._note: Callable[[str], object] = lambda _text: None
        self._units: Mapping[str, Unit] = {}
        self._holders: Mapping[str, str] = {}
        self.may_have_guests = True
        """False while no claim is installed. Such a service needs no thread to verify its stop."""
        self.listing = Listing({})
        """The result of the last look."""
        self._awaited: set[Supervisor] = set()
        """The supervisors for which a stop is waiting."""
        self._must_kill = trio.Event()
        self._killed: set[str] = set()
        """The targets of the last kill, which is repeated for as long as they run."""
        self._lister = trio.CapacityLimiter(1)
        self._commands = trio.CapacityLimiter(_COMMANDS_MAX)

    def report_to(self, note: Callable[[str], object]) -> None:
        """Tell `note` of each guest that is stopped or killed. It must not block."""
        self._note = note

    def follow(self, units: Mapping[str, Unit], holders: Mapping[str, str]) -> None:
        """Take the units that may have claims, in the order of stopping, and the holder of each one's claims."""
        self._units = units
        self._holders = holders

    # Observing

    async def look(self) -> Listing:
        """Renew `listing`. Raises OSError and OperatorError."""
        if not self.may_have_guests:
            self.listing = Listing({})
            return self.listing
        with trio.move_on_after(READ_S):
            self.listing = await in_thread(Listing, self._holders, limiter=self._lister, abandon_on_cancel=True)
            return self.listing
        raise OperatorError("there is no answer")

    async def observe(self, kept: Collection[str]) -> Observation:
        """Look for the guests of all units except those in `kept`. Raises OSError."""
        try:
            listing = await self.look()
        except OperatorError as error:
            return maybe_present(printable(f"cannot list the service's containers or guests: {error}"))
        if not listing.active():
            self._killed = set()
        active = (guest for guest, unit in listing.active().items() if unit not in kept)
        parts = [present(printable(f"{guest} is still running")) for guest in active]
        if listing.may_resume:
            parts.append(present("docker is starting, and may restart the service's containers"))
        if listing.is_incomplete and listing.is_started:
            parts.append(maybe_present("podman does not tell whether a running container is the service's"))
        parts.append(Observation(conditions=tuple(map(_silent, sorted(listing.silent)))))
        # It would hit what the next start creates.
        if self._commands.borrowed_tokens or self._must_kill.is_set():
            parts.append(present("a command that stops a container or guest has not finished"))
        stale_saves = (unable(text, "stale-save") for text in self._stale_saves(listing))
        return combine(*parts, *stale_saves)

    def holdups(self) -> list[Condition]:
        """Return the warnings about the supervisors for which a stop is waiting."""
        return list(map(_silent, sorted(self._awaited)))

    def _stale_saves(self, listing: Listing) -> Iterator[str]:
        for guest, name in listing.guests.items():
            is_saved = guest.supervisor is Supervisor.LIBVIRT and not guest.is_active
            is_intended = name in self._units and any("managedsave" in line for line in self._units[name].stop_commands)
            if is_saved and not is_intended:
                yield printable(
                    f"{guest} would resume from saved memory, although another node may have written to its disk "
                    f"since; run there: virsh managedsave-remove {shlex.quote(guest.name)}"
                )

    # Ending

    async def stop(self, unit: str, patience_s: float) -> None:
        """Stop what a unit has left running, and kill it if that takes too long. Raises OSError."""
        if unit not in self._units:
            return
        with suppress(OperatorError):
            if not (guests := await self._active_of(unit)):
                return
            if not self.listing.is_started:
                patience_s = min(patience_s, STRAY_WAIT_S)
            with trio.move_on_after(patience_s):
                await self._stop_cleanly(unit, guests, patience_s)
            await self._kill(await self._active_of(unit))
            # Until a killed process has ended, it would pass for one that no kill can end.
            with trio.move_on_after(KILL_WAIT_S):
                while any(guest.has_process for guest in await self._active_of(unit)):
                    await trio.sleep(_EXIT_POLL_S)

    async def wait_for_engines(self, unit: str, may_go_on: Callable[[], Awaitable[bool]]) -> bool:
        """After `stop`, wait while only a supervisor's silence keeps it from being proven. Return whether it did."""
        if unit not in self._units or not await self._look_for_awaited(unit):
            return False
        try:
            while await may_go_on():
                # dockerd restarts a container on waking, unless it has been told to stop it.
                expected = [guest for guest, name in self.listing.active().items() if name == unit]
                await self._for_each(expected, engines.kill)
                await trio.sleep(_ENGINE_POLL_S)
                self._awaited = await self._look_for_awaited(unit)
                if not self._awaited:
                    break
        finally:
            self._awaited = set()
        return True

    async def _look_for_awaited(self, unit: str) -> set[Supervisor]:
        # A look that fails is no reason to give up the host.
        with suppress(OSError, MemoryError, OperatorError):
            await self.look()
        return self.listing.awaited(unit)

    async def _stop_cleanly(self, unit: str, guests: Collection[Guest], patience_s: float) -> None:
        """Return once the guests have ended, whether or not their supervisor answers."""
        cancel = threading.Event()
        answered = trio.Event()

        async def request() -> None:
            await self._for_each(guests, lambda guest: engines.request_stop(guest, patience_s, cancel))
            answered.set()

        async def is_active() -> bool:
            with suppress(OSError, MemoryError, OperatorError):
                return bool(await self._active_of(unit))
            return True

        for guest in guests:
            self._announce(guest, is_kill=False)
        try:
            async with trio.open_nursery() as tasks:
                tasks.start_soon(request)
                while await is_active():
                    await trio.sleep(_EXIT_POLL_S)
                with trio.move_on_after(_CLEAN_UP_S):
                    await answered.wait()
                cancel.set()
        finally:
            cancel.set()

    def _announce(self, guest: Guest, *, is_kill: bool) -> None:
        if is_kill:
            log_kill(f"{guest}, which has not stopped cleanly")
        else:
            log_stop(str(guest))
        with suppress(MemoryError):
            self._note(printable(f"{'kills' if is_kill else 'stops'} {guest}"))

    def kill_soon(self) -> bool:
        """Begin to kill the guests that the last look has found. Return whether their end is worth waiting for."""
        if not self._units:
            return False
        if self.listing.active():
            self._must_kill.set()
        return self._must_kill.is_set() or self.listing.may_resume

    async def kill_on_request(self) -> None:
        """Carry out `kill_soon`, until cancelled."""
        while True:
            await self._must_kill.wait()
            with suppress(OSError, MemoryError, OperatorError):
                listing = await self.look()
                await self._kill(listing.active())
            self._must_kill = trio.Event()
            await trio.sleep(_EXIT_POLL_S)
            self._changed()

    async def _kill(self, guests: Collection[Guest]) -> None:
        for guest in guests:
            if str(guest) not in self._killed:
                self._announce(guest, is_kill=True)
        self._killed = set(map(str, guests))
        await self._for_each(guests, engines.kill)

    async def _active_of(self, unit: str) -> list[Guest]:
        listing = await self.look()
        return [guest for guest, name in listing.active().items() if name == unit]

    async def _for_each(self, guests: Iterable[Guest], action: Callable[[Guest], None]) -> None:
        async def act(guest: Guest) -> None:
            with suppress(OSError, MemoryError):
                await in_thread(action, guest, limiter=self._commands, abandon_on_cancel=True)

        async with trio.open_nursery() as tasks:
            for guest in guests:
                tasks.start_soon(act, guest)
