"""Compares what totemd says with what a client gets, given the faults that the lab has injected."""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from totemd_lab.booted import NAMES, BootedNode
from totemd_lab.failover.graphs import Service
from totemd_lab.failover.latent.faults import Kind as FaultKind
from totemd_lab.failover.latent.predictions import Reading
from totemd_lab.failover.latent.site import SERVICE_GIB, Site
from totemd_lab.judges.services import Judge, Kind, Violation

LIMIT_S = 60.0
"""For noticing a fault, acting on it, and forgetting it. This is a promise, so a slow machine does not extend it."""
NOTICE_S = 35.0
"""When a prediction counts as final although it ignores a fault. The manual allows 30 s for a warning."""
POLL_S = 2.0
"""Each reading starts two commands."""

Complaint = tuple[Kind, str] | None


@dataclass
class Tally:
    """What a run has covered and seen."""

    faults: Counter[str] = field(default_factory=Counter)
    events: Counter[str] = field(default_factory=Counter)
    confirmed: Counter[str] = field(default_factory=Counter)
    violations: Counter[str] = field(default_factory=Counter)
    remembered_failures: int = 0
    longest_recovery_s: float = 0.0

    def __str__(self) -> str:
        return (
            f"faults: {dict(self.faults)}\nevents: {dict(self.events)}\n"
            f"predictions that came true: {dict(self.confirmed)}\nviolations: {dict(self.violations)}\n"
            f"longest recovery: {self.longest_recovery_s:.0f} s; "
            f"failures that stayed on record until `service start`: {self.remembered_failures}"
        )


@dataclass(frozen=True)
class Fault:
    """A fault that is in force on one host."""

    kind: FaultKind
    host: str
    service: str

    def hits(self, service: Service) -> bool:
        return self.service == service.name or not self.kind.hits_one_service


