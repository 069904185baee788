"""Parses all files of the highly available services into one view."""

from collections.abc import Iterable, Mapping
from copy import copy
from functools import cached_property
from itertools import product

from totemd.documents import InvalidDocument, decode
from totemd.ha.core.model.contradictions import contradictions, has_run_with, with_dependents
from totemd.ha.core.model.definitions import Definition, FenceDevice, Policy, validate_name
from totemd.ha.core.model.job_runs import JobRecords
from totemd.ha.core.model.migrations import with_conditions, without_former_warnings
from totemd.ha.core.model.paths import (
    AMENDMENTS,
    DEFINITIONS,
    FENCE_DEVICES,
    JOBS,
    NODES,
    OWNERS,
    POLICY,
    amendment_path,
)
from totemd.ha.core.model.payload_names import PayloadName
from totemd.ha.core.model.reports import Amendment, DeviceReport, Fitness, NodeReport
from totemd.ids import NodeId
from totemd.limits import SERVICES_MAX
from totemd.ownership.rules import OwnerRecord
from totemd.ownership.states import State
from totemd.record import replace

type Document = Definition | OwnerRecord | NodeReport | Amendment | Policy | FenceDevice | JobRecords


def _upgraded(entry: Fitness) -> Fitness:
    return without_former_warnings(with_conditions(entry))


class ParsedFile:
    """One parsed file. It has neither a document nor an error if it is to be ignored, like an editor's backup."""

    def __init__(self, path: str, data: bytes) -> None:
        directory, _, self.name = path.rpartition("/")
        self.path = path
        self.data = data
        self.document: Document | None = None
        self.error = ""
        self.exclusive: list[str] = []
        self.checksum = 0
        self.payloads: tuple[PayloadName, ...] = ()
        self.fitness: dict[str, Fitness] = {}
        try:
            validate_name(self.name)
        except InvalidDocument:
            return
        try:
            if path == POLICY:
                self.document = decode(Policy, data)
            elif path == JOBS:
                self.document = decode(JobRecords, data)
            elif directory == OWNERS:
                self.document = decode(OwnerRecord, data)
            elif directory == NODES and self.name.isdigit():
                self.document = report = decode(NodeReport, data)
                self.fitness = {one.name: _upgraded(one) for one in report.services}
            elif directory == AMENDMENTS:
                self.document = decode(Amendment, data)
            elif directory == FENCE_DEVICES and self.name.isdigit() and self.name[0] != "0":
                self.document = decode(FenceDevice, data)
            elif directory == DEFINITIONS:
                self.document = definition = decode(Definition, data)
                self.exclusive = sorted(definition.resources.exclusive)
                self.checksum = definition.resources.checksum
                self.payloads = definition.named_payloads
        except InvalidDocument as error:
            self.error = str(error)


