"""Guards the containers and guests that a service names, and notices a unit that uses an engine without one (OWN-42).

A name is the only source of a claim, and only what a claim covers is ever stopped or kept from starting. A unit that
uses an engine without a name costs its service the automatic takeover, and nothing else.
"""

import time
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.errors import OperatorError
from totemd.ha import programs
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.migrations import confirmed_names, suspected_names
from totemd.ha.core.model.observation import CLEAR, PENDING, Observation, combine, unable
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.core.model.templates import Payload
from totemd.ha.core.model.warning_kinds import NO_GUARD
from totemd.ha.core.placing.risks import recorded_units
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.ha.runner.supervisors import engines, guards, uses
from totemd.ha.runner.supervisors.listing import try_guards
from totemd.ha.runner.supervisors.state_files import stamp
from totemd.ha.runner.supervisors.tracker import READ_S, Tracker
from totemd.ha.runner.supervisors.uses import Reading, Use
from totemd.ha.runner.units import Unit, template_of
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.ownership.rules import OwnerRecord
from totemd.record import replace

POLL_S: Final = 5.0
STARTING_POLL_S: Final = 0.05
"""The pause between looks at the processes of a starting unit. A client that starts something runs for longer."""
BACKOFF: Final = 0.25
"""After a start, the pause is this share of the time since."""
MISSING_S: Final = 60.0
"""How long a command in the foreground may take to create the payload. Any other has done so when its unit is up."""

_MISSED: Final = Use("is up, but nothing that is named has appeared on this host")
_SHARED: Final = "has a container or guest that another service names too: give each service its own"


def units_for_named(scope: Scope) -> list[Unit]:
    """Return the members that stand for named payloads, which stop after the last of them."""
    members = [unit for unit in scope.stop_order() if not unit.is_template]
    services = [unit for unit in members if unit.kind == "service" and unit.name not in scope.storage]
    likely = [unit for unit in services if unit.handover or uses.evident_use(unit)]
    return likely or services or members[:1]


class Preview:
    """What a proposed definition means for this host's containers and guests. Blocks; raises OSError, OperatorError."""

    def __init__(self, scope: Scope, named: Collection[PayloadName]) -> None:
        self.claims = {unit.name: frozenset(named) for unit in units_for_named(scope)} if named else {}
        self.unnamed: dict[str, str] = {}
        """See `ManagedUnit.engine_use`."""
        for name, member in () if named else scope.members.items():
            # The agent's own probe reports such a fault.
            with suppress(OSError, OperatorError):
                reading = uses.read(member.unit)
                if reading.named:
                    self.claims[name] = reading.named
                elif reading.use:
                    self.unnamed[name] = uses.advice(reading.use)
        for name, member in scope.members.items():
            if evidence := uses.unnameable_use(member.unit):
                self.unnamed[name] = evidence
        found = engines.find({one for names in self.claims.values() for one in names})
        running = [guest for guest in found.guests if guest.is_active]
        self.active = [name for name, names in self.claims.items() if any(guest.is_among(names) for guest in running)]
        self.stopped = sorted(f"{guest.supervisor}:{guest.name}" for guest in running)
        """The containers and guests that would be stopped if another node had the service."""

    def describe(self, unit: ManagedUnit) -> ManagedUnit:
        return _described(unit, is_named=unit.name in self.claims, engine_use=self.unnamed.get(unit.name, ""))


def _described(unit: ManagedUnit, *, is_named: bool, engine_use: str) -> ManagedUnit:
    return replace(unit, escapes=unit.escapes or is_named, may_return=bool(engine_use), engine_use=engine_use)


