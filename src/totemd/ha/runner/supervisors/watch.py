"""Guards, observes and ends the containers and guests that one service's units hand to another supervisor."""

import shlex
import threading
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

import trio

from totemd.errors import OperatorError, printable
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.observation import CLEAR, Observation, combine, maybe_present, present, unable
from totemd.ha.core.model.warning_kinds import UNGUARDED
from totemd.ha.host_files import ServiceFiles
from totemd.ha.runner import escapes
from totemd.ha.runner.kill_log import log_kill
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.supervisors import engines, guards
from totemd.ha.runner.supervisors.claims import (
    Analysis,
    Claim,
    Supervisor,
    analyse,
    any_unnamed,
    may_hand_over,
    unnamed_mark,
)
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.units import Unit, template_of
from totemd.host.shortage.threads import in_thread

POLL_S: Final = 5.0
READ_S: Final = 30.0
"""How long the units' files, or the supervisors' state, may take to read."""
STRAY_WAIT_S: Final = 10.0
"""How long a copy that the cluster has not started gets for a clean stop."""
_EXIT_POLL_S: Final = 0.2
_COMMANDS_MAX: Final = 16

_NOT_FOUND: Final = (
    "the container or guest that it names is not on this host: start it, or remove the one that was created "
    "from another directory or file, and restart the service; docker's data-root belongs in /etc/docker/daemon.json"
)
_SHARED: Final = "another service starts the same container or guest: give each service its own"


def unguarded(unit: str, cause: str) -> Condition:
    """Return the warning about a payload that cannot be observed. Fencing does not lift it."""
    text = f"a second copy of what {unit} starts, as after a reboot, would go unnoticed even with fencing, because "
    return Condition(UNGUARDED, unit, text + printable(cause))


def _covered(claims: Iterable[Claim], guest: Guest) -> bool:
    return any(claim.covers(guest.supervisor, guest.description) for claim in claims)


def _list(claims: Collection[Claim]) -> list[Guest]:
    supervisors = sorted({claim.supervisor for claim in claims})
    return [guest for name in supervisors for guest in engines.guests(name) if _covered(claims, guest)]


def _unnamed_of(claims: Iterable[Claim]) -> set[Claim]:
    return {any_unnamed(claim.supervisor) for claim in claims if claim.is_mark}


def _about_unnamed(guest: Guest) -> str:
    return printable(
        f"{guest} may be the service's. If so, run there: {guest.supervisor} rm -f {guest.name}; "
        f"if not: {guest.supervisor} rename {guest.name} other-{guest.name}"
    )


def _has_started(service: str) -> bool:
    """Return whether a runner has started a service here, and has yet to verify its stop."""
    return ServiceFiles(service).environment.exists()


class Preview:
    """What a proposed service's units have handed over on this host. Blocks, and raises OSError and OperatorError."""

    def __init__(self, units: Iterable[Unit]) -> None:
        self.warnings: list[Condition] = []
        self.returning: set[str] = set()
        """See `ManagedUnit.may_return`."""
        self.through_helpers: set[str] = set()
        """The units that hand over only in ExecStartPre= or ExecStartPost=."""
        self.active: list[str] = []
        for unit in filter(may_hand_over, units):
            analysis = analyse(unit)
            if analysis.doubts:
                self.warnings.append(unguarded(unit.name, analysis.gravest_doubt))
            if analysis.why_returning:
                self.returning.add(unit.name)
            if escapes.is_only_through_helpers(unit):
                self.through_helpers.add(unit.name)
            if any(guest.is_active for guest in _list(analysis.claims)):
                self.active.append(unit.name)