class Snapshot:
    """The settings and state of all highly available services, parsed from the replicated file system."""

    def __init__(
        self,
        files: Mapping[str, tuple[int, bytes]],
        previous: Snapshot | None = None,
        parsed: Iterable[ParsedFile] = (),
    ) -> None:
        """Parse `files`, which maps absolute paths to (version, content), except those in `previous` or `parsed`."""
        self.versions = {path: version for path, (version, _) in files.items()}
        self.definitions: dict[str, Definition] = {}
        self.owners: dict[str, OwnerRecord] = {}
        self.reports: dict[NodeId, NodeReport] = {}
        self.fitness: dict[NodeId, Mapping[str, Fitness]] = {}
        """The entries of each report, by service name. Unlike in `reports`, all have their conditions."""
        self.report_versions: dict[NodeId, int] = {}
        """The file version of each report, or of its last amendment."""
        self._sources: dict[NodeId, list[ParsedFile]] = {}
        """The files that make up each report."""
        self.policy = Policy()
        self.jobs = JobRecords()
        self.fence_devices: dict[NodeId, FenceDevice] = {}
        self.invalid: dict[str, str] = {}
        """An error message for each file that failed to parse or validate, by path."""
        self.contradictions: dict[str, str] = {}
        """By service, a fault that stays in force, as when the service has already run with its parts."""
        self.exposed: set[str] = set()
        """The invalid files that were not read, because users other than root can write them. Commands fill it in."""
        self._users: dict[str, str] = {}
        self._namers: dict[str, dict[PayloadName, str]] = {}
        """The service that names each payload. Payloads that may overlap have the same `name`, which is the key."""
        self._files: dict[str, ParsedFile] = {}
        self._outranked: list[ParsedFile] = []
        """The definitions that are invalid only because another one has one of their parts."""
        known = previous._files if previous else {}
        known = known | {file.path: file for file in parsed}
        defining: list[ParsedFile] = []
        for path in sorted(sorted(files), key=self.versions.__getitem__):
            file, data = known.get(path), files[path][1]
            if file is None or file.data != data:
                file = ParsedFile(path, data)
            self._files[path] = file
            if file.error:
                self.invalid[path] = file.error
            elif isinstance(file.document, Definition):
                defining.append(file)
            else:
                self._add(file)
        self._admit(defining)
        for nodeid in self.reports:
            self._amend(nodeid, previous)

    def _amend(self, nodeid: NodeId, previous: Snapshot | None) -> None:
        """Apply the amendments of a report, up to the first that is missing or belongs to another (OWN-35)."""
        report = self.reports[nodeid]
        sources = self._sources[nodeid]
        amendments: list[Amendment] = []
        while file := self._files.get(amendment_path(nodeid, len(amendments))):
            amendment = file.document
            if not isinstance(amendment, Amendment):
                break
            if (amendment.instance, amendment.edition) != (report.instance, report.edition):
                break
            amendments.append(amendment)
            sources.append(file)
        self.report_versions[nodeid] = self.versions[sources[-1].path]
        if not amendments:
            return
        if previous and previous._sources.get(nodeid) == sources:
            self.reports[nodeid] = previous.reports[nodeid]
            self.fitness[nodeid] = previous.fitness[nodeid]
            return
        entries = {one.name: one for one in report.services}
        for amendment in amendments:
            amendment.apply_to(entries)
        self.reports[nodeid] = replace(report, services=tuple(entries.values()))
        self.fitness[nodeid] = {name: _upgraded(one) for name, one in entries.items()}

    def _admit(self, files: list[ParsedFile]) -> None:
        """Decide which definitions are valid. `files` has the older ones first (OWN-37)."""
        # All runners must agree, or two nodes could get one address.
        # Release 0.6 reads this; it goes with the next release.
        goes_by_age = any(report.is_too_old for report in self.reports.values())
        definitions = {file.name: file.document for file in files if isinstance(file.document, Definition)}
        unproven = {file.name for file in files if not has_run_with(file.checksum, self.owners.get(file.name))}
        names = {path.removeprefix(f"{DEFINITIONS}/") for path in self.invalid} | definitions.keys()
        found = contradictions(definitions, names, unproven)
        faulty = {name: text for name, text in found.items() if name in unproven and not goes_by_age}
        held_back = with_dependents(faulty, definitions, unproven) if faulty else {}
        self.contradictions = {name: text for name, text in found.items() if name not in held_back}
        self.invalid |= {f"{DEFINITIONS}/{name}": text for name, text in held_back.items()}
        files = [file for file in files if file.name not in held_back]
        conflicts = self._define(files)
        if conflicts and not goes_by_age:
            # Every command rewrites a file, so the age alone would hand a running service's parts to the other one.
            conflicts = self._define(sorted(files, key=lambda file: (file.name in unproven, self._idleness(file.name))))
        self.invalid |= conflicts
        self._outranked = [file for file in files if file.path in conflicts]

    def _idleness(self, name: str) -> int:
        """Return 0 if a node has the service, 1 if one has had it, and 2 otherwise."""
        record = self.owners.get(name)
        if record is None:
            return 2
        return 0 if record.owner.instance else 1

    def _define(self, files: Iterable[ParsedFile]) -> dict[str, str]:
        """Make these the definitions, except those that conflict with an earlier one. Return those errors, by path."""
        self.definitions = {}
        self._users = {}
        self._namers = {}
        errors = {}
        for file in files:
            assert isinstance(file.document, Definition)
            if conflict := self._conflict(file.name, file.exclusive, file.payloads):
                errors[file.path] = conflict
            else:
                self._assign(file.name, file.exclusive, file.payloads)
                self.definitions[file.name] = file.document
        return errors

    def _add(self, file: ParsedFile) -> None:
        name, document = file.name, file.document
        if isinstance(document, OwnerRecord):
            self.owners[name] = document
        elif isinstance(document, NodeReport):
            self.reports[int(name)], self.fitness[int(name)] = document, file.fitness
            self._sources[int(name)] = [file]
        elif isinstance(document, JobRecords):
            self.jobs = document
        elif isinstance(document, Policy):
            self.policy = document
        elif isinstance(document, FenceDevice):
            self.fence_devices[int(name)] = document

    @cached_property
    def unexplained_owners(self) -> dict[str, OwnerRecord]:
        """The held records whose owner may have other units or addresses than the service's definition (OWN-41)."""
        held = {name: record for name, record in self.owners.items() if record.owner.instance}
        return {name: record for name, record in held.items() if not self._explains(name, record)}

    def _explains(self, name: str, record: OwnerRecord) -> bool:
        definition = self.definitions.get(name)
        if definition is None:
            return False
        if record.ran_with.parts:
            is_same = record.ran_with.parts == definition.resources.checksum
            if record.state == State.RUNNING:
                return is_same
            if record.state in (State.STOPPING, State.BLOCKED) and not is_same:
                return False
        # A runner reports on a revision only after it has stopped the parts of earlier ones.
        entry = self.fitness.get(record.owner.nodeid, {}).get(name)
        return entry is not None and entry.revision == definition.revision

    def reports_on(self, name: str) -> list[Fitness]:
        """Return what each node has last reported about a service, however long ago."""
        return [entries[name] for entries in self.fitness.values() if name in entries]

    def device_reports(self, nodeid: NodeId, present: Mapping[str, NodeId]) -> dict[NodeId, DeviceReport]:
        """Return what each present runner says about the current fence device of a node."""
        key = nodeid, self.versions.get(f"{FENCE_DEVICES}/{nodeid}")
        reports = ((tester, one) for tester, one in sorted(self.reports.items()) if one.instance in present)
        return {tester: one for tester, report in reports for one in report.devices if (one.nodeid, one.version) == key}

    def _assign(self, name: str, parts: Iterable[str], payloads: Iterable[PayloadName]) -> None:
        for part in parts:
            self._users.setdefault(part, name)
        for payload in payloads:
            self._namers.setdefault(payload.name, {}).setdefault(payload, name)

    def _conflict(self, name: str, parts: list[str], payloads: Iterable[PayloadName]) -> str:
        others = len(self.definitions) - (name in self.definitions)
        if others >= SERVICES_MAX:
            return f"a cluster can have at most {SERVICES_MAX} services"
        for part in parts:
            if self._users.get(part, name) != name:
                return f"{part} already belongs to service {self._users[part]}"
        for payload in payloads:
            for named, namer in self.namers_of(payload).items():
                if namer == name:
                    continue
                if named == payload:
                    return f"{payload} already belongs to service {namer}"
                return f"{payload} overlaps {named}, which already belongs to service {namer}"
        return ""

    def namers_of(self, payload: PayloadName) -> dict[PayloadName, str]:
        """Return the named payloads that overlap this one, each with its service."""
        return {named: namer for named, namer in self._namers.get(payload.name, {}).items() if named.overlaps(payload)}

    def user_of(self, part: str) -> str:
        """Return the service that lists a unit or IP address, or ""."""
        return self._users.get(part, "")

    def rivals(self, name: str, definition: Definition) -> list[str]:
        """Return the invalid services that might prevail if this one got `definition`, with which it has not run."""
        parts = definition.resources.exclusive
        found = []
        for file in self._outranked:
            payloads = product(file.payloads, definition.named_payloads)
            conflicts = parts.intersection(file.exclusive) or any(one.overlaps(other) for one, other in payloads)
            if conflicts and (file.name in self.owners or name not in self.owners):
                found.append(file.name)
        return found

    def with_definitions(self, definitions: Mapping[str, Definition]) -> Snapshot:
        """Return a forecast with only these services. `check_room` refuses the later of two that conflict."""
        forecast = copy(self)
        forecast.definitions = dict(definitions)
        forecast._users = {}
        forecast._namers = {}
        for name, definition in definitions.items():
            forecast._assign(name, definition.resources.exclusive, definition.named_payloads)
        return forecast

    def check_room(self, name: str, definition: Definition) -> None:
        """Raise InvalidDocument if there would be too many services, or if another one has a part of `definition`."""
        if conflict := self._conflict(name, sorted(definition.resources.exclusive), definition.named_payloads):
            raise InvalidDocument(conflict)
