"""Finds the nodes that can run a service, and says why the others cannot."""

from collections.abc import Collection
from functools import cached_property
from typing import Final

from totemd.ha.core.model.conditions import Condition, Effect, bar_among, first, gravest, in_force
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.entries import observation_in
from totemd.ha.core.model.observation import (
    UNEXAMINED,
    Ability,
    Observation,
    combine,
    present,
    unable,
)
from totemd.ha.core.model.warning_kinds import EMULATED, UNSTARTABLE
from totemd.ha.core.placing.refuges import plight_of
from totemd.ha.core.placing.risks import engine_warnings
from totemd.ha.core.placing.sightings import Sightings
from totemd.ha.core.placing.standing import Standing
from totemd.ids import NodeId
from totemd.record import replace
from totemd.releases import PREVIOUS

NO_RUNNER: Final = "totemd-services is not running on that node"
NOT_EXAMINED: Final = UNEXAMINED.obstacle
CANNOT_REPORT: Final = "its totemd-services cannot write its report to the shared files: see its journal"
DRAINED: Final = "the node is drained"
SHUTTING_DOWN: Final = "the node is shutting down"
TOO_OLD: Final = f"its totemd-services is older than release {PREVIOUS}: upgrade the node"
_STRAY: Final = "some of its units or addresses are active"
_FORECASTS: Final = (Effect.LAST_RESORT, Effect.LEAVES)


def _emulates(conditions: Collection[Condition]) -> bool:
    return any(one.kind == EMULATED for one in conditions)


