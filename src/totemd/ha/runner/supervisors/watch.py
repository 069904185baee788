"""Confirms and guards the containers and guests that one service's units hand to another supervisor (OWN-42)."""

import shlex
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum, auto
from math import inf
from typing import Final

import trio

from totemd.errors import printable
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.observation import CLEAR, Observation, combine, maybe_present, pinned_here, unable
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.warning_kinds import UNGUARDED
from totemd.ha.runner import escapes
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.supervisors import guards
from totemd.ha.runner.supervisors.claims import claims_of
from totemd.ha.runner.supervisors.confirmation import OTHER_DELAY_S, PROPOSED_DELAY_S, Start
from totemd.ha.runner.supervisors.engines import Guest
from totemd.ha.runner.supervisors.listing import covered, has_started, list_covered
from totemd.ha.runner.supervisors.proposals import NAME_IT, Proposal, may_hand_over, propose
from totemd.ha.runner.supervisors.survey import (
    Case,
    Finding,
    ask_compose,
    has_any_engine_run,
    names_of,
    parse_all,
    survey,
)
from totemd.ha.runner.supervisors.tracker import READ_S, Tracker
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.units import Unit, template_of
from totemd.host.shortage.threads import in_thread
from totemd.ownership.rules import UnitPayload
from totemd.ownership.states import State
from totemd.record import replace

POLL_S: Final = 5.0
STARTING_POLL_S: Final = 1.0
"""The pause between looks while the service is pinned for a start."""

_RESTARTERS: Final = ("docker.service", "podman-restart.service")
_NOT_FOUND: Final = (
    f"the container or guest that it names is not on this host: {NAME_IT}; "
    "docker's data-root belongs in /etc/docker/daemon.json"
)
_NAMED_NOT_FOUND: Final = "nothing that --payload names is on this host: correct the setting"
_OPAQUE: Final = f"it uses docker, podman or libvirt, but does not tell for what: {NAME_IT}"
_SHARED: Final = "another service starts the same container or guest: give each service its own"
NAMED: Final = "--payload names it"


def unguarded(unit: str, cause: str) -> Condition:
    """Return the warning about a payload that cannot be observed. Fencing does not lift it."""
    text = f"a second copy of what {unit} starts, as after a reboot, would go unnoticed even with fencing, because "
    return Condition(UNGUARDED, unit, text + printable(cause))


def _about_unconfirmed(guest: Guest) -> str:
    option = f"--payload {shlex.quote(str(names_of(guest)[0]))}"
    return printable(f"{guest} is running, and may be the service's: stop it, or name all payloads, as in {option}")


def _about_suspects(suspects: Collection[PayloadName], confirmed: Collection[PayloadName]) -> str:
    # The setting replaces all that is confirmed.
    options = " ".join(f"--payload {shlex.quote(text)}" for text in sorted(map(str, {*suspects, *confirmed})))
    listed = ", ".join(sorted(map(str, suspects)))
    return f"totemd cannot confirm that it starts {listed}; if it does, set {options}"


def units_for_named(scope: Scope) -> list[Unit]:
    """Return the members that stand for named payloads, which stop after the last of them."""
    members = [unit for unit in scope.stop_order() if not unit.is_template]
    services = [unit for unit in members if unit.kind == "service" and unit.name not in scope.storage]
    likely = [unit for unit in services if unit.handover]
    return likely or services or members[:1]


async def last_start(systemd: Systemd, name: str) -> Start | None:
    """Return when a unit last started, if systemd still knows that. Raises OSError."""
    found = await systemd.properties(name)

    def moment_s(key: str) -> float:
        return float(found.get(f"{key}TimestampMonotonic", 0)) / 1e6

    began_s = moment_s("InactiveExit")
    if not began_s:
        return None
    ends = [moment_s("ActiveEnter"), moment_s("InactiveEnter")]
    ended_s = min((end_s for end_s in ends if end_s >= began_s), default=inf)
    if found.get("Type") not in ("simple", "exec", "idle"):
        return Start(began_s, ended_s)
    exits = [moment_s("ExecMainExit"), moment_s("InactiveEnter")]
    return Start(began_s, ended_s, min((end_s for end_s in exits if end_s >= began_s), default=inf))