class _Listing:
    """The guests that the installed claims of one service cover. Blocks, and raises OSError and OperatorError."""

    def __init__(self, holders: Mapping[str, str]) -> None:
        self.guests: dict[Guest, str] = {}
        """Each with the last unit in the order of stopping that claims it."""
        self.shared: set[str] = set()
        """The units with a guest that another service claims too."""
        self.unnamed: dict[str, list[Guest]] = {}
        """By unit, the containers that it may have left. They may be somebody else's, and are never stopped."""
        self.is_started = False
        self.may_resume = False
        installed = guards.read_claims() if holders else {}
        own = {unit: installed[holder] for unit, holder in holders.items() if holder in installed}
        if not own:
            return
        service = guards.service_of(holders[next(iter(own))])
        self.is_started = _has_started(service)
        all_own = {claim for claims in own.values() for claim in claims}
        for guest in _list(all_own | _unnamed_of(all_own)):
            unit = next((unit for unit in reversed(own) if _covered(own[unit], guest)), "")
            claimants = {guards.service_of(holder) for holder, claims in installed.items() if _covered(claims, guest)}
            if not claimants:
                self._add_unnamed(guest, own)
            if not unit:
                continue
            rivals = claimants - {service, ""}
            if rivals:
                self.shared.add(unit)
            if not any(map(_has_started, rivals)):
                self.guests[guest] = unit
        if self.is_started and not self.active() and any(guest.may_resume for guest in self.guests):
            self.may_resume = engines.is_docker_starting()

    def _add_unnamed(self, guest: Guest, own: Mapping[str, Collection[Claim]]) -> None:
        for unit, claims in own.items():
            if _covered(_unnamed_of(claims), guest):
                self.unnamed.setdefault(unit, []).append(guest)

    def active(self) -> dict[Guest, str]:
        return {guest: unit for guest, unit in self.guests.items() if guest.is_active}


