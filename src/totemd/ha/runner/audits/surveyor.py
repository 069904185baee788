"""Runs the survey of ports and routes, and passes its results to the services."""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

import trio

from totemd.ha.core.lifecycle.service import Service
from totemd.ha.core.model.reports import SURVEY_S
from totemd.ha.runner.audits import reachability
from totemd.ha.runner.audits.survey import REMOTE_FAULTS, Result, Subject, Survey, first_exposure
from totemd.ha.runner.workload import SystemdWorkload
from totemd.host.clock import clock
from totemd.host.shortage.threads import retry_in_thread
from totemd.ids import NodeId
from totemd.ownership.states import State
from totemd.record import replace


class Surveyor:
    """Describes a service anew only after `forget`, so that a standby's round costs little."""

    def __init__(
        self,
        nodeid: NodeId,
        services: Mapping[str, Service],
        workloads: Mapping[str, SystemdWorkload],
        complain: Callable[[str], object],
    ) -> None:
        self._nodeid = nodeid
        self._services = services
        self._workloads = workloads
        self._complain = complain
        self._survey = Survey()
        self._subjects: dict[str, Subject] = {}
        self._results: Mapping[str, Result] = {}
        self._outdated: set[str] = set()
        self.members: Collection[NodeId] = ()
        with suppress(OSError):
            self._survey.routes = reachability.default_routes()

    def introduce(self, workload: SystemdWorkload) -> None:
        """Give a new workload what is known already, so that its first survey need not change the node's report."""
        workload.exposed.exposure = first_exposure(workload.resources, self._survey.routes)

    def forget(self, names: Collection[str]) -> None:
        """Take note that these services may have changed."""
        self._outdated.update(names)

    async def run(self) -> None:
        """Survey until cancelled."""
        began = clock()
        while True:
            await trio.sleep(max(SURVEY_S / 5, began + SURVEY_S - clock()))
            began = clock()
            try:
                await self._round()
            except OSError as error:
                self._complain(f"cannot examine the services' ports and routes: {error}")

    async def _round(self) -> None:
        for name in self._outdated:
            if name in self._services:
                self._subjects[name] = self._subject(name)
            else:
                self._subjects.pop(name, None)
        self._outdated.clear()
        before = self._results
        self._results = await retry_in_thread(self._survey.examine, self._subjects)
        for name, result in self._results.items():
            if result is before.get(name) or name not in self._services:
                continue
            # The service may have moved meanwhile.
            if self._subject(name) == self._subjects[name]:
                self._workloads[name].surveyed(*result, is_standby=bool(self._subjects[name].owner))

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
        if workload.condition is State.RUNNING:
            return Subject(resources, tuple(unit.name for unit in workload.units), default_routes=routes)
        stored = service.ownership.record
        owner = stored.owner.nodeid if stored and stored.state == State.RUNNING else 0
        if not (service.stopped and owner in reports and owner in self.members and owner != self._nodeid):
            return Subject(resources, default_routes=routes)
        kinds = (warning.id.partition(":")[0] for fitness in reports.values() for warning in fitness.warnings)
        return Subject(
            resources,
            owner=owner,
            listeners=reports[owner].exposure.listeners,
            default_routes=routes,
            standbys=max(len(reports) - 1, 1),
            is_doubted=not REMOTE_FAULTS.isdisjoint(kinds),
        )
