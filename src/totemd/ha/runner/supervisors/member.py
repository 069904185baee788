"""What the runner has learned about the containers and guests of one unit."""

from collections.abc import Iterable
from enum import Enum, auto
from math import inf

from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.supervisors.confirmation import Start
from totemd.ha.runner.supervisors.proposals import Proposal
from totemd.ha.runner.supervisors.survey import (
    Case,
    Finding,
    UnitStop,
    parse_all,
)
from totemd.ha.runner.units import Unit
from totemd.ownership.rules import UnitPayload


def units_for_named(scope: Scope) -> list[Unit]:
    """Return the members that stand for named payloads, which stop after the last of them."""
    members = [unit for unit in scope.stop_order() if not unit.is_template]
    services = [unit for unit in members if unit.kind == "service" and unit.name not in scope.storage]
    likely = [unit for unit in services if unit.handover]
    return likely or services or members[:1]


class Phase(Enum):
    """How far the looks at a unit's last start have got."""

    DUE = auto()
    """Something may have started with it."""
    OPENING = auto()
    """Like DUE, and it may start something that has no guard yet. The service is pinned meanwhile."""
    SEEN = auto()


class Member:
    """What the runner has learned about one unit."""

    def __init__(self, unit: Unit) -> None:
        self.unit = unit
        self.holder = unit.name
        self.is_read = False
        """Whether the unit gives a hint of a payload."""
        self.named: frozenset[PayloadName] = frozenset()
        self.proposal = Proposal(unit)
        self.finding: Finding | None = None
        self.phase = Phase.DUE
        self.attempt: Start | None = None
        """This runner's last start of it, for when systemd has unloaded the unit."""
        self.may_lift_pin = False
        """Whether the pin in the owner record has no cause but a start, or suspects that a stop has confirmed."""
        self.stop: UnitStop | None = None
        """Its last stop, until a look has judged it."""
        self.is_untried = False
        """Whether it could use an engine, and no start has yet shown whether it does."""
        self.leftovers: set[PayloadName] = set()
        """What its next start will suspect. Until then, a mount may bring the files that give a hint."""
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

    @property
    def gives_no_hint(self) -> bool:
        """Whether only a start can show if it has a payload."""
        return self.proposal.is_empty and not (self.unit.payload or self.unit.is_template or self.stored or self.added)

    def suspect(self, names: Iterable[PayloadName]) -> None:
        self.added |= self._entries((), names)

    def take_stored(self, stored: set[UnitPayload]) -> None:
        self.stored = stored
        self.added -= stored
        self.dropped &= stored

    def take_finding(self, case: Case, finding: Finding) -> None:
        # What an engine has not told this time may still start at the next boot.
        if self.finding and not finding.is_certain and not case.is_up:
            finding.dormant |= self.finding.dormant - finding.confirmed
        self.finding = finding
        self.disowned |= case.confirmed - finding.confirmed
        before = self._entries(case.confirmed, case.suspected)
        after = self._entries(finding.confirmed, finding.suspected)
        self.added = ((self.added | (after - before)) - (before - after)) - self.stored
        self.dropped = ((self.dropped | (before - after)) - (after - before)) & self.stored
        if case.stop and case.stop is self.stop:
            self.stop = None
            if case.stop.may_lift_pin and finding.confirmed - case.confirmed and not finding.suspected:
                self.may_lift_pin = True

    def _entries(self, confirmed: Iterable[PayloadName], suspected: Iterable[PayloadName]) -> set[UnitPayload]:
        entries = {UnitPayload(self.unit.name, str(name), is_confirmed=True) for name in confirmed}
        return entries | {UnitPayload(self.unit.name, str(name), is_confirmed=False) for name in suspected}

    def case(self, *, is_up: bool) -> Case:
        named = self.named | self.proposal.named
        disowned = frozenset(self.disowned)
        return Case(self.holder, self.proposal, named, self.confirmed, self.suspected, disowned, is_up, stop=self.stop)

    @property
    def may_confirm(self) -> bool:
        """Whether its last start may have left something that has yet to be confirmed."""
        if self.phase is not Phase.DUE:
            return self.phase is Phase.OPENING
        has_open_question = any(not one.project for one in self.proposal.compositions)
        return not self.proposal.named and (has_open_question or bool(self.proposal.names - self.confirmed))

    @property
    def may_start_unguarded(self) -> bool:
        if self.proposal.named:
            return False
        may_use_engine = (self.is_read and self.proposal.is_opaque) or (self.is_untried and self.proposal.is_empty)
        is_unknown = may_use_engine and not self.confirmed
        return is_unknown or self.proposal.may_return_beside(self.confirmed)

    def is_lost(self, *, is_up: bool) -> bool:
        """Return whether the unit is up, but its payload is somewhere that neither the runner nor a guard can see."""
        if self.phase is not Phase.SEEN or not is_up or self.finding is None:
            return False
        if self.named or self.proposal.named:
            return self.has_missed
        is_found = self.confirmed or self.finding.has_idle_payload or self.finding.claims
        return not is_found and self.proposal.may_return_beside(())
