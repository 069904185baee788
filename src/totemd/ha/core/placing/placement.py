"""Finds the nodes that can run a highly available service. `totemd.ha.core.placing.plan` chooses among them.

There is no central manager: every node computes the same result from the same shared files.
"""

import shlex
from collections.abc import Iterable, Mapping
from typing import Final

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.observation import (
    UNEXAMINED,
    Ability,
    Observation,
    combine,
    maybe_unable,
    present,
    unable,
    unlikely,
)
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.signals import Signal, Signals
from totemd.ha.core.model.snapshot import Snapshot
from totemd.ha.core.model.warning_kinds import CUT_OFF, MISSING, PORT_TAKEN, UNGUARDED, UNOBSERVED, UNSTARTABLE
from totemd.ha.core.placing.risks import accepts_second_copy
from totemd.ha.core.placing.suspension import standing_blame
from totemd.ha.core.power.switching import with_switches
from totemd.ids import NodeId
from totemd.ownership.migration import NO_MIGRATION
from totemd.ownership.rules import AUTOMATIC, FROZEN
from totemd.ownership.states import State
from totemd.releases import PREVIOUS, Feature

NO_RUNNER: Final = "totemd-services is not running on that node"
NOT_EXAMINED: Final = UNEXAMINED.obstacle
DRAINED: Final = "the node is drained"
SHUTTING_DOWN: Final = "the node is shutting down"
TOO_OLD: Final = f"its totemd-services is older than release {PREVIOUS}: upgrade the node"
_STRAY: Final = "some of its units or addresses are active"
_FORECASTS: Final = (MISSING, PORT_TAKEN, CUT_OFF)
"""The kinds of warning that predict a failed or useless start, unless an administrator has acknowledged them."""


