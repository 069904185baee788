"""Confirms and guards the containers and guests that one service's units hand to another supervisor (OWN-42)."""

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.observation import CLEAR, Observation, combine, unable
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.runner.scope import Role, Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.supervisors import engines, guards
from totemd.ha.runner.supervisors.boot import awaits_engine
from totemd.ha.runner.supervisors.claims import claims_of
from totemd.ha.runner.supervisors.confirmation import OTHER_DELAY_S, PROPOSED_DELAY_S, Start
from totemd.ha.runner.supervisors.doubts import about_unconfirmed, doubts_about, unguarded, warning_cause
from totemd.ha.runner.supervisors.listing import covered, has_started
from totemd.ha.runner.supervisors.member import Member, Phase, units_for_named
from totemd.ha.runner.supervisors.proposals import Proposal, may_hand_over, propose
from totemd.ha.runner.supervisors.survey import (
    Case,
    UnitStop,
    ask_compose,
    has_any_engine_run,
    survey,
)
from totemd.ha.runner.supervisors.tracker import READ_S, Tracker
from totemd.ha.runner.supervisors.unannounced import can_use_engine, has_engine, unguarded_at_boot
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
NAMED: Final = "--payload names it"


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
        self._has_run = False
        """Whether the service has run on any node."""
        self._members: dict[str, Member] = {}
        """In the order of stopping."""
        self._claimants: dict[str, Member] = {}
        """Those that may have claims."""
        self.tracker = Tracker(changed)
        self._failure = ""
        """Why the guards are not installed."""
        self._is_outdated = False
        self._is_booting = True
        """True until systemd has once shown that no engine is waiting to start."""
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

    def recall(self, payloads: Collection[UnitPayload], pinned_by: Collection[str], *, has_run: bool = False) -> bool:
        """Take what the owner record says. `pinned_by` is for this node. Return whether that is news."""
        is_news = (payloads, pinned_by) != (self._stored, self._pinned_by)
        self._pinned_by = pinned_by
        self._has_run = has_run
        if payloads != self._stored:
            self._stored = payloads
            self._arrange()
        return is_news

    def _arrange(self) -> None:
        scope = self._scope
        for_named = {unit.name for unit in units_for_named(scope)} if self._named else set()
        members = {}
        for unit in scope.stop_order():
            member = self._members.get(unit.name) or Member(unit)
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
                member.phase = Phase.DUE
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
        return bool(self._claimants or (self._members and service.is_active) or self._opening())

    def pause_s(self) -> float:
        if self._opening():
            return STARTING_POLL_S
        return POLL_S if self._concerned() else inf

    def _opening(self) -> list[str]:
        return [name for name, member in self._members.items() if member.phase is Phase.OPENING]

    def _concerned(self) -> dict[str, Member]:
        members = self._members.items()
        return {name: one for name, one in members if one.may_have_claims or one.phase is not Phase.SEEN}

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
                if not member.may_have_claims and member.phase is Phase.DUE:
                    member.phase = Phase.SEEN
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

    async def _read(self, members: Mapping[str, Member], *, rereads: bool) -> None:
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

    async def _ask(self, members: Mapping[str, Member]) -> None:
        proposals = [member.proposal for member in members.values() if member.proposal.questions]
        if proposals:
            with trio.move_on_after(READ_S):
                await in_thread(ask_compose, proposals, limiter=self._asker, abandon_on_cancel=True)

    async def _look(self, members: Mapping[str, Member]) -> None:
        began_s = time.monotonic()
        attempts = {name: member.attempt for name, member in members.items()}
        await self._follow_boot(members.values())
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
                member.may_lift_pin = False
        if self._claimants.keys() != {name for name, member in self._members.items() if member.may_have_claims}:
            self._arrange()

    async def _follow_boot(self, members: Iterable[Member]) -> None:
        """Ask before the look, so that it finds whatever the boot has started."""
        if self._is_booting and any(member.proposal.names for member in members):
            with suppress(OSError), trio.move_on_after(POLL_S):
                self._is_booting = await awaits_engine(self._systemd)

    async def _case(self, member: Member) -> Case:
        name = member.unit.name
        case = replace(member.case(is_up=self._is_up(name)), is_booting=self._is_booting)
        if self._named or case.named or member.unit.is_template:
            member.phase = Phase.SEEN
            return replace(case, has_setting=bool(self._named))
        is_open = bool(case.proposal.names - case.confirmed) or (member.unit.has_claims and not case.confirmed)
        if member.phase is Phase.SEEN and not (is_open and case.is_up):
            return case
        # A silent systemd must not keep the claims from being installed.
        with suppress(OSError), trio.move_on_after(POLL_S):
            start = await last_start(self._systemd, name)
            attempt = member.attempt
            if attempt and not (start and start.began_s >= attempt.began_s):
                start = attempt if attempt.ended_s < inf else None
            if member.phase is Phase.SEEN:
                return replace(case, start=start)
            restarts = [await last_start(self._systemd, unit) for unit in _RESTARTERS] if start else []
            return replace(case, start=start, is_new_start=True, engine_starts=tuple(filter(None, restarts)))
        return case

    def _advance(self, member: Member, case: Case, looked_s: float) -> None:
        """End the looks at a start once nothing more can count as having started with it."""
        assert member.finding
        if member.attempt and member.attempt.ended_s == inf:
            return
        if member.phase is Phase.OPENING and not member.may_start_unguarded:
            member.phase = Phase.DUE
        awaits_proposed = member.phase is Phase.OPENING and not member.suspected
        delay_s = PROPOSED_DELAY_S if awaits_proposed and not case.proposal.is_empty else OTHER_DELAY_S
        is_over = case.start is None or looked_s > case.start.last_moment_s(delay_s)
        if is_over and member.finding.is_certain:
            member.phase = Phase.SEEN

    # Starting

    async def guard(self) -> None:
        """Read the units anew, and guard what is known to be theirs. This must precede each start. Raises OSError."""
        if self._claimants:
            # compose may read files that have no stamp here, such as those of `include:`.
            for member in self._claimants.values():
                if not self._is_up(member.unit.name):
                    member.proposal.forget_answers()
            # A network file system may show old stamps until the file is opened.
            await self._renew(may_ask=True, rereads=True)
        for name, member in list(self._members.items()):
            member.leftovers = set()
            if member.phase is not Phase.OPENING and not self._is_up(name):
                member.is_untried = not self._named and member.gives_no_hint and await self._is_untried(member)

    async def _is_untried(self, member: Member) -> bool:
        """Decide about the next start of a unit that gives no hint. Raises OSError."""
        if member.unit.name in self._pinned_by and not member.may_lift_pin:
            await self._find_leftovers(member)
            return True
        if self._has_run or not has_engine():
            return False
        if member.unit.gains_root:
            return True
        with trio.move_on_after(POLL_S):
            return await in_thread(can_use_engine, member.unit.account, limiter=self._asker, abandon_on_cancel=True)
        # The look-up of its user hangs.
        return True

    async def _find_leftovers(self, member: Member) -> None:
        """No runner has seen the end of the unit's last start, and a boot has restarted whatever that has left."""
        with trio.move_on_after(READ_S) as wait:
            member.leftovers = await in_thread(unguarded_at_boot, limiter=self._asker, abandon_on_cancel=True)
        if wait.cancelled_caught:
            raise OSError("cannot tell what an interrupted start has left: there is no answer")

    def lacks_files(self, unit: str) -> bool:
        """Return whether `guard` has missed a file that tells what a unit starts."""
        return unit in self._members and bool(self._members[unit].proposal.missing)

    def begin_start(self, units: Iterable[str]) -> None:
        """Note that these units are about to start. Raises OSError if that would add a second copy."""
        members = [self._members[name] for name in units if name in self._members]
        for member in members:
            if member.proposal.has_unnamed and member.finding and member.finding.unconfirmed:
                raise OSError(about_unconfirmed(member.finding.unconfirmed[0]))
        for member in members:
            if member.leftovers:
                member.suspect(member.leftovers)
                self._arrange()
            member.attempt = Start(time.monotonic(), inf)
            member.phase = Phase.DUE
            if member.may_start_unguarded and not self._named:
                member.phase = Phase.OPENING
                member.may_lift_pin |= member.unit.name not in self._pinned_by or member.gives_no_hint

    def unrecorded_pins(self) -> list[str]:
        """Return the units that must not start until the owner record pins the service."""
        return [name for name in self._opening() if name not in self._pinned_by]

    async def end_start(self, *, may_ask: bool = True) -> None:
        """Confirm what the units have started since `begin_start`, also if they have failed."""
        for member in self._members.values():
            if member.attempt and member.attempt.ended_s == inf:
                member.attempt = Start(member.attempt.began_s, time.monotonic())
        self.wake()
        # The examinations go on if this fails.
        if self._opening() or any(member.may_confirm for member in self._claimants.values()):
            with suppress(OSError):
                await self._renew(may_ask=may_ask)

    # Results

    def describe(self, unit: ManagedUnit) -> ManagedUnit:
        """Add what is known about a unit's payloads."""
        member = self._members.get(unit.name)
        if member is None:
            return unit
        may_return = member.phase is Phase.OPENING or self._has_lasting_cause(member)
        has_remains = bool(member.finding and member.finding.unconfirmed)
        return replace(
            unit,
            escapes=unit.escapes or bool(member.named),
            may_return=may_return,
            lifts_pin=member.may_lift_pin and not (may_return or has_remains),
            dormant=tuple(sorted(map(str, member.finding.dormant))) if member.finding else (),
            payloads=tuple(sorted(member.payloads, key=lambda one: (one.name, one.is_confirmed))),
        )

    @property
    def named_units(self) -> list[str]:
        return [name for name, member in self._members.items() if member.named]

    def _has_lasting_cause(self, member: Member) -> bool:
        is_here = self._is_up(member.unit.name) or member.attempt is not None
        is_suspected = is_here and bool(member.suspected) and not self._named
        return (
            bool(member.proposal.why_returning) or is_suspected or member.is_lost(is_up=self._is_up(member.unit.name))
        )

    def _review(self) -> Iterator[Condition]:
        for name, member in self._claimants.items():
            is_up = self._is_up(name)
            is_shared = name in self.tracker.listing.shared
            cause = warning_cause(member, is_up=is_up, has_setting=bool(self._named), is_shared=is_shared)
            if cause := self._failure or cause:
                yield unguarded(name, cause)

    def sees_all_of(self, unit: str) -> bool:
        """Return whether `observe` can tell that a unit's payload has ended, even if its stop command has failed."""
        member = self._claimants.get(unit)
        if member is None:
            return False
        if member.named:
            return member.has_matched or not (member.has_missed or member.attempt)
        proposal = member.proposal
        if proposal.doubts or proposal.does_more or member.suspected or member.phase is Phase.OPENING:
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
        doubts: list[Observation] = []
        for member in self._claimants.values():
            doubts += doubts_about(member, self._pinned_by, has_storage=bool(self._scope.storage))
        return combine(*doubts)

    # Ending

    def begin_stop(self, unit: str) -> UnitStop | None:
        """Return what the stop of a unit could confirm, for `end_stop`. Neither asks an engine or compose."""
        member = self._members.get(unit)
        if member is None or member.finding is None:
            return None
        running = tuple(filter(engines.still_runs, member.finding.unconfirmed))
        proposal = member.proposal
        return UnitStop(running, frozenset(proposal.names), may_lift_pin=not proposal.why_returning)

    def end_stop(self, unit: str, stop: UnitStop) -> None:
        """Note that a unit's stop command has finished. The look that verifies the stop confirms what it has ended."""
        ended = tuple(guest for guest in stop.guests if not engines.still_runs(guest))
        if ended and unit in self._members:
            self._members[unit].stop = replace(stop, guests=ended)
            self._arrange()

    async def stop(self, unit: str, patience_s: float) -> None:
        """Stop what a unit has left running, and kill it if that takes too long. Raises OSError."""
        member = self._members.get(unit)
        # The stop may have interrupted the start.
        if member and member.phase is not Phase.SEEN:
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