class Preview:
    """What a proposed service's units have handed over on this host. Blocks, and raises OSError and OperatorError."""

    def __init__(self, scope: Scope, named: Collection[PayloadName], starts: Mapping[str, Start | None]) -> None:
        """`starts` has the units that are active."""
        self.warnings: list[Condition] = []
        self.returning: set[str] = set()
        """See `ManagedUnit.may_return`."""
        self.through_helpers: set[str] = set()
        """The units that hand over only in ExecStartPre= or ExecStartPost=."""
        self.escaping: set[str] = set()
        """The units that stand for the named payloads."""
        self.active: list[str] = []
        self.stopped: list[str] = []
        """The running containers and guests that would be stopped if another node had the service."""
        self.barring: list[str] = []
        """Those that are only proposed."""
        members = [member.unit for member in scope.members.values() if not member.unit.is_template]
        for unit in units_for_named(scope) if named else filter(may_hand_over, members):
            proposal = Proposal(unit) if named else propose(unit)
            ask_compose([proposal])
            case = Case(unit.name, proposal, frozenset({*named, *proposal.named}))
            case = replace(case, is_up=unit.name in starts, start=starts.get(unit.name), is_new_start=True)
            self._add(unit, case, Finding(case, guards.read_claims()))
            if named:
                self.escaping.add(unit.name)
            if escapes.is_only_through_helpers(unit):
                self.through_helpers.add(unit.name)

    def describe(self, unit: ManagedUnit) -> ManagedUnit:
        return replace(unit, escapes=unit.escapes or unit.name in self.escaping, may_return=unit.name in self.returning)

    def _add(self, unit: Unit, case: Case, finding: Finding) -> None:
        if cause := _doubt(case, finding.suspected, finding.confirmed):
            self.warnings.append(unguarded(unit.name, cause))
        if case.proposal.why_returning or finding.suspected:
            self.returning.add(unit.name)
        running = [guest for guest in list_covered(finding.claims) if guest.is_active]
        if running:
            self.active.append(unit.name)
        self.stopped = sorted({*self.stopped, *(str(name) for guest in running for name in names_of(guest)[-1:])})
        barring = (guest for guest in finding.unconfirmed if guest not in running)
        self.barring = sorted({*self.barring, *(str(names_of(guest)[-1]) for guest in barring)})


def _doubt(case: Case, suspected: Collection[PayloadName], confirmed: Collection[PayloadName]) -> str:
    proposal = case.proposal
    if case.named:
        return ""
    if proposal.why_returning:
        return proposal.why_returning
    if suspected:
        return _about_suspects(suspected, confirmed)
    if proposal.is_opaque and not (confirmed or proposal.missing):
        return _OPAQUE
    return proposal.gravest_doubt


class _Phase(Enum):
    """How far the looks at a unit's last start have got."""

    DUE = auto()
    """Something may have started with it."""
    OPENING = auto()
    """Like DUE, and it may start something that has no guard yet. The service is pinned meanwhile."""
    SEEN = auto()