class Placement:
    """The nodes that can run one service now, and why the others cannot."""

    def __init__(
        self,
        snapshot: Snapshot,
        present: Mapping[str, NodeId],
        name: str,
        definition: Definition,
        announced: Signals | None = None,
    ) -> None:
        """Find the nodes that can run the service `name`, according to a `snapshot` of the shared files.

        `present` maps the random id of each connected totemd-services process to its node id.
        """
        self.definition = definition
        self.fenceable = snapshot.fence_devices.keys()
        """The nodes that have a fence device."""
        self.switchable = with_switches(snapshot.fence_devices)
        """The same, without those whose agent switches nothing. Only an administrator frees a service from these."""
        self._drained = snapshot.policy.drained
        self._reports = {nodeid: one for nodeid, one in snapshot.reports.items() if present.get(one.instance) == nodeid}
        signals = (announced or Signals(present)).about(name)
        self.ended = {instance: one.ended for instance, one in signals.items() if one.ended}
        """For each runner that cannot record its release of the service, the last tenure that it has ended."""
        self.strays: list[NodeId] = []
        """The nodes on which parts of the service are running although it is not assigned to them.

        The service is not started anywhere until those parts have stopped.
        """
        self.unobserved: list[NodeId] = []
        """The nodes that cannot rule out such parts. Meanwhile no node takes the service (OWN-33)."""
        self.fitness: dict[NodeId, Fitness] = {}
        """Each node's report on whether it can run the service.

        Reports from disconnected nodes, and reports on outdated settings of the service, are left out.
        """
        for nodeid in sorted(self._reports):
            fitness = snapshot.fitness[nodeid].get(name)
            if fitness is not None and fitness.revision == definition.revision:
                self.fitness[nodeid] = fitness
            instance = self._reports[nodeid].instance
            signalled = signals[instance].stray if instance in signals else None
            if signalled is None and fitness is not None and fitness.unobserved:
                # An acknowledgement counts at once, before the node has rewritten its report.
                if f"{UNOBSERVED}:{nodeid}" not in definition.acknowledged:
                    self.unobserved.append(nodeid)
            elif signalled or (signalled is None and fitness is not None and fitness.stray):
                self.strays.append(nodeid)
        self._doubts: dict[NodeId, str] = {}
        found = snapshot.owners.get(name)
        self._name = name
        self._pinned_to = found.pinned_to if found else 0
        pinned_by = found.pinned_by if found else ()
        self.pins = [f"{UNGUARDED}:{unit}" for unit in pinned_by if not accepts_second_copy(definition, unit)]
        """The warnings that keep the service on its last node until they are acknowledged (OWN-14)."""
        able = [nodeid for nodeid in self.fitness if not self.obstacle(nodeid)]
        self._may_return = found is not None and found.may_return
        requested = (found.request if found else 0) != definition.request
        is_held = found is not None and found.owner.instance in present
        source = found.owner.nodeid if found and (is_held or not requested) else 0
        doubts = {nodeid: self._doubt(nodeid, source) for nodeid in able if not (is_held and nodeid == source)}
        # A trial can be wrong, and a failed start costs a guest nothing. So a doubt never leaves it without a node.
        if is_held or not all(doubts.values()):
            self._doubts, able = doubts, [nodeid for nodeid in able if not doubts.get(nodeid)]
        self.target = definition.target if requested and definition.target in able else 0
        """The node to which an administrator is moving the service; 0 if none."""
        self.candidates = able
        """The nodes that can run the service, by node id."""
        self.chosen: NodeId = 0
        """Once planned, the node that is to have the service; 0 if none."""
        guests_mib = (fitness.exposure.memory_mib for fitness in self.fitness.values())
        self.memory_mib = definition.memory_mib or max(guests_mib, default=0)
        self.last_resorts = {nodeid for nodeid in able if self._has_forecast(nodeid)}
        """The candidates on which a start is not expected to work (OWN-32)."""
        self.least_likely = {nodeid for nodeid in self.last_resorts if self.forecast(nodeid).ability is Ability.UNABLE}
        """Those of them that are known to lack something, such as a program."""
        self.reason_to_move = ""
        """Why the plan has a better node for the running service; empty if it has none."""
        self.released = found is not None and found.has_ended(self.ended)
        """Whether the recorded owner has stopped the service and given it up, but cannot record that."""
        self.signalled_state = signals.get(found.owner.instance, Signal()).state if found else ""
        """The service's true state if its owner cannot record it; otherwise empty."""
        owner = found.owner if found and found.owner.instance and not self.released else None
        self.owner = owner.nodeid if owner else 0
        self.host = owner.nodeid if owner and owner.nodeid in present.values() else 0
        """The node that has the service and a runner; 0 if none. A restarted runner keeps its node's services."""
        is_free = owner is None or (found is not None and found.terms.mode == AUTOMATIC)
        self.blame = standing_blame(found, definition, self.ended)
        """The failed stop that has cost a host, or is about to (OWN-30)."""
        self.has_cost_host = self.blame is not None and self.blame.is_final
        self.is_suspended = self.blame is not None and self.blame.suspends
        is_unproven = found is None or not found.ran_on or found.is_unproven
        # A pending blame prevails, because a restarted runner does not know which units were started.
        has_pending_blame = self.blame is not None and not self.has_cost_host
        self.has_never_run = self.is_suspended or (is_unproven and not has_pending_blame)
        """Whether the record shows that a blocked service has not run as it is now defined."""
        self.spares_host = self.has_cost_host or self.has_never_run
        """Whether a failed stop is no cause for fencing."""
        is_held_back = definition.maintenance or self.is_suspended
        self.needs_node = definition.started and is_free and not (self.host or is_held_back)
        is_homeless = found is not None and owner is None and not requested and found.owner.nodeid != found.ran_on
        origin = found.ran_on if found and is_homeless else 0
        self.first_choice = self.target or origin or self.host
        """The target of a move, the node from which it came to one that could not start it, or else its host."""
        is_expected_back = owner is not None or (found is not None and found.left_for_shutdown)
        self.former_owner = found.owner.nodeid if found and is_expected_back and not requested else 0
        """The node that has the service, or had it until a failure or a shutdown; 0 if none."""
        host_report = self._reports.get(self.host)
        is_evicted = self.host in self._drained or (host_report is not None and host_report.leaving)
        awaits_fencing = found is not None and found.power_fenced and not self.host
        will_be_free = definition.started and not is_held_back and (is_evicted or awaits_fencing)
        self.is_unplaced = self.needs_node or will_be_free
        """Whether it needs a node now or soon. The plan must not depend on the order in which services become free."""
        is_frozen = found is not None and found.terms.mode == FROZEN
        is_reported = owner is not None and owner.instance in present
        state = (self.signalled_state or found.state) if found and is_reported else None
        self.runs = state == State.RUNNING and (is_frozen or definition.started)
        self.can_stop = is_reported and not is_frozen and state != State.BLOCKED
        """Whether the service has an owner that would stop it at a shutdown."""
        self.migration = found.migration if found else NO_MIGRATION
        is_with_source = found is not None and found.owner.nodeid == self.migration.source
        self.heir = self.migration.target if is_with_source and self._awaits_target() else 0
        """The node that gets the guests' memory, and so the service, even if it is drained (MIG-5); 0 if none."""
        self.drain_manner = snapshot.policy.manner_of(self.host)
        self.manner = definition.manner if self.target else self.drain_manner
        """How the administrator wants the guests to leave."""
        self.awaited: list[str] = []
        """Once planned, those of the services in `Definition.after` that do not run."""
        self.dependents: set[NodeId] = set()
        """Once planned, the nodes that would have to stop a service before this one."""

    def _awaits_target(self) -> bool:
        fitness = self.fitness.get(self.migration.target)
        is_able = fitness is not None and not fitness.problem
        has_receiver = fitness is not None and fitness.has_receiver
        would_claim = has_receiver or self.migration.target in self.candidates
        return self.migration.is_under_way and self.definition.started and is_able and would_claim

    def runners_without(self, feature: Feature) -> list[NodeId]:
        """Return the nodes whose connected runner is too old for `feature`."""
        return sorted(nodeid for nodeid, report in self._reports.items() if report.release < feature.since)

    def capacity_mib(self, nodeid: NodeId) -> int:
        """Return the memory that a candidate has for all services; 0 if unknown."""
        return self._reports[nodeid].memory_mib

    def with_room(self, nodes: list[NodeId], used_mib: Mapping[NodeId, int]) -> list[NodeId]:
        """Return those of the candidates `nodes` that are not known to lack the memory for the service."""
        if not self.memory_mib:
            return nodes
        return [nodeid for nodeid in nodes if not 0 < self.capacity_mib(nodeid) < used_mib[nodeid] + self.memory_mib]

    def _has_forecast(self, nodeid: NodeId) -> bool:
        fitness = self.fitness[nodeid]
        may_have = fitness.warnings or fitness.observation.obstacle
        return bool(may_have and self.forecast(nodeid).obstacle)

    def forecast(self, nodeid: NodeId) -> Observation:
        """Return what speaks against a start on a node that has reported, without ruling it out."""
        fitness = self.fitness[nodeid]
        for warning in fitness.warnings:
            if warning.id.partition(":")[0] in _FORECASTS and warning.id not in self.definition.acknowledged:
                return unlikely(warning.text)
        seen = fitness.observation
        return unlikely(seen.obstacle if seen.is_forecast else "", seen.ability)

    def observation(self, nodeid: NodeId) -> Observation:
        """Return all that is known about the service on a node, apart from the administrator's bans."""
        fitness = self.fitness.get(nodeid)
        if fitness is None:
            return combine(present(_STRAY if nodeid in self.strays else ""), UNEXAMINED)
        seen = fitness.observation
        is_unreported_copy = nodeid in self.strays and not seen.suggests_copy
        problem = fitness.problem or self._doubts.get(nodeid, "")
        is_uncertain = problem == seen.veto and seen.ability is not Ability.UNABLE
        verdict = maybe_unable(problem) if is_uncertain else unable(problem)
        return combine(verdict, seen, present(_STRAY if is_unreported_copy else ""), self.forecast(nodeid))

    def _doubt(self, nodeid: NodeId, source: NodeId) -> str:
        """Return why a node would probably fail to resume a guest that comes from `source`, or ""."""
        fitness = self.fitness[nodeid]
        if not (fitness.warnings or self.fitness.get(source, fitness).exposure.qemu_version):
            return ""
        if failed := [one for one in fitness.warnings if one.id.partition(":")[0] == UNSTARTABLE]:
            return next((one.text for one in failed if one.id not in self.definition.acknowledged), "")
        own, needed = fitness.exposure.qemu_version, self.fitness.get(source, fitness).exposure.qemu_version
        if needed and not own:
            return "the node has not yet checked whether it could run the guest"
        if own and own < needed:
            return f"its QEMU {'.'.join(map(str, own))} is older than the guest's {'.'.join(map(str, needed))}"
        return ""

    def may_fence(self, owner: NodeId) -> bool:
        """Return whether the owner has a device, and may be powered off for the sake of this service."""
        is_in_vain = self.has_cost_host and self.is_suspended
        return owner in self.definition.fenceable_among(self.fenceable) and not (is_in_vain or self._may_return)

    def gains_without(self, owner: NodeId) -> bool:
        """Return whether another node could run the service if the owner were fenced."""
        return any(nodeid != owner for nodeid in self.candidates)

    def why_waiting(self) -> str:
        """Name the services in `awaited`."""
        return f"the service waits for {', '.join(self.awaited)} to run"

    def lacks_runner(self, nodeid: NodeId) -> bool:
        """Return whether the node's obstacle is that no connected runner has reported."""
        return not self.ban(nodeid) and nodeid not in self._reports

    def is_undecided(self, nodeid: NodeId) -> bool:
        """Return whether the node's only obstacle is that its runner has yet to examine the service."""
        report = self._reports.get(nodeid)
        if report is None or report.is_too_old or report.leaving or report.instance in self.ended:
            return False
        return not self.ban(nodeid) and nodeid not in self.fitness

    def unexamined(self, members: Iterable[NodeId]) -> list[NodeId]:
        """Return those of `members` that have not reported on the current definition."""
        return sorted(nodeid for nodeid in members if nodeid not in self.fitness)

    def preference(self, nodeid: NodeId) -> int:
        """Return the node's position in the list of preferred nodes. Unlisted nodes share the last position."""
        prefer = self.definition.prefer
        return prefer.index(nodeid) if nodeid in prefer else len(prefer)

    def ban(self, nodeid: NodeId) -> str:
        """Return why an administrator's settings keep the service off a node, or "" if they do not."""
        if self.definition.allow and nodeid not in self.definition.allow:
            return "the node is not one of the service's allowed nodes"
        return DRAINED if nodeid in self._drained else ""

    def obstacle(self, nodeid: NodeId) -> str:
        """Return why a node cannot run the service, or "" if it can."""
        if ban := self.ban(nodeid):
            return ban
        if nodeid not in self._reports:
            return NO_RUNNER
        report, fitness = self._reports[nodeid], self.fitness.get(nodeid)
        if report.is_too_old:
            return TOO_OLD
        if report.leaving:
            # A runner gives its reason for leaving as the problem.
            return fitness.problem if fitness and fitness.problem else SHUTTING_DOWN
        if report.instance in self.ended:
            return "the node cannot write to the shared files"
        if self.pins and nodeid != self._pinned_to:
            command = shlex.join(["totemctl", "service", "acknowledge", self._name, *self.pins])
            return (
                f"an unidentified container or guest may return on node {self._pinned_to}: "
                f"do what the service's warning says, or accept a second copy with `{command}`"
            )
        return (fitness.problem or self._doubts.get(nodeid, "")) if fitness else NOT_EXAMINED