class Eligibility:
    """Judges each node by itself, without regard to the other services."""

    def __init__(
        self, name: str, definition: Definition, drained: Collection[NodeId], sightings: Sightings, standing: Standing
    ) -> None:
        self._definition = definition
        self._drained = drained
        self._sightings = sightings
        self._standing = standing
        self._doubts: dict[NodeId, str] = {}
        """Why a node is ruled out although its report has no problem."""
        record = standing.record
        self.unnamed: list[Condition] = []
        """The warnings that keep the service on the node where it has used an engine (OWN-42)."""
        if record and record.pinned_by:
            self.unnamed = engine_warnings(name, definition, record, sightings.fitness.get(record.pinned_to))

        able = [nodeid for nodeid in sightings.fitness if not self.obstacle(nodeid)]
        self._doubts = self._find_doubts(able)
        self.candidates = [nodeid for nodeid in able if nodeid not in self._doubts]
        """The nodes that can run the service, by node id."""
        self.last_resorts = set(filter(self._has_forecast, self.candidates))
        """The candidates on which a start is not expected to work (OWN-32)."""
        self.least_likely = {nodeid for nodeid in self.last_resorts if self.forecast(nodeid).ability is Ability.UNABLE}
        """Those of them that are known to lack something, such as a program."""
        last_owner = record.owner.nodeid if record else 0
        self.plight = plight_of(
            last_owner, sightings.fitness, definition.acknowledged, self.candidates, self.last_resorts
        )
        """Why the service should leave the node that has it, or has just had it; usually None."""

    # What rules a node out

    def is_allowed(self, nodeid: NodeId) -> bool:
        """Return whether the service's definition lets it run on a node."""
        allow = self._definition.allow
        if not allow or nodeid in allow:
            return True
        # A file that was put back makes no request. It must not stop a service that has nowhere to go (OWN-37).
        standing = self._standing
        return (
            nodeid == standing.host and not standing.is_requested and self._sightings.reports.keys().isdisjoint(allow)
        )

    def is_only_drained(self, nodeid: NodeId) -> bool:
        """Return whether, of all settings, only its drain keeps the service off a node."""
        return self.is_allowed(nodeid) and nodeid in self._drained

    def ban(self, nodeid: NodeId) -> str:
        """Return why an administrator's settings keep the service off a node, or "" if they do not."""
        if not self.is_allowed(nodeid):
            return "the node is not one of the service's allowed nodes"
        if nodeid in self._drained:
            return DRAINED
        return ""

    def obstacle(self, nodeid: NodeId) -> str:
        """Return why a node cannot run the service, or "" if it can."""
        if exclusion := self._exclusion(nodeid):
            return exclusion
        if bar := bar_among(self.conditions(nodeid)):
            return self._unless_refused(nodeid, bar.text)
        return self._doubts.get(nodeid, "")

    def _unless_refused(self, nodeid: NodeId, reason: str) -> str:
        """Return a reason that rests on the node's report, unless that is known to be outdated."""
        return CANNOT_REPORT if nodeid in self._sightings.refused else reason

    def conditions(self, nodeid: NodeId) -> tuple[Condition, ...]:
        """Return what a node reports, apart from the warnings that are acknowledged."""
        fitness = self._sightings.fitness.get(nodeid)
        if fitness is None:
            return ()
        conditions = in_force(fitness.conditions, self._definition.acknowledged)
        if _emulates(conditions) and not self._has_node_with_kvm:
            # Where all are equally slow, failback and planned moves must not shun any of them.
            return tuple(replace(one, effect=Effect.WARNS) if one.kind == EMULATED else one for one in conditions)
        return conditions

    @cached_property
    def _has_node_with_kvm(self) -> bool:
        """Whether a node runs the service's guests, or has tried them, without finding them emulated."""
        for nodeid, fitness in self._sightings.fitness.items():
            is_running = self._standing.runs and nodeid == self._standing.host
            if (is_running or fitness.exposure.qemu_version) and not _emulates(fitness.conditions):
                return True
        return False

    def cause(self, nodeid: NodeId) -> Condition | None:
        """Return the condition for which a node is ruled out or a last resort, if it is for one."""
        conditions = self.conditions(nodeid)
        if not conditions or self._exclusion(nodeid):
            return None
        if nodeid in self._doubts:
            return None
        return gravest(conditions)

    def _exclusion(self, nodeid: NodeId) -> str:
        """Return what rules a node out, whatever its conditions."""
        if ban := self.ban(nodeid):
            return ban
        report = self._sightings.reports.get(nodeid)
        if report is None:
            return self._unless_refused(nodeid, NO_RUNNER)
        if report.is_too_old:
            return TOO_OLD
        fitness = self._sightings.fitness.get(nodeid)
        if report.leaving:
            # A runner gives its reason for leaving as a condition.
            return "" if bar_among(self.conditions(nodeid)) else SHUTTING_DOWN
        if report.instance in self._sightings.ended:
            return "the node cannot write to the shared files"
        if self.unnamed and self._standing.record and nodeid != self._standing.record.pinned_to:
            return self.unnamed[0].text
        if fitness is None:
            return self._unless_refused(nodeid, NOT_EXAMINED)
        return ""

    def lacks_runner(self, nodeid: NodeId) -> bool:
        """Return whether the node's obstacle is that no connected runner has reported."""
        return not self.ban(nodeid) and nodeid not in self._sightings.reports

    def is_undecided(self, nodeid: NodeId) -> bool:
        """Return whether the node's only obstacle is that its runner has yet to examine the service."""
        report = self._sightings.reports.get(nodeid)
        if report is None or report.is_too_old or report.leaving or report.instance in self._sightings.ended:
            return False
        return not self.ban(nodeid) and nodeid not in self._sightings.fitness

    # Nodes that would probably fail to resume a guest

    def _find_doubts(self, able: list[NodeId]) -> dict[NodeId, str]:
        standing = self._standing
        source = 0
        if standing.record is not None and (standing.is_held or not standing.is_requested):
            source = standing.record.owner.nodeid
        doubts = {}
        for nodeid in able:
            has_guest_already = standing.is_held and nodeid == source
            if not has_guest_already and (doubt := self._doubt(nodeid, source)):
                doubts[nodeid] = doubt
        # A trial can be wrong, and a failed start costs a guest nothing. So a doubt never leaves it without a node.
        if not standing.is_held and len(doubts) == len(able):
            return {}
        return doubts

    def _doubt(self, nodeid: NodeId, source: NodeId) -> str:
        """Return why a node would probably fail to resume a guest that comes from `source`, or ""."""
        fitness = self._sightings.fitness[nodeid]
        at_source = self._sightings.fitness.get(source, fitness)
        # Release 0.6 ignores the accelerator in a guest's record; this goes with the next release.
        is_previous = self._sightings.reports[nodeid].release <= PREVIOUS
        if is_previous and _emulates(at_source.conditions) and not _emulates(fitness.conditions):
            return f"release {PREVIOUS} could continue the emulated guest under KVM, where it hangs: upgrade the node"
        needed = at_source.exposure.qemu_version
        if not (fitness.conditions or needed):
            return ""
        if failed := [one for one in fitness.conditions if one.kind == UNSTARTABLE]:
            return next((one.text for one in failed if one.id not in self._definition.acknowledged), "")
        own = fitness.exposure.qemu_version
        if needed and not own:
            return "the node has not yet checked whether it could run the guest"
        if own < needed:
            return f"its QEMU {'.'.join(map(str, own))} is older than the guest's {'.'.join(map(str, needed))}"
        return ""

    # What speaks against a node without ruling it out

    def _has_forecast(self, nodeid: NodeId) -> bool:
        return first(self.conditions(nodeid), *_FORECASTS) is not None

    def forecast(self, nodeid: NodeId) -> Observation:
        """Return what speaks against a start on a node, without ruling it out."""
        return Observation(conditions=tuple(one for one in self.conditions(nodeid) if one.effect in _FORECASTS))

    def observation(self, nodeid: NodeId) -> Observation:
        """Return all that is known about the service on a node, apart from the administrator's bans."""
        is_stray = nodeid in self._sightings.strays
        fitness = self._sightings.fitness.get(nodeid)
        if fitness is None:
            return combine(present(_STRAY if is_stray else ""), UNEXAMINED)
        seen = observation_in(fitness, self.conditions(nodeid))
        is_unreported_copy = is_stray and not seen.suggests_copy
        doubt = unable(self._doubts.get(nodeid, ""), UNSTARTABLE)
        return combine(seen, doubt, present(_STRAY if is_unreported_copy else ""))