class PredictionJudge:
    """Any method may raise Violation. `safety` goes on judging copies and the hosts' own parts."""

    def __init__(self, safety: Judge, tally: Tally) -> None:
        assert isinstance(safety.cluster, Site)
        self.safety = safety
        self.site = safety.cluster
        self.tally = tally
        self.faults: list[Fault] = []
        self.drained = ""
        self.reading = Reading({}, [])
        """The latest."""

    # What the lab knows

    @property
    def services(self) -> list[Service]:
        return self.safety.services

    def host_of(self, service: Service) -> str:
        """Return the host on which the kernel shows a service's program, or ""."""
        return next((name for name in NAMES if service.workers[0] in self.safety.held(name)), "")

    def hosts_since(self, first: int, service: Service) -> list[str]:
        """Return the hosts that have run a service's program from the sample `first` on, in that order."""
        samples = self.safety.holders.samples()[first:]
        names = (name for sample in samples for name, held in sample.held.items() if service.workers[0] in held)
        return list(dict.fromkeys(names))

    def latest_sample(self) -> int:
        return len(self.safety.holders.samples()) - 1

    def broken(self, host: str, service: Service) -> set[str]:
        """Return the broken parts of a host that concern a service."""
        return {fault.kind.part for fault in self.faults if fault.host == host and fault.hits(service)}

    def sound_hosts(self, service: Service) -> list[str]:
        return [host.name for host in self.site.running() if not self.broken(host.name, service)]

    def has_enough_disks(self) -> bool:
        """Return whether a majority of the hosts can store the shared files."""
        failing = {fault.host for fault in self.faults if fault.kind.part == "disk"}
        return sum(host.name not in failing for host in self.site.running()) >= 2

    def has_no_uplink(self) -> bool:
        lost = {fault.host for fault in self.faults if fault.kind.part == "uplink"}
        return all(host.name in lost for host in self.site.running())

    def overcommitted(self) -> set[str]:
        """Return the hosts that run more services than their memory holds."""
        counts = Counter(self.host_of(service) for service in self.services if "--memory" in service.options)
        return {name for name in NAMES if counts[name] * SERVICE_GIB > self.site.memory_gib[name]}

    # What totemd says

    def informant(self, without: str = "") -> BootedNode:
        """Return the host on which an administrator would type: one with the fewest faults."""
        counts = Counter(fault.host for fault in self.faults)
        return min((host for host in self.site.running() if host.name != without), key=lambda host: counts[host.name])

    def read(self) -> Reading:
        self.reading = Reading.of(self.informant())
        return self.reading

    def violation(self, kind: Kind, detail: str) -> Violation:
        return Violation(kind, f"{detail}\n    {self.reading}")

    def insist(self, complain: Callable[[], Complaint], limit_s: float = LIMIT_S) -> None:
        """Keep judging until there is no complaint. Only a look that began after the limit can fail."""
        deadline = time.monotonic() + limit_s
        while True:
            is_last = time.monotonic() > deadline
            complaint = complain()
            self.safety.check()
            if complaint is None:
                return
            if is_last:
                raise self.violation(*complaint)
            self.safety.watch(POLL_S)

    # Comparisons

    @contextmanager
    def undisturbed(self, services: Iterable[Service]) -> Iterator[None]:
        """Require that these services keep their program and address."""
        names = {service.name for service in services}
        first = self.latest_sample()
        yield
        if interrupted := names.intersection(self.safety.interrupted(first)):
            self.read()
            raise self.violation("disturbed", f"{sorted(interrupted)} had no reason to stop")

    def on_sound_hosts(self) -> list[Service]:
        return [service for service in self.services if self.host_of(service) in self.sound_hosts(service)]

    def await_notice(self) -> None:
        """Give totemd time to see the faults. Meanwhile, it must not call a working service down."""
        working = self.on_sound_hosts()
        deadline = time.monotonic() + NOTICE_S
        while True:
            is_last = time.monotonic() > deadline
            reading = self.read()
            for service in working:
                if "failed" in reading.results("services", service.name) and self.site.answers([service])[service.name]:
                    raise self.violation("false alarm", f"{service.name} serves its clients on a sound host")
            # A move without an uplink anywhere could come late.
            if is_last or (self._has_noticed(reading) and not self.has_no_uplink()):
                break
            self.safety.watch(POLL_S)
        if any(fault.kind.shows_at_once for fault in self.faults):
            self.insist(lambda: None if self.read().problems else ("false ok", "health is OK"), LIMIT_S - NOTICE_S)

    def _has_noticed(self, reading: Reading) -> bool:
        for fault in self.faults:
            is_ready = any(fault.host in reading.ready(one.name) for one in self.services if fault.hits(one))
            if fault.kind.shows_at_once and (is_ready or not reading.problems):
                return False
        return True

    def compare_present(self, *, expects_service: bool = False) -> None:
        """Wait until status and health agree with clients and hosts, and say the same twice in a row.

        With `expects_service`, totemd must also have served the clients wherever that is possible.
        """

        def complain() -> Complaint:
            earlier = self.reading.outline()
            before = self.site.answers(self.services)
            reading = self.read()
            answers = self.site.answers(self.services)
            if answers != before or reading.outline() != earlier:
                return "false status", f"nothing settles; the answers were {before} and {answers}"
            for service in self.services:
                if expects_service and not answers[service.name] and self._could_serve(service):
                    return "not running", f"no client reaches {service.name}, though {self.sound_hosts(service)} work"
                if complaint := self._compare_service(service, answers[service.name]):
                    return complaint
            return self._compare_memory()

        self.insist(complain)
        for answer in self.site.answers(self.services).values():
            self.tally.confirmed["served" if answer else "outage"] += 1

    def _could_serve(self, service: Service) -> bool:
        # Without a check, a wrong address is only reported: it is probably wrong on all hosts.
        if "listener" in self.broken(self.host_of(service), service):
            return False
        return bool(self.sound_hosts(service)) and self.has_enough_disks()

    def _compare_service(self, service: Service, answer: str) -> Complaint:
        name = service.name
        reading = self.reading
        results = reading.results("services", name)
        if not answer:
            # Hosts that all lack their uplink cannot tell whose fault it is.
            is_doubted = self.has_no_uplink() and reading.results("service_failover", name)
            return None if results or is_doubted else ("false ok", f"no client reaches {name}, and health passes it")
        if not self.has_enough_disks() and reading.state(name) == "unknown":
            return None
        if results or (reading.state(name), reading.owner(name)) != ("running", answer):
            return "false alarm", f"{answer} serves the clients of {name}"
        if unready := set(self.sound_hosts(service)) - {answer, self.drained, *reading.ready(name)}:
            return "false alarm", f"{sorted(unready)} have no fault, but are not ready for {name}"
        return None

    def _compare_memory(self) -> Complaint:
        if not self.has_enough_disks():
            return None
        short = self.overcommitted()
        named = self.reading.short_of_memory()
        if short - named:
            return "false ok", f"health does not say that {sorted(short - named)} are short of memory now"
        if named - short:
            return "false alarm", f"{sorted(named - short)} have enough memory"
        return None

    def await_normal(self) -> None:
        """The faults have been removed. Require that no trace of them is left within a minute.

        As documented, a service's real failure stays on record for ten minutes, or until `service start`.
        """
        faulty = {fault.host for fault in self.faults}
        self.faults = []
        began = time.monotonic()
        self.insist(lambda: self._abnormal(faulty))
        self.tally.longest_recovery_s = max(self.tally.longest_recovery_s, time.monotonic() - began)
        if failed := [service.name for service in self.services if self._failed_on(service, faulty)]:
            self.tally.remembered_failures += len(failed)
            for name in failed:
                self.safety.command(NAMES[0], f"totemctl service start {name}")
            self.insist(lambda: self._abnormal(set()))

    def _failed_on(self, service: Service, hosts: set[str]) -> set[str]:
        return hosts & {node["name"] for node in self.reading.nodes(service.name) if node["failures"]}

    def _abnormal(self, faulty: set[str]) -> Complaint:
        reading = self.read()
        answers = self.site.answers(self.services)
        excused = set()
        for service in self.services:
            name = service.name
            if not answers[name] or (reading.state(name), reading.owner(name)) != ("running", answers[name]):
                return "no recovery", f"the clients of {name} reach {answers[name] or 'no host'}"
            failed_on = self._failed_on(service, faulty)
            if unready := set(NAMES) - {answers[name], *failed_on, *reading.ready(name)}:
                return "no recovery", f"{sorted(unready)} have no fault, but are not ready for {name}"
            if failed_on:
                excused.add(("service_failover", f"service:{name}"))
            elif not reading.promises_takeover(name):
                return "no recovery", f"{name} has no takeover"
        if any((one["id"], one["subject"]) not in excused for one in reading.problems):
            return "no recovery", "health is not OK"
        return None
