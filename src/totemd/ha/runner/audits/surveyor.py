"""The survey of ports and routes, as a source of conditions."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from math import inf

from totemd.ha.core.lifecycle.service import Service
from totemd.ha.core.model.conditions import Condition, in_force
from totemd.ha.core.model.entries import as_condition
from totemd.ha.core.model.reports import SURVEY_S
from totemd.ha.runner.audits import reachability
from totemd.ha.runner.audits.survey import REMOTE_FAULTS, Result, Subject, Survey, first_exposure
from totemd.ha.runner.sources.source import HostSource, Watched
from totemd.ha.runner.workload import SystemdWorkload
from totemd.host.clock import clock
from totemd.ids import NodeId
from totemd.ownership.rules import POLL_MAX_S
from totemd.ownership.states import State
from totemd.record import replace


class Surveyor(HostSource):
    """Describes a service anew only after `forget`, so that a standby's round costs little."""

    topic = "network"

    def __init__(
        self, nodeid: NodeId, services: Mapping[str, Service], workloads: Mapping[str, SystemdWorkload]
    ) -> None:
        self._nodeid = nodeid
        self._services = services
        self._workloads = workloads
        self._survey = Survey()
        self._subjects: dict[str, Subject] = {}
        self._results: Mapping[str, Result] = {}
        self._outdated: set[str] = set()
        self._due_at = -inf
        self.members: Collection[NodeId] = ()
        with suppress(OSError):
            self._survey.routes = reachability.default_routes()

    def introduce(self, workload: SystemdWorkload) -> None:
        """Give a new workload what is known already, so that its first survey need not change the node's report."""
        workload.exposed.update(default_routes=first_exposure(workload.resources, self._survey.routes).default_routes)

    def forget(self, names: Collection[str]) -> None:
        """Take note that these services may have changed."""
        self._outdated.update(names)

    def concerns(self, service: Watched) -> bool:
        # A standby's conditions must end with the start.
        return service.state in (State.STOPPED, State.RUNNING)

    def pause_s(self) -> float:
        return max(SURVEY_S / 5, self._due_at - clock())

    async def examine(self, services: Sequence[Watched]) -> Mapping[str, list[Condition] | None]:
        names = [service.name for service in services]
        # Confirmations are counted in rounds, so a wake-up must not add one. A round may come a poll early.
        if clock() < self._due_at - POLL_MAX_S - SURVEY_S / 50:
            return dict.fromkeys(names)
        self._due_at = clock() + SURVEY_S
        self._describe(names)
        before = self._results
        self._results = await self.in_thread(self._survey.examine, self._subjects)
        found: dict[str, list[Condition] | None] = dict.fromkeys(names)
        for name, result in self._results.items():
            # The service may have moved meanwhile.
            if name in self._outdated and not self._is_unchanged(name):
                continue
            conditions = [as_condition(warning) for warning in result[1]]
            found[name] = conditions
            if name in self._services and result is not before.get(name):
                self._pass_on(name, result, conditions)
        return found

    def _describe(self, names: Collection[str]) -> None:
        subjects = {}
        for name in names:
            if name in self._subjects and name not in self._outdated:
                subjects[name] = self._subjects[name]
            elif name in self._services:
                subjects[name] = self._subject(name)
        self._subjects = subjects
        self._outdated.clear()

    def _is_unchanged(self, name: str) -> bool:
        return name in self._services and self._subject(name) == self._subjects[name]

    def _pass_on(self, name: str, result: Result, conditions: list[Condition]) -> None:
        workload = self._workloads[name]
        exposure, _ = result
        if self._subjects[name].owner:
            workload.note_standby(in_force(conditions, workload.definition.acknowledged))
        workload.exposed.update(
            listeners=exposure.listeners,
            default_routes=exposure.default_routes,
            reaches_gateway=exposure.reaches_gateway,
        )

    def _subject(self, name: str) -> Subject:
        service = self._services[name]
        workload = self._workloads[name]
        allow = service.definition.allow
        resources = replace(workload.resources, check=service.definition.resources.check)
        if allow and self._nodeid not in allow:
            return Subject(resources)
        reports = {
            node: fitness for node, fitness in service.placement.sightings.fitness.items() if not allow or node in allow
        }
        routes = frozenset(version for fitness in reports.values() for version in fitness.exposure.default_routes)
        if workload.state is State.RUNNING:
            return Subject(resources, tuple(unit.name for unit in workload.units), default_routes=routes)
        stored = service.ownership.record
        owner = stored.owner.nodeid if stored and stored.state == State.RUNNING else 0
        if not (service.stopped and owner in reports and owner in self.members and owner != self._nodeid):
            return Subject(resources, default_routes=routes)
        kinds = (one.kind for fitness in reports.values() for one in fitness.conditions if one.is_warning)
        return Subject(
            resources,
            owner=owner,
            listeners=reports[owner].exposure.listeners,
            default_routes=routes,
            standbys=max(len(reports) - 1, 1),
            is_doubted=not REMOTE_FAULTS.isdisjoint(kinds),
        )
