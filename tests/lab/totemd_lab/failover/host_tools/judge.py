"""Judges one service from outside: counts its copies and the resets of hosts, and tries each node that is `ready`.

Bystanders are containers and guests that belong to no service. Each one that has been seen must keep its process.
A copy is a process, address, route or mount that the kernel shows, whoever has started it. An overlap that is shorter
than INTERVAL_S can go unseen. On a single host only processes are counted: a second mount shows after the next move.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Any

from totemd_lab.booted import NAMES
from totemd_lab.failover.host_tools.site import Site
from totemd_lab.judges.holders import Holders, Sample
from totemd_lab.judges.services import Kind, Violation
from totemd_lab.waiting import wait_until

INTERVAL_S = 0.1
PATIENCE_S = 60.0
POLL_S = 1.5
"""Each look at the status starts a command."""
BYSTANDER = "bystander "
"""The start of a bystander's label in the samples."""


@dataclass
class Tally:
    """What a run has covered and seen."""

    events: Counter[str] = field(default_factory=Counter)
    workloads: Counter[str] = field(default_factory=Counter)
    violations: Counter[str] = field(default_factory=Counter)
    ready_tried: int = 0
    faulty_hosts_reset: int = 0
    names_added: int = 0

    def __str__(self) -> str:
        return (
            f"events: {dict(self.events)}\nevents by workload: {dict(self.workloads)}\n"
            f"second copies: {self.violations['two copies']}; "
            f"false ready: {self.violations['false ready']} of {self.ready_tried} tried; "
            f"resets of healthy hosts: {self.violations['healthy host reset']}, "
            f"of faulty hosts: {self.faulty_hosts_reset}; "
            f"bystanders stopped: {self.violations['bystander stopped']}; payloads named later: {self.names_added}"
        )


def ready_nodes(status: dict[str, Any]) -> list[str]:
    """Return the nodes that `service status` shows as ready."""
    standbys = [node for node in status.get("nodes", ()) if node["name"] != status["node"]]
    return [node["name"] for node in standbys if node["ready"]]


def payload_advice(status: dict[str, Any]) -> str:
    """Return the warnings that ask for `--payload`, if the service has lost its takeover."""
    texts = [warning["text"] for node in status.get("nodes", ()) for warning in node.get("warnings", ())]
    return " ".join(text for text in texts if "--payload" in text) if status.get("no_takeover") else ""


def _labels(processes: Iterable[str]) -> Counter[str]:
    return Counter(process.partition("#")[0] for process in processes)


def describe(status: dict[str, Any]) -> str:
    problems = {node["name"]: node["problem"] for node in status.get("nodes", ())}
    return f"{status.get('state')} on {status.get('node')} ({status.get('reason')}), problems: {problems}"