class Supervised(ServiceSource):
    """The part of a service that docker, podman or libvirt runs. As a source, it keeps the guards up to date."""

    topic = "containers"
    interval_s = POLL_S
    valid_s = 6 * READ_S
    # A look would be in the way of a start or stop, which makes its own.
    follows_changes = False

    def __init__(self, is_up: Callable[[str], bool], changed: Callable[[], object]) -> None:
        self._is_up = is_up
        self._changed = changed
        self._units: dict[str, Unit] = {}
        """The members that may have claims, in the order of stopping."""
        self._holders: dict[str, str] = {}
        """For each of them, the unit or template that has its guard and its claims."""
        self._analyses: dict[str, Analysis] = {}
        self._may_have_guests = True
        """False while no claim is installed. Such a service needs no thread to verify its stop."""
        self._listing = _Listing({})
        self._confirmed: set[Claim] = set()
        """The claims that have been seen to cover a guest."""
        self._unmatched: set[str] = set()
        self._failure = ""
        """Why the guards are not installed."""
        self._is_outdated = False
        self._must_kill = trio.Event()
        self._killed: set[Guest] = set()
        """The targets of the last kill, which is repeated for as long as they run."""
        self._installer = trio.CapacityLimiter(1)
        self._lister = trio.CapacityLimiter(1)
        self._commands = trio.CapacityLimiter(_COMMANDS_MAX)
        self._reported: object = None
        """What `observe`, `suspicion` and `may_return` said at the last examination."""

    def follow(self, scope: Scope) -> None:
        """Take the service's current scope."""
        # An edited, missing or unreadable unit no longer tells what it has started.
        self._units = {
            unit.name: unit
            for unit in scope.stop_order()
            if may_hand_over(unit) or unit.has_claims or unit.name in self._units
        }
        self._holders = {}
        for name in self._units:
            shares_guard = scope.members[name].role < Role.NEEDED and template_of(name) in scope.also_guarded
            self._holders[name] = template_of(name) if shares_guard else name
        self._is_outdated = True
        self.wake()

    def concerns(self, service: Watched) -> bool:
        return bool(self._units)

    async def examine(self, service: Watched) -> list[Condition]:
        with suppress(OSError, MemoryError):
            await self._guard(reusable=self._analyses)
        seen = None
        with suppress(OSError, MemoryError):
            seen = await self.observe()
        report = seen, self.suspicion(), set(filter(self.may_return, self._units))
        if report != self._reported:
            self._reported = report
            self._changed()
        return list(self._review())

    # Guarding

    async def guard(self) -> None:
        """Claim what the units would start now. This must precede each start. Raises OSError."""
        # A network file system may show old stamps until the file is opened.
        await self._guard(reusable={})

    async def _guard(self, reusable: Mapping[str, Analysis]) -> None:
        units = self._units
        try:
            with trio.fail_after(READ_S):
                if units:
                    self._analyses, self._may_have_guests = await in_thread(
                        _claim, units, self._holders, reusable, limiter=self._installer, abandon_on_cancel=True
                    )
            self._failure = ""
        except (OSError, trio.TooSlowError) as error:
            cause = str(error) or "the files that its units name do not respond"
            self._failure = f"cannot guard the service's containers or guests: {cause}"
        self._is_outdated = units is not self._units
        if self._failure:
            raise OSError(self._failure)

    def lacks_files(self, unit: str) -> bool:
        """Return whether `guard` has missed a file that tells what a unit starts."""
        return unit in self._analyses and bool(self._analyses[unit].files.missing)

    def may_return(self, unit: str) -> bool:
        """See `ManagedUnit.may_return`."""
        creates_such = unit in self._analyses and bool(self._analyses[unit].why_returning)
        return creates_such or unit in self._listing.unnamed

    async def refuse_second_copy(self, units: Iterable[str]) -> None:
        """Raise OSError if an unnamed container from an earlier start of these units may still run."""
        units = list(filter(self.may_return, units))
        if not units:
            return
        try:
            await self._look()
        except OperatorError as error:
            raise OSError(printable(f"cannot list the service's containers: {error}")) from None
        if doubt := next(self._possible_copies(units), ""):
            raise OSError(doubt)

    def _possible_copies(self, units: Iterable[str]) -> Iterator[str]:
        for name in units:
            lookalikes = self._analyses[name].lookalikes if name in self._analyses else set()
            for guest in self._listing.unnamed.get(name, ()):
                # An edited unit no longer tells what its containers looked like.
                if guest.is_active and (not lookalikes or _covered(lookalikes, guest)):
                    yield _about_unnamed(guest)

    def _review(self) -> Iterator[Condition]:
        unmatched_before = self._unmatched
        self._unmatched = set()
        matched = self._matched()
        for name, unit in self._units.items():
            analysis = self._analyses.get(name, Analysis(unit))
            causes = [self._failure, analysis.gravest_doubt]
            causes += map(_about_unnamed, self._listing.unnamed.get(name, ()))
            if name in self._listing.shared:
                causes.append(_SHARED)
            is_unread = analysis.files.missing and not analysis.claims and unit.handover
            if self._is_up(name) and (is_unread or analysis.claims - matched):
                self._unmatched.add(name)
                # A client that stays in the foreground needs a moment to create its container.
                if name in unmatched_before:
                    causes.append(f"{analysis.files.missing[0]} cannot be read" if is_unread else _NOT_FOUND)
            if cause := next(filter(None, causes), ""):
                yield unguarded(name, cause)

    def _matched(self) -> set[Claim]:
        claims = {claim for analysis in self._analyses.values() for claim in analysis.claims}
        return {claim for claim in claims if any(_covered([claim], guest) for guest in self._listing.guests)}

    # Observing

    def sees_all_of(self, unit: str) -> bool:
        """Return whether `observe` can tell that a unit's payload has ended, even if its stop command has failed."""
        analysis = self._analyses.get(unit)
        if unit not in self._units or analysis is None or analysis.doubts or analysis.does_more:
            return False
        return bool(analysis.claims) and analysis.claims <= self._confirmed

    async def _look(self) -> _Listing:
        if not (self._may_have_guests or self._failure):
            self._listing = _Listing({})
            return self._listing
        with trio.move_on_after(READ_S):
            self._listing = await in_thread(_Listing, self._holders, limiter=self._lister, abandon_on_cancel=True)
            self._confirmed |= self._matched()
            return self._listing
        raise OperatorError("there is no answer")

    async def observe(self, kept: Collection[str] = ()) -> Observation:
        """Look for the guests of all units except those in `kept`. Raises OSError."""
        if not self._units:
            return CLEAR
        if self._is_outdated:
            with suppress(OSError):
                await self.guard()
        try:
            listing = await self._look()
        except OperatorError as error:
            return maybe_present(printable(f"cannot list the service's containers or guests: {error}"))
        active = (guest for guest, unit in listing.active().items() if unit not in kept)
        parts = [present(printable(f"{guest} is still running")) for guest in active]
        if listing.may_resume:
            parts.append(present("docker is starting, and may restart the service's containers"))
        # It would hit what the next start creates.
        if self._commands.borrowed_tokens or self._must_kill.is_set():
            parts.append(present("a command that stops a container or guest has not finished"))
        stale_saves = (unable(text, "stale-save") for text in self._stale_saves(listing))
        return combine(*parts, unable(self._failure, "guard"), *stale_saves)

    def suspicion(self) -> Observation:
        """Return the doubt that unnamed containers, as last observed, cast on a stopped service.

        `observe` leaves it out, because a failed stop could reset the host for somebody else's container.
        """
        return combine(*map(maybe_present, self._possible_copies(self._units)))

    def _stale_saves(self, listing: _Listing) -> Iterator[str]:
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
            if not self._listing.is_started:
                patience_s = min(patience_s, STRAY_WAIT_S)
            cancel = threading.Event()
            try:
                with trio.move_on_after(patience_s):
                    await self._for_each(guests, lambda guest: engines.request_stop(guest, patience_s, cancel))
                    while await self._active_of(unit):
                        await trio.sleep(_EXIT_POLL_S)
                    return
            finally:
                cancel.set()
            await self._kill(await self._active_of(unit))

    def kill_soon(self) -> bool:
        """Begin to kill the guests that the last look has found. Return whether their end is worth waiting for."""
        if not self._units:
            return False
        if self._listing.active():
            self._must_kill.set()
        return self._must_kill.is_set() or self._listing.may_resume

    async def kill_on_request(self) -> None:
        """Carry out `kill_soon`, until cancelled."""
        while True:
            await self._must_kill.wait()
            with suppress(OSError, MemoryError, OperatorError):
                listing = await self._look()
                await self._kill(listing.active())
            self._must_kill = trio.Event()
            await trio.sleep(_EXIT_POLL_S)
            self._changed()

    async def _kill(self, guests: Collection[Guest]) -> None:
        for guest in guests:
            if guest not in self._killed:
                log_kill(f"{guest}, which has not stopped cleanly")
        self._killed = set(guests)
        await self._for_each(guests, engines.kill)

    async def _active_of(self, unit: str) -> list[Guest]:
        listing = await self._look()
        return [guest for guest, name in listing.active().items() if name == unit]

    async def _for_each(self, guests: Iterable[Guest], action: Callable[[Guest], None]) -> None:
        async def act(guest: Guest) -> None:
            with suppress(OSError, MemoryError):
                await in_thread(action, guest, limiter=self._commands, abandon_on_cancel=True)

        async with trio.open_nursery() as tasks:
            for guest in guests:
                tasks.start_soon(act, guest)