class _Member:
    """What the runner knows about one unit."""

    def __init__(self, unit: Unit) -> None:
        self.unit = unit
        self.holder = unit.name
        """The unit or template that has its guard and its claims."""
        self.named: frozenset[PayloadName] = frozenset()
        """The service's names, if this unit stands for them."""
        self.reading: Reading | None = None
        """None until an agent's parameters have been read."""
        self.may_have_claims = False
        """Whether it has had some, which may have to be removed."""
        self.seen: Use | None = None
        """What it has been seen to do on this host. A later edit does not undo what that has left in the engine."""
        self.advice: dict[Use, str] = {}
        """The last result of `uses.advice`."""
        self.has_matched = False
        """Whether something that is named has been seen on this host."""
        self.up_since = inf
        self.has_missed = False
        """Whether the unit has been up for a while without that."""

    @property
    def claims(self) -> frozenset[PayloadName]:
        return self.named | self.reading.named if self.reading else self.named


class Supervised(ServiceSource):
    """The part of a service that docker, podman or libvirt runs. As a source, it keeps the guards up to date."""

    topic = "containers"
    valid_s = 6 * READ_S
    # A look would be in the way of a start or stop, which makes its own.
    follows_changes = False

    def __init__(self, is_up: Callable[[str], bool], changed: Callable[[], object]) -> None:
        self._is_up = is_up
        self._changed = changed
        self._noticed: Callable[[], object] = lambda: None
        self._scope = Scope()
        self._setting: frozenset[PayloadName] = frozenset()
        self._confirmed: frozenset[PayloadName] = frozenset()
        """What the owner record has from release 0.6. It stands in for the setting until that is written."""
        self._recorded: Mapping[str, Use] = {}
        """The units that the owner record ties to this node."""
        self._members: dict[str, _Member] = {}
        """In the order of stopping."""
        self._claimants: dict[str, _Member] = {}
        self.tracker = Tracker(changed)
        self._failure = ""
        """Why the guards are not installed."""
        self._fault = ""
        """Why they have failed their trial."""
        self._tried: object = None
        """What they have last passed it with."""
        self._is_outdated = False
        self._starting_at = -inf
        """When a unit was last known to be starting."""
        self._installer = trio.CapacityLimiter(1)
        self._looker = trio.CapacityLimiter(1)
        self._reported: object = None
        """What `observe` and `describe` said at the last examination."""

    # Input

    def notify(self, noticed: Callable[[], object]) -> None:
        """Call `noticed` as soon as a unit is seen to use an engine, which a start under way must not hold back."""
        self._noticed = noticed

    def follow(self, scope: Scope) -> None:
        """Take the service's current scope."""
        self._scope = scope
        self._arrange()

    def name(self, payloads: Iterable[PayloadName]) -> None:
        """Take the service's setting."""
        setting = frozenset(payloads)
        if setting != self._setting:
            self._setting = setting
            self._confirmed = frozenset()
            self._arrange()
            self.restart()

    def recall(self, record: OwnerRecord, definition: Definition, nodeid: NodeId) -> bool:
        """Take what the owner record says about this node. Return whether that is news."""
        # A record that has dropped them may arrive before the definition that has them.
        confirmed = frozenset(() if self._setting else confirmed_names(definition, record) or self._confirmed)
        use = Use("may have left a container or guest on this host", (*sorted(confirmed, key=str),))
        if suspects := ", ".join(map(str, suspected_names(record))):
            use = use._replace(evidence=f"may have started {suspects}")
        recorded = dict.fromkeys(recorded_units(definition, record, nodeid), use)
        if (confirmed, recorded) == (self._confirmed, self._recorded):
            return False
        self._confirmed = confirmed
        self._recorded = recorded
        self._arrange()
        return True

    def _arrange(self) -> None:
        scope = self._scope
        names = self._setting or self._confirmed
        for_named = {unit.name for unit in units_for_named(scope)} if names else set()
        passing = scope.passing_instances()
        members = {}
        for unit in scope.stop_order():
            member = self._members.get(unit.name) or _Member(unit)
            member.unit = unit
            member.holder = template_of(unit.name) if unit.name in passing else unit.name
            if unit.payload is not Payload.FOREIGN:
                member.reading = uses.read(unit)
            named = names if unit.name in for_named else frozenset()
            if named != member.named:
                if member.has_matched and not names:
                    member.seen = Use("has had a payload on this host", (*sorted(member.named, key=str),))
                member.named = named
                member.has_matched = False
                member.has_missed = False
                member.up_since = inf
            if not (self._setting or unit.payload):
                member.seen = member.seen or self._recorded.get(unit.name)
            member.may_have_claims |= bool(named) or unit.has_claims or unit.payload is Payload.FOREIGN
            members[unit.name] = member
        self._members = members
        self._claimants = {name: member for name, member in members.items() if member.may_have_claims}
        units = {name: member.unit for name, member in self._claimants.items()}
        self.tracker.follow(units, {name: member.holder for name, member in self._claimants.items()})
        self._is_outdated = True
        self.wake()

    # Examining

    def concerns(self, service: Watched) -> bool:
        return bool(self._claimants or any(map(self._use_of, self._members.values())) or self._is_watched(service))

    def _is_watched(self, service: Watched) -> bool:
        return service.is_active and bool(self._unexplained())

    def _unexplained(self) -> list[str]:
        """Return the units that might turn out to use an engine."""
        if self._setting:
            return []
        services = (one for one in self._members.values() if one.unit.kind == "service" and not one.unit.payload)
        return [one.unit.name for one in services if not (one.claims or self._use_of(one))]

    def first_result(self) -> Observation:
        return PENDING if self._setting else CLEAR

    def pause_s(self) -> float:
        if self._unexplained() and uses.has_engine():
            return min(max(BACKOFF * (time.monotonic() - self._starting_at), STARTING_POLL_S), POLL_S)
        return POLL_S if self._claimants or any(map(self._use_of, self._members.values())) else inf

    async def examine(self, service: Watched) -> list[Condition]:
        if self._is_watched(service) and uses.has_engine():
            await self._look_at_processes(service)
        seen = None
        with suppress(OSError, MemoryError):
            await self._renew()
        with suppress(OSError, MemoryError):
            seen = await self.observe()
            await self._try_guards()
        for member in self._members.values():
            if use := self._use_of(member):
                member.advice = {use: await self._in_thread(uses.advice, use)}
        report = seen, [self.describe(ManagedUnit(name)) for name in self._members]
        if report != self._reported:
            self._reported = report
            self._changed()
        return [*unable(self._failure, NO_GUARD).conditions, *self.tracker.holdups()]

    async def _in_thread[T](self, function: Callable[..., T], *arguments: object) -> T:
        return await in_thread(function, *arguments, limiter=self._looker, abandon_on_cancel=True)

    async def _look_at_processes(self, service: Watched) -> None:
        if any(state.active == "activating" for state in service.unit_states.values()):
            self._starting_at = time.monotonic()
        for name, use in (await self._in_thread(uses.observed_uses, self._unexplained())).items():
            if name in self._members:
                self._members[name].seen = use
                self._noticed()

    async def _renew(self) -> None:
        """Read the agents' parameters, and install the claims. Raises OSError."""
        arranged = self._members
        try:
            if self._claimants:
                with trio.fail_after(READ_S):
                    members = list(self._claimants.values())
                    await in_thread(_install, members, limiter=self._installer, abandon_on_cancel=True)
                self.tracker.may_have_guests = any(one.claims or one.reading is None for one in members)
            self._failure = ""
        except (OSError, trio.TooSlowError) as error:
            self.tracker.may_have_guests = True
            cause = str(error) or "the files that its units name do not respond"
            self._failure = f"cannot guard the service's containers or guests: {cause}"
        self._is_outdated = arranged is not self._members
        if self._failure:
            raise OSError(self._failure)

    async def _try_guards(self) -> None:
        """Try the guards whenever the claims, the containers that they cover, or podman have changed."""
        listing = self.tracker.listing
        claims = {member.holder: member.claims for member in self._claimants.values() if member.claims}
        if not claims:
            self._fault = ""
            return
        subject = claims, {guest.id for guest in listing.guests}, stamp(programs.path_of("podman"))
        if subject != self._tried and not (listing.silent or self._failure):
            # A slow engine, or a container that comes or goes meanwhile, proves nothing.
            with suppress(OperatorError):
                self._fault = await self._in_thread(try_guards, claims)
                self._tried = None if self._fault else subject

    async def guard(self) -> None:
        """Guard what is named, and begin to watch the units closely. This must precede each start. Raises OSError."""
        await self._renew()
        self._starting_at = time.monotonic()
        self.wake()

    def lacks_files(self, unit: str) -> bool:
        """Return whether `guard` has missed the file that names an agent's guest."""
        return unit in self._members and self._members[unit].reading is None

    # Results

    def _use_of(self, member: _Member) -> Use | None:
        """Return why the unit may start something that has no guard."""
        if member.has_missed:
            return _MISSED
        if self._setting:
            # An earlier runner may have found that the names match nothing.
            has_matched = any(one.has_matched for one in self._members.values())
            return None if has_matched else self._recorded.get(member.unit.name)
        evident = member.reading.use if member.reading and not self._confirmed else None
        return evident or member.seen

    def describe(self, unit: ManagedUnit) -> ManagedUnit:
        """Add what is known about a unit's payloads."""
        member = self._members.get(unit.name)
        if member is None:
            return unit
        text = ""
        if evidence := uses.unnameable_use(member.unit):
            text = evidence
        elif use := self._use_of(member):
            text = member.advice.get(use, use.evidence)
        elif unit.name in self.tracker.listing.shared:
            text = _SHARED
        elif member.claims:
            text = self._fault
        return _described(unit, is_named=bool(member.named), engine_use=text)

    @property
    def named_units(self) -> list[str]:
        return [name for name, member in self._members.items() if member.named]

    def sees_all_of(self, unit: str) -> bool:
        """Return whether `observe` can tell that a unit's payload has ended, even if its stop command has failed."""
        member = self._claimants.get(unit)
        if member is None or not member.named:
            return False
        return member.has_matched or not (member.has_missed or self._starting_at > -inf)

    async def observe(self, kept: Collection[str] = ()) -> Observation:
        """Look for the guests of all units except those in `kept`. Raises OSError."""
        if not self._claimants:
            return CLEAR
        if self._is_outdated:
            with suppress(OSError):
                await self._renew()
        seen = await self.tracker.observe(kept)
        self._note_matches()
        return combine(seen, unable(self._failure, NO_GUARD))

    def _note_matches(self) -> None:
        now_s = time.monotonic()
        listing = self.tracker.listing
        for name, member in self._claimants.items():
            member.has_matched |= any(guest.is_among(member.claims) for guest in listing.guests)
            if not self._is_up(name) or not member.claims or listing.silent:
                member.up_since = inf
            elif member.up_since == inf:
                member.up_since = now_s
            is_late = now_s >= member.up_since + (POLL_S if member.unit.is_wrapper else MISSING_S)
            # What runs under another name may outlast the unit's stop.
            member.has_missed = (member.has_missed or is_late) and not member.has_matched


def _install(members: Iterable[_Member]) -> None:
    """Blocks, and raises OSError."""
    installed = guards.read_claims()
    wanted: dict[str, set[PayloadName]] = {}
    for member in members:
        claims = wanted.setdefault(member.holder, set())
        # The template has held the claims of an instance until that got its own guard.
        template = template_of(member.holder)
        if template in installed and guards.service_of(template) == guards.service_of(member.holder):
            wanted.setdefault(template, set())
        if member.unit.payload is Payload.FOREIGN:
            with suppress(OSError, OperatorError):
                member.reading = uses.read(member.unit)
        claims |= member.claims
        # An agent's parameters may be out of reach, or have changed since it has started its guest.
        if member.reading is None or (member.reading.named and member.up_since < inf):
            claims |= installed.get(member.holder, frozenset())
    guards.install(wanted)
