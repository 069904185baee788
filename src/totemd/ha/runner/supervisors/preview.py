"""Tells what adding or changing a service would mean for this host's containers and guests."""

from collections.abc import Collection, Mapping

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.reports import ManagedUnit
from totemd.ha.runner import escapes
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.supervisors import guards
from totemd.ha.runner.supervisors.confirmation import Start
from totemd.ha.runner.supervisors.doubts import doubt_about_unit, unguarded
from totemd.ha.runner.supervisors.listing import list_covered
from totemd.ha.runner.supervisors.member import units_for_named
from totemd.ha.runner.supervisors.proposals import Proposal, may_hand_over, propose
from totemd.ha.runner.supervisors.survey import (
    Case,
    Finding,
    ask_compose,
    names_of,
)
from totemd.ha.runner.units import Unit
from totemd.record import replace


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
        if cause := doubt_about_unit(case, finding.suspected, finding.confirmed):
            self.warnings.append(unguarded(unit.name, cause))
        if case.proposal.why_returning or finding.suspected:
            self.returning.add(unit.name)
        running = [guest for guest in list_covered(finding.claims) if guest.is_active]
        if running:
            self.active.append(unit.name)
        self.stopped = sorted({*self.stopped, *(str(name) for guest in running for name in names_of(guest)[-1:])})
        barring = (guest for guest in finding.unconfirmed if guest not in running)
        self.barring = sorted({*self.barring, *(str(names_of(guest)[-1]) for guest in barring)})