class _Member:
    """What the runner has learned about one unit."""

    def __init__(self, unit: Unit) -> None:
        self.unit = unit
        self.holder = unit.name
        self.is_read = False
        """Whether the unit gives a hint of a payload."""
        self.named: frozenset[PayloadName] = frozenset()
        self.proposal = Proposal(unit)
        self.finding: Finding | None = None
        self.phase = _Phase.DUE
        self.attempt: Start | None = None
        """This runner's last start of it, for when systemd has unloaded the unit."""
        self.is_pinned_for_start = False
        """Whether the start is the only cause for the pin in the owner record."""
        self.stored: set[UnitPayload] = set()
        self.added: set[UnitPayload] = set()
        self.dropped: set[UnitPayload] = set()
        """With `added`, the changes that the owner record does not have yet."""
        self.disowned: set[PayloadName] = set()
        self.has_matched = False
        """Whether something that is named has been seen on this host."""
        self.up_since = inf
        self.has_missed = False
        """Whether the unit has been up for a while without that."""

    @property
    def payloads(self) -> set[UnitPayload]:
        return (self.stored | self.added) - self.dropped

    def _names(self, *, is_confirmed: bool) -> frozenset[PayloadName]:
        return frozenset(parse_all(one.name for one in self.payloads if one.is_confirmed == is_confirmed))

    @property
    def confirmed(self) -> frozenset[PayloadName]:
        return self._names(is_confirmed=True)

    @property
    def suspected(self) -> frozenset[PayloadName]:
        return self._names(is_confirmed=False)

    @property
    def may_have_claims(self) -> bool:
        return bool(self.is_read or self.named or self.disowned or self.payloads)

    def take_stored(self, stored: set[UnitPayload]) -> None:
        self.stored = stored
        self.added -= stored
        self.dropped &= stored

    def take_finding(self, case: Case, finding: Finding) -> None:
        self.finding = finding
        self.disowned |= case.confirmed - finding.confirmed
        before = self._entries(case.confirmed, case.suspected)
        after = self._entries(finding.confirmed, finding.suspected)
        self.added = ((self.added | (after - before)) - (before - after)) - self.stored
        self.dropped = ((self.dropped | (before - after)) - (after - before)) & self.stored

    def _entries(self, confirmed: Iterable[PayloadName], suspected: Iterable[PayloadName]) -> set[UnitPayload]:
        entries = {UnitPayload(self.unit.name, str(name), is_confirmed=True) for name in confirmed}
        return entries | {UnitPayload(self.unit.name, str(name), is_confirmed=False) for name in suspected}

    def case(self, *, is_up: bool) -> Case:
        named = self.named | self.proposal.named
        return Case(self.holder, self.proposal, named, self.confirmed, self.suspected, frozenset(self.disowned), is_up)

    @property
    def may_confirm(self) -> bool:
        """Whether its last start may have left something that has yet to be confirmed."""
        if self.phase is not _Phase.DUE:
            return self.phase is _Phase.OPENING
        has_open_question = any(not one.project for one in self.proposal.compositions)
        return not self.proposal.named and (has_open_question or bool(self.proposal.names - self.confirmed))

    @property
    def may_start_unguarded(self) -> bool:
        if self.proposal.named:
            return False
        is_unknown = self.is_read and self.proposal.is_opaque and not self.confirmed
        return is_unknown or self.proposal.may_return_beside(self.confirmed)