def _claim(
    units: Mapping[str, Unit], holders: Mapping[str, str], reusable: Mapping[str, Analysis]
) -> tuple[dict[str, Analysis], bool]:
    """Analyse the units and install their claims. Also return whether there are any."""
    analyses = {}
    for name, unit in units.items():
        is_current = name in reusable and reusable[name].holds_for(unit)
        analyses[name] = reusable[name] if is_current else analyse(unit)
    wanted: dict[str, set[Claim]] = {holder: set() for holder in holders.values()}
    installed = guards.read_claims()
    for name, holder in holders.items():
        wanted[holder] |= analyses[name].claims
        wanted[holder] |= {unnamed_mark(lookalike.supervisor) for lookalike in analyses[name].lookalikes}
        if analyses[name].files.missing or not units[name].loaded:
            wanted[holder] |= installed.get(holder, set())
    for holder, claims in wanted.items():
        former = installed.get(holder, frozenset()) - claims
        if former:
            claims.update(_still_needed(holder, former))
    guards.install(wanted)
    return analyses, any(wanted.values())


def _still_needed(unit: str, former: Collection[Claim]) -> Collection[Claim]:
    """Return which claims must stay although the unit no longer makes them."""
    if _has_started(guards.service_of(unit)):
        return former
    try:
        is_running = any(guest.is_active for guest in _list(former))
        if is_running or _list(_unnamed_of(former)):
            return former
    except OperatorError:
        return former
    return ()
