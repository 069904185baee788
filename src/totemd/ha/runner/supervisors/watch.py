"""Claims and guards the containers and guests that one service's units hand to another supervisor."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

import trio

from totemd.errors import OperatorError, printable
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.observation import CLEAR, Observation, combine, maybe_present, unable
from totemd.ha.core.model.warning_kinds import UNGUARDED
from totemd.ha.runner import escapes
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.supervisors import guards
from totemd.ha.runner.supervisors.claims import (
    Analysis,
    Claim,
    analyse,
    may_hand_over,
    unnamed_mark,
)
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.supervisors.listing import covered, has_started, list_covered, unnamed_of
from totemd.ha.runner.supervisors.tracker import READ_S, Tracker
from totemd.ha.runner.units import Unit, template_of
from totemd.host.shortage.threads import in_thread

POLL_S: Final = 5.0

_NOT_FOUND: Final = (
    "the container or guest that it names is not on this host: start it, or remove the one that was created "
    "from another directory or file, and restart the service; docker's data-root belongs in /etc/docker/daemon.json"
)
_SHARED: Final = "another service starts the same container or guest: give each service its own"


def unguarded(unit: str, cause: str) -> Condition:
    """Return the warning about a payload that cannot be observed. Fencing does not lift it."""
    text = f"a second copy of what {unit} starts, as after a reboot, would go unnoticed even with fencing, because "
    return Condition(UNGUARDED, unit, text + printable(cause))


def _about_unnamed(guest: Guest) -> str:
    return printable(
        f"{guest} may be the service's. If so, run there: {guest.supervisor} rm -f {guest.name}; "
        f"if not: {guest.supervisor} rename {guest.name} other-{guest.name}"
    )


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
            if any(guest.is_active for guest in list_covered(analysis.claims)):
                self.active.append(unit.name)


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
        self.tracker = Tracker(changed)
        self._confirmed: set[Claim] = set()
        """The claims that have been seen to cover a guest."""
        self._unmatched: set[str] = set()
        self._failure = ""
        """Why the guards are not installed."""
        self._is_outdated = False
        self._installer = trio.CapacityLimiter(1)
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
        self.tracker.follow(self._units, self._holders)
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
                    self._analyses, self.tracker.may_have_guests = await in_thread(
                        _claim, units, self._holders, reusable, limiter=self._installer, abandon_on_cancel=True
                    )
            self._failure = ""
        except (OSError, trio.TooSlowError) as error:
            self.tracker.may_have_guests = True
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
        return creates_such or unit in self.tracker.listing.unnamed

    async def refuse_second_copy(self, units: Iterable[str]) -> None:
        """Raise OSError if an unnamed container from an earlier start of these units may still run."""
        units = list(filter(self.may_return, units))
        if not units:
            return
        try:
            await self.tracker.look()
        except OperatorError as error:
            raise OSError(printable(f"cannot list the service's containers: {error}")) from None
        if doubt := next(self._possible_copies(units), ""):
            raise OSError(doubt)

    def _possible_copies(self, units: Iterable[str]) -> Iterator[str]:
        for name in units:
            lookalikes = self._analyses[name].lookalikes if name in self._analyses else set()
            for guest in self.tracker.listing.unnamed.get(name, ()):
                # An edited unit no longer tells what its containers looked like.
                if guest.is_active and (not lookalikes or covered(lookalikes, guest)):
                    yield _about_unnamed(guest)

    def _review(self) -> Iterator[Condition]:
        unmatched_before = self._unmatched
        self._unmatched = set()
        matched = self._matched()
        for name, unit in self._units.items():
            analysis = self._analyses.get(name, Analysis(unit))
            causes = [self._failure, analysis.gravest_doubt]
            causes += map(_about_unnamed, self.tracker.listing.unnamed.get(name, ()))
            if name in self.tracker.listing.shared:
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
        return {claim for claim in claims if any(covered([claim], guest) for guest in self.tracker.listing.guests)}

    # Observing

    def sees_all_of(self, unit: str) -> bool:
        """Return whether `observe` can tell that a unit's payload has ended, even if its stop command has failed."""
        analysis = self._analyses.get(unit)
        if unit not in self._units or analysis is None or analysis.doubts or analysis.does_more:
            return False
        return bool(analysis.claims) and analysis.claims <= self._confirmed

    async def observe(self, kept: Collection[str] = ()) -> Observation:
        """Look for the guests of all units except those in `kept`. Raises OSError."""
        if not self._units:
            return CLEAR
        if self._is_outdated:
            with suppress(OSError):
                await self.guard()
        seen = await self.tracker.observe(kept)
        self._confirmed |= self._matched()
        return combine(seen, unable(self._failure, "guard"))

    def suspicion(self) -> Observation:
        """Return the doubt that unnamed containers, as last observed, cast on a stopped service.

        `observe` leaves it out, because a failed stop could reset the host for somebody else's container.
        """
        return combine(*map(maybe_present, self._possible_copies(self._units)))

    async def stop(self, unit: str, patience_s: float) -> None:
        """Stop what a unit has left running, and kill it if that takes too long. Raises OSError."""
        await self.tracker.stop(unit, patience_s)

    def kill_soon(self) -> bool:
        """See `Tracker.kill_soon`."""
        return self.tracker.kill_soon()

    async def kill_on_request(self) -> None:
        """Carry out `kill_soon`, until cancelled."""
        await self.tracker.kill_on_request()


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
    if has_started(guards.service_of(unit)):
        return former
    try:
        is_running = any(guest.is_active for guest in list_covered(former))
        if is_running or list_covered(unnamed_of(former)):
            return former
    except OperatorError:
        return former
    return ()