class Supervised(ServiceSource):
    """The part of a service that docker, podman or libvirt runs. As a source, it keeps the guards up to date."""

    topic = "containers"
    interval_s = POLL_S
    valid_s = 6 * READ_S
    # A look would be in the way of a start or stop, which makes its own.
    follows_changes = False

    def __init__(self, systemd: Systemd, is_up: Callable[[str], bool], changed: Callable[[], object]) -> None:
        self._systemd = systemd
        self._is_up = is_up
        self._changed = changed
        self._scope = Scope()
        self._named: frozenset[PayloadName] = frozenset()
        self._stored: Collection[UnitPayload] = ()
        self._pinned_by: Collection[str] = ()
        self._members: dict[str, _Member] = {}
        """In the order of stopping."""
        self._claimants: dict[str, _Member] = {}
        """Those that may have claims."""
        self.tracker = Tracker(changed)
        self._failure = ""
        """Why the guards are not installed."""
        self._is_outdated = False
        self._looking = trio.Lock()
        self._installer = trio.CapacityLimiter(1)
        self._asker = trio.CapacityLimiter(1)
        self._reported: object = None
        """What `observe`, `suspicion` and `describe` said at the last examination."""

    # Input

    def follow(self, scope: Scope) -> None:
        """Take the service's current scope."""
        self._scope = scope
        self._arrange()

    def name(self, payloads: Iterable[PayloadName]) -> None:
        """Take the service's setting."""
        named = frozenset(payloads)
        if named != self._named:
            self._named = named
            self._arrange()

    def recall(self, payloads: Collection[UnitPayload], pinned_by: Collection[str]) -> bool:
        """Take what the owner record says. `pinned_by` is for this node. Return whether that is news."""
        is_news = (payloads, pinned_by) != (self._stored, self._pinned_by)
        self._pinned_by = pinned_by
        if payloads != self._stored:
            self._stored = payloads
            self._arrange()
        return is_news

    def _arrange(self) -> None:
        scope = self._scope
        for_named = {unit.name for unit in units_for_named(scope)} if self._named else set()
        members = {}
        for unit in scope.stop_order():
            member = self._members.get(unit.name) or _Member(unit)
            member.unit = unit
            role = scope.members[unit.name].role
            shares_guard = role < Role.NEEDED and template_of(unit.name) in scope.also_guarded
            member.holder = template_of(unit.name) if shares_guard else unit.name
            # An edited, missing or unreadable unit no longer tells what it has started.
            member.is_read |= may_hand_over(unit) or unit.has_claims
            named = self._named if unit.name in for_named else frozenset()
            if named != member.named:
                member.disowned |= member.named
                member.named = named
                member.has_matched = False
                member.up_since = inf
                member.has_missed = False
                member.phase = _Phase.DUE
            member.take_stored({one for one in self._stored if one.unit == unit.name})
            is_program = unit.kind == "service" and role > Role.ON_DEMAND and not unit.payload
            if is_program or member.may_have_claims:
                members[unit.name] = member
        self._members = members
        self._claimants = {name: member for name, member in members.items() if member.may_have_claims}
        units = {name: member.unit for name, member in self._claimants.items()}
        self.tracker.follow(units, {name: member.holder for name, member in self._claimants.items()})
        self._is_outdated = True
        self.wake()

    # Examining

    def concerns(self, service: Watched) -> bool:
        return bool(self._claimants or (self._members and service.is_active))

    def pause_s(self) -> float:
        if any(member.phase is _Phase.OPENING for member in self._members.values()):
            return STARTING_POLL_S
        return POLL_S if self._concerned() else inf

    def _concerned(self) -> dict[str, _Member]:
        members = self._members.items()
        return {name: one for name, one in members if one.may_have_claims or one.phase is not _Phase.SEEN}

    async def examine(self, service: Watched) -> list[Condition]:
        with suppress(OSError, MemoryError):
            if service.state is State.UNKNOWN:
                await self._systemd.refresh(service.unit_states)
        with suppress(OSError, MemoryError):
            await self._renew(may_ask=True)
        seen = None
        with suppress(OSError, MemoryError):
            seen = await self.observe()
        self._report(seen)
        return [*self._review(), *self.tracker.holdups()]

    def _report(self, seen: Observation | None) -> None:
        report = seen, self.suspicion(), [self.describe(ManagedUnit(name)) for name in self._members]
        if report != self._reported:
            self._reported = report
            self._changed()

    async def _renew(self, *, may_ask: bool, rereads: bool = False) -> None:
        """Read the units, look at the host, and install the claims. Raises OSError."""
        if not has_any_engine_run():
            for member in self._members.values():
                if not member.may_have_claims:
                    member.phase = _Phase.SEEN
        members = self._concerned()
        arranged = self._members
        try:
            if members:
                await self._read(members, rereads=rereads)
                if may_ask:
                    await self._ask(members)
                with trio.fail_after(READ_S):
                    async with self._looking:
                        await self._look(members)
            self._failure = ""
        except (OSError, trio.TooSlowError) as error:
            self.tracker.may_have_guests = True
            cause = str(error) or "the files that its units name do not respond"
            self._failure = f"cannot guard the service's containers or guests: {cause}"
        self._is_outdated = arranged is not self._members
        if self._failure:
            raise OSError(self._failure)

    async def _read(self, members: Mapping[str, _Member], *, rereads: bool) -> None:
        def read(unit: Unit, earlier: Proposal) -> Proposal:
            if not rereads and earlier.is_read and earlier.holds_for(unit):
                return earlier
            proposal = propose(unit)
            proposal.keep_answers(earlier)
            return proposal

        with trio.fail_after(READ_S):
            for member in members.values():
                if self._named or not member.is_read:
                    member.proposal = Proposal(member.unit)
                    continue
                member.proposal = await in_thread(
                    read, member.unit, member.proposal, limiter=self._installer, abandon_on_cancel=True
                )

    async def _ask(self, members: Mapping[str, _Member]) -> None:
        proposals = [member.proposal for member in members.values() if member.proposal.questions]
        if proposals:
            with trio.move_on_after(READ_S):
                await in_thread(ask_compose, proposals, limiter=self._asker, abandon_on_cancel=True)

    async def _look(self, members: Mapping[str, _Member]) -> None:
        began_s = time.monotonic()
        attempts = {name: member.attempt for name, member in members.items()}
        cases = {name: await self._case(member) for name, member in members.items()}
        findings = await in_thread(survey, cases, limiter=self._installer, abandon_on_cancel=True)
        self.tracker.may_have_guests = any(finding.claims for finding in findings.values())
        for name, member in members.items():
            case = cases[name]
            finding = findings[name]
            member.take_finding(case, finding)
            # compose may have read a file that has no stamp here.
            if finding.suspected - case.suspected:
                member.proposal.forget_answers()
            if member.attempt is attempts[name] and case.is_new_start:
                self._advance(member, case, began_s)
            if self._has_lasting_cause(member):
                member.is_pinned_for_start = False
        if self._claimants.keys() != {name for name, member in self._members.items() if member.may_have_claims}:
            self._arrange()

    async def _case(self, member: _Member) -> Case:
        name = member.unit.name
        case = member.case(is_up=self._is_up(name))
        if self._named or case.named or member.unit.is_template:
            member.phase = _Phase.SEEN
            return replace(case, has_setting=bool(self._named))
        is_open = bool(case.proposal.names - case.confirmed) or (member.unit.has_claims and not case.confirmed)
        if member.phase is _Phase.SEEN and not (is_open and case.is_up):
            return case
        # A silent systemd must not keep the claims from being installed.
        with suppress(OSError), trio.move_on_after(POLL_S):
            start = await last_start(self._systemd, name)
            attempt = member.attempt
            if attempt and not (start and start.began_s >= attempt.began_s):
                start = attempt if attempt.ended_s < inf else None
            if member.phase is _Phase.SEEN:
                return replace(case, start=start)
            restarts = [await last_start(self._systemd, unit) for unit in _RESTARTERS] if start else []
            return replace(case, start=start, is_new_start=True, engine_starts=tuple(filter(None, restarts)))
        return case

    def _advance(self, member: _Member, case: Case, looked_s: float) -> None:
        """End the looks at a start once nothing more can count as having started with it."""
        assert member.finding
        if member.attempt and member.attempt.ended_s == inf:
            return
        if member.phase is _Phase.OPENING and not member.may_start_unguarded:
            member.phase = _Phase.DUE
        awaits_proposed = member.phase is _Phase.OPENING and not member.suspected
        delay_s = PROPOSED_DELAY_S if awaits_proposed and not case.proposal.is_opaque else OTHER_DELAY_S
        is_over = case.start is None or looked_s > case.start.last_moment_s(delay_s)
        if is_over and member.finding.is_certain:
            member.phase = _Phase.SEEN

    # Starting

    async def guard(self) -> None:
        """Read the units anew, and guard what is known to be theirs. This must precede each start. Raises OSError."""
        if self._claimants:
            # A network file system may show old stamps until the file is opened.
            await self._renew(may_ask=True, rereads=True)

    def lacks_files(self, unit: str) -> bool:
        """Return whether `guard` has missed a file that tells what a unit starts."""
        return unit in self._members and bool(self._members[unit].proposal.missing)

    def begin_start(self, units: Iterable[str]) -> None:
        """Note that these units are about to start. Raises OSError if that would add a second copy."""
        members = [self._members[name] for name in units if name in self._members]
        for member in members:
            if member.proposal.has_unnamed and member.finding and member.finding.unconfirmed:
                raise OSError(_about_unconfirmed(member.finding.unconfirmed[0]))
        for member in members:
            member.attempt = Start(time.monotonic(), inf)
            member.phase = _Phase.DUE
            if member.may_start_unguarded and not self._named:
                member.phase = _Phase.OPENING
                member.is_pinned_for_start |= member.unit.name not in self._pinned_by

    def unrecorded_pins(self) -> list[str]:
        """Return the units that must not start until the owner record pins the service."""
        opening = (name for name, member in self._members.items() if member.phase is _Phase.OPENING)
        return [name for name in opening if name not in self._pinned_by]

    async def end_start(self, *, may_ask: bool = True) -> None:
        """Confirm what the units have started since `begin_start`, also if they have failed."""
        for member in self._members.values():
            if member.attempt and member.attempt.ended_s == inf:
                member.attempt = Start(member.attempt.began_s, time.monotonic())
        self.wake()
        # The examinations go on if this fails.
        if any(member.may_confirm for member in self._claimants.values()):
            with suppress(OSError):
                await self._renew(may_ask=may_ask)

    # Results

    def describe(self, unit: ManagedUnit) -> ManagedUnit:
        """Add what is known about a unit's payloads."""
        member = self._members.get(unit.name)
        if member is None:
            return unit
        may_return = member.phase is _Phase.OPENING or self._has_lasting_cause(member)
        has_remains = bool(member.finding and member.finding.unconfirmed)
        return replace(
            unit,
            escapes=unit.escapes or bool(member.named),
            may_return=may_return,
            lifts_pin=member.is_pinned_for_start and not (may_return or has_remains),
            payloads=tuple(sorted(member.payloads, key=lambda one: (one.name, one.is_confirmed))),
        )

    @property
    def named_units(self) -> list[str]:
        return [name for name, member in self._members.items() if member.named]

    def _has_lasting_cause(self, member: _Member) -> bool:
        is_here = self._is_up(member.unit.name) or member.attempt is not None
        is_suspected = is_here and bool(member.suspected) and not self._named
        return bool(member.proposal.why_returning) or is_suspected or self._is_lost(member)

    def _is_lost(self, member: _Member) -> bool:
        """Return whether a unit is up, but its payload is somewhere that neither the runner nor a guard can see."""
        if member.phase is not _Phase.SEEN or not self._is_up(member.unit.name) or member.finding is None:
            return False
        if member.named or member.proposal.named:
            return member.has_missed
        is_found = member.confirmed or member.finding.has_idle_payload or member.finding.claims
        return not is_found and member.proposal.may_return_beside(())

    def _review(self) -> Iterator[Condition]:
        for name, member in self._claimants.items():
            is_up = self._is_up(name)
            proposal = member.proposal
            causes = [self._failure]
            if not self._named:
                causes.append(_doubt(member.case(is_up=is_up), member.suspected, member.confirmed))
            if name in self.tracker.listing.shared:
                causes.append(_SHARED)
            if is_up and member.phase is _Phase.SEEN and not member.confirmed:
                if proposal.missing and member.unit.handover:
                    causes.append(f"{proposal.missing[0]} cannot be read")
                causes += (f"{one.failure}: {NAME_IT}" for one in proposal.compositions if one.failure)
            if is_up and member.finding and member.finding.unconfirmed:
                unconfirmed = {names_of(guest)[0] for guest in member.finding.unconfirmed}
                causes.append(_about_suspects(unconfirmed, member.confirmed))
            if self._is_lost(member):
                causes.append(_NAMED_NOT_FOUND if member.named else _NOT_FOUND)
            if cause := next(filter(None, causes), ""):
                yield unguarded(name, cause)

    def sees_all_of(self, unit: str) -> bool:
        """Return whether `observe` can tell that a unit's payload has ended, even if its stop command has failed."""
        member = self._claimants.get(unit)
        if member is None:
            return False
        if member.named:
            return member.has_matched or not (member.has_missed or member.attempt)
        proposal = member.proposal
        if proposal.doubts or proposal.does_more or member.suspected or member.phase is _Phase.OPENING:
            return False
        return bool(member.confirmed) and not (member.finding and member.finding.unconfirmed)

    async def observe(self, kept: Collection[str] = ()) -> Observation:
        """Look for the guests of all units except those in `kept`. Raises OSError."""
        if not self._claimants:
            return CLEAR
        if self._is_outdated:
            holder = next(iter(self._claimants.values())).holder
            with suppress(OSError):
                # A stop must not wait for compose.
                await self._renew(may_ask=not has_started(guards.service_of(holder)))
        seen = await self.tracker.observe(kept)
        self._note_matches()
        return combine(seen, unable(self._failure, "guard"))

    def _note_matches(self) -> None:
        for name, member in self._claimants.items():
            claims = claims_of(member.named | member.proposal.named)
            if any(covered(claims, guest) for guest in self.tracker.listing.guests):
                member.has_matched = True
            if not self._is_up(name) or not claims:
                member.up_since = inf
            elif member.up_since == inf:
                member.up_since = time.monotonic()
            member.has_missed = not member.has_matched and time.monotonic() > member.up_since + OTHER_DELAY_S

    def suspicion(self) -> Observation:
        """Return the doubt that proposed or suspected guests, as last seen, cast on a stopped service.

        `observe` leaves it out, because a failed stop could reset the host for somebody else's container.
        """
        return combine(*(doubt for member in self._claimants.values() for doubt in self._doubts_about(member)))

    def _doubts_about(self, member: _Member) -> Iterator[Observation]:
        if member.finding is None:
            return
        # The pin for a start can end before the other nodes have heard of a doubt.
        is_pinned = member.unit.name in self._pinned_by and not member.is_pinned_for_start
        # A start would add a second unnamed container, or accept one that has started without its disk.
        may_start = is_pinned and not (member.proposal.has_unnamed or self._scope.storage)
        for guest in member.finding.unconfirmed:
            evidence = _about_unconfirmed(guest)
            yield pinned_here(evidence) if may_start else maybe_present(evidence)
        if is_pinned:
            for guest in member.finding.running_suspects:
                yield pinned_here(_about_unconfirmed(guest))

    # Ending

    async def stop(self, unit: str, patience_s: float) -> None:
        """Stop what a unit has left running, and kill it if that takes too long. Raises OSError."""
        member = self._members.get(unit)
        # The stop may have interrupted the start.
        if member and member.phase is not _Phase.SEEN:
            with trio.move_on_after(POLL_S):
                await self.end_start(may_ask=False)
        await self.tracker.stop(unit, patience_s)
        if not self.suspicion().is_absent:
            self.wake()

    def kill_soon(self) -> bool:
        """See `Tracker.kill_soon`."""
        return self.tracker.kill_soon()

    async def kill_on_request(self) -> None:
        """Carry out `kill_soon`, until cancelled."""
        await self.tracker.kill_on_request()