class HostJudge:
    """Watches the service `name`, of which `holders` reports the `parts`. Any method may raise Violation."""

    def __init__(
        self, site: Site, holders: Holders, name: str, parts: set[str], tally: Tally, patience_s: float = PATIENCE_S
    ) -> None:
        self._site = site
        self._holders = holders
        self._name = name
        self._parts = parts
        self._tally = tally
        self._patience_s = patience_s
        self._judged = 0
        self._absent = ""
        """The host that need not answer, nor be ready."""
        self._faulty = ""
        """The host that has a fault, or is recovering from one."""
        self._resettable: set[str] = set()
        self._bystanders: dict[str, set[str]] = {name: set() for name in NAMES}
        """The processes that must last. A host is left out while its own tools may end them."""
        self._lacks_name = False

    def hosts(self) -> list[str]:
        """Return the hosts that have a copy now."""
        return self._hosts_in(self._holders.samples()[-1])

    def _hosts_in(self, sample: Sample) -> list[str]:
        # A process is reported as LABEL#PID.
        return [node for node, held in sample.held.items() if self._parts & {part.partition("#")[0] for part in held}]

    def check(self) -> None:
        """Judge the devices, and all samples since the last call."""
        if healthy := self._site.reset_hosts() - self._resettable:
            raise Violation("healthy host reset", f"{', '.join(sorted(healthy))}, with the service {self._name}")
        samples = self._holders.samples()
        for sample in samples[self._judged :]:
            if len(hosts := self._hosts_in(sample)) > 1:
                raise Violation("two copies", f"{self._name} is on {' and '.join(hosts)} at {sample.at:.1f}")
            for host in hosts:
                processes = sorted(part for part in sample.held[host] if part.startswith(f"{self._name}#"))
                if len(processes) > 1:
                    raise Violation("two copies", f"{host} has {' and '.join(processes)} at {sample.at:.1f}")
            for host, known in self._bystanders.items():
                known.update(part for part in sample.held[host] if part.startswith(BYSTANDER))
        self._judged = len(samples)
        for host, known in self._bystanders.items():
            if ended := known - samples[-1].held[host]:
                raise Violation("bystander stopped", f"{host} has lost {sorted(ended)}, with the service {self._name}")

    def await_bystanders(self, node: str, labels: Iterable[str]) -> None:
        """Wait until a host runs these bystanders."""
        expected = Counter(labels)

        def complaint() -> str:
            missing = expected - _labels(self._holders.samples()[-1].held[node])
            return f"{node} does not run {sorted(missing)}" if missing else ""

        self.wait("bystander stopped", complaint)

    @contextmanager
    def restarting(self, node: str) -> Iterator[None]:
        """Surround a restart of a host or its engine. Its bystanders may end, but must come back by themselves."""
        self.check()
        former = self._bystanders.pop(node)
        yield
        self.await_bystanders(node, _labels(former).elements())
        self._bystanders[node] = {part for part in self._holders.samples()[-1].held[node] if part.startswith(BYSTANDER)}

    @contextmanager
    def absent(self, node: str) -> Iterator[None]:
        """Expect no answer and no service from a host. It is healthy, so it must not be reset."""
        self._absent = node
        yield
        self._absent = ""

    @contextmanager
    def faulty(self, node: str, *, may_be_reset: bool) -> Iterator[None]:
        """Surround a host's fault, and wait until the host has recovered. Boot it if it is off."""
        self.check()
        self._faulty = node
        if may_be_reset:
            self._resettable.add(node)

        def unrecovered() -> str:
            if not self._site.node(node).running():
                if complaint := self._untaken(node):
                    return complaint
                self._tally.faulty_hosts_reset += node in self._site.reset_hosts()
                self._site.switch_on(node)
                self._resettable.clear()
            return self._unsettled()

        with self.restarting(node) if may_be_reset else nullcontext():
            yield
            self.wait("not running", unrecovered)
        self._faulty = ""
        self._resettable.clear()

    @property
    def _asked(self) -> str:
        return next(name for name in NAMES if name not in (self._absent, self._faulty))

    def status(self) -> dict[str, Any]:
        return self._site.service_status(self._asked)

    def attempt(self, script: str, node: str = "") -> str:
        """Run a script, by default on any working node. Return "" if it succeeds, and else what went wrong."""
        self.check()
        node = node or self._asked
        status, output = self._site.attempt(node, script)
        self.check()
        return f"{node}# {script}: status {status}: {output[-2000:].strip()}" if status else ""

    def command(self, script: str, node: str = "") -> None:
        """Run a script that must succeed."""
        if failure := self.attempt(script, node):
            raise Violation("command failed", failure)

    def wait(self, kind: Kind, complaint: Callable[[], str]) -> None:
        """Keep judging until `complaint` returns nothing."""
        latest = ""

        def is_over() -> bool:
            nonlocal latest
            self.check()
            latest = complaint()
            return not latest

        if not wait_until(is_over, self._patience_s, POLL_S):
            raise Violation(kind, f"{self._name}: {latest}; copies: {self.hosts()}; status: {describe(self.status())}")
        self.check()

    def watch(self, seconds: float, until: Callable[[], object] = bool) -> None:
        """Keep judging for a while, or `until` something that need not happen."""
        end = time.monotonic() + seconds
        while time.monotonic() < end and not until():
            time.sleep(POLL_S)
            self.check()

    def _runs_as_told(self, status: dict[str, Any]) -> bool:
        return status.get("state") == "running" and self.hosts() == [status["node"]]

    def wait_running(self, without: str) -> None:
        """Wait until the service runs on another host than `without`, and the status names that host."""
        self.wait("not running", lambda: self._untaken(without))

    def _untaken(self, node: str) -> str:
        has_moved = self.hosts() not in ([], [node]) and self._runs_as_told(self.status())
        return "" if has_moved else f"no takeover from {node}"

    def wait_gone(self) -> None:
        """Require that a service which was reported as stopped has no copy."""
        if not wait_until(lambda: not self.hosts(), min(self._patience_s, 1)):
            raise Violation("false status", f"{self._name} was stopped, but is still on {self.hosts()}")

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Allow no copy at all, not even one that the runner ends at once."""
        self.wait_gone()
        first = len(self._holders.samples()) - 1
        yield
        for sample in self._holders.samples()[first:]:
            if hosts := self._hosts_in(sample):
                raise Violation("false status", f"{self._name} was stopped, but ran on {hosts} at {sample.at:.1f}")

    def _unsettled(self) -> str:
        if not self.hosts():
            return "it is on no host"
        status = self.status()
        # Its start may fail beside a guest that the boot has started.
        if self._lacks_name and payload_advice(status):
            return ""
        if not self._runs_as_told(status):
            return "the status does not say that it runs there"
        in_order = {*ready_nodes(status), self._absent}
        in_order |= {node["name"] for node in status["nodes"] if node["name"] == status["node"] and not node["problem"]}
        unfit = [node for node in status["nodes"] if node["name"] not in in_order]
        for node in unfit:
            self._site.readmit(node["name"], self._asked)
            if node["failures"] and node["name"] == self._faulty:
                # The service would avoid that node for ten minutes.
                self.attempt(f"totemctl service start {self._name} --no-wait")
        return "a working node is not ready" if unfit else ""

    def settle(self) -> None:
        """Wait until the service runs where the status says, and all other working nodes are ready."""
        self.wait("not running", self._unsettled)

    @contextmanager
    def unnamed(self) -> Iterator[None]:
        """Let totemd keep the service on its node, provided that it asks for the setting which frees it."""
        self._lacks_name = True
        try:
            yield
        finally:
            self._lacks_name = False

    def await_advice(self, payload: str) -> None:
        """Wait until the service has lost its takeover, and a warning suggests this name."""
        self.wait("false status", lambda: "" if payload in payload_advice(self.status()) else f"{payload} is unnoticed")

    def name_payload(self, payload: str) -> None:
        """Follow the advice, after which the service must be free to move."""
        print(f"  setting --payload {payload}", flush=True)
        self.command(f"totemctl service set {self._name} --payload {payload}")
        self.wait("false alarm", lambda: self.status().get("no_takeover", "its state is unknown"))
        self.settle()
        self._tally.names_added += 1

    def ready(self) -> list[str]:
        """Return the nodes that are ready. A missing answer must not pass for "none"."""
        status: dict[str, Any] = {}

        def unanswered() -> str:
            nonlocal status
            status = self.status()
            return "its state is unknown" if status.get("state", "unknown") == "unknown" else ""

        self.wait("false status", unanswered)
        return ready_nodes(status)

    def try_ready(self) -> None:
        """Move the service to each node that is ready, where it must then run."""
        for node in self.ready():
            failure = self.attempt(f"totemctl service move {self._name} {node} --timeout 150")
            self._tally.ready_tried += 1
            if failure:
                raise Violation("false ready", f"{node} was ready, but: {failure}")
            if not wait_until(lambda node=node: self.hosts() == [node], min(self._patience_s, 2)):
                self.check()
                raise Violation("false ready", f"{self._name} is on {self.hosts()} after a move to {node}")
