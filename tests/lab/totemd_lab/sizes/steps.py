"""The operations that are measured on a growing cluster, and their results."""

import re
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from subprocess import TimeoutExpired

from totemd.client.errors import TotemdClientError
from totemd_lab.booted.node import BootedNode
from totemd_lab.places import LabError, Machine, Process, run
from totemd_lab.sizes.cluster import GrowingCluster, access_to
from totemd_lab.sizes.counters import ring_counters, traffic, usage
from totemd_lab.waiting import wait_for

_TEST_ADDRESS = "127.0.0.99"
WRITES = 100
CALM_S = 10.0
"""Lets the announcements of addresses end."""
AFTERMATH_MAX_S = 10
QUIET_PACKETS_PER_S = 30.0
"""An operation is over once the hosts receive at most this much more than when idle."""


@dataclass
class Result:
    """What one operation has cost a host, by the names in `counters.usage`."""

    hosts: int
    operation: str
    seconds: float
    counted_s: float
    """This includes the aftermath. The counts include all idle work in that time."""
    mean: dict[str, float]
    highest: dict[str, float]
    remark: str = ""

    def row(self) -> str:
        mean = Counter(self.mean)
        figures = (mean["packets"], mean["bytes"] / 1000, mean["flushes"], mean["cpu_ms"], self.seconds)
        return f"| {self.operation} | {self.hosts} | {' | '.join(map(_figure, figures))} |"


def _figure(value: float) -> str:
    return f"{value:.0f}" if value >= 10 else f"{value:.2g}"


HEADING = "| per host | hosts | packets received | kB received | flushes | CPU, ms | elapsed, s |\n|" + "---|" * 7


def table(results: Sequence[Result]) -> str:
    """Return a Markdown table in which the rows of each operation are together."""
    operations = [result.operation for result in results]
    ordered = sorted(results, key=lambda result: operations.index(result.operation))
    return "\n".join([HEADING, *(result.row() for result in ordered)])


def deleted_addresses(events: str) -> set[str]:
    """Return the addresses that the output of `ip monitor address` shows as removed."""
    return set(re.findall(r"^Deleted .* inet ([\d.]+)/", events, re.MULTILINE))


@contextmanager
def keeping_addresses(nodes: Sequence[BootedNode]) -> Iterator[None]:
    """Raise LabError if one of these hosts loses an address in the context, however briefly."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-addresses-")))
        monitors = {}
        for node in nodes:
            argv = ["nsenter", f"--target={node.pid}", "--net", "ip", "-4", "monitor", "address"]
            monitors[node.name] = stack.enter_context(closing(Process(Machine(), argv, directory / node.name)))
        for node in nodes:
            wait_for(f"{node.name} is watched", partial(_notices_removal, node, monitors[node.name]))
        yield
        losses = []
        for name, monitor in monitors.items():
            if not monitor.running():
                raise LabError(f"the monitor of {name} has ended")
            addresses = deleted_addresses(monitor.output.read_text()) - {_TEST_ADDRESS}
            losses += [f"{address} on {name}" for address in sorted(addresses)]
        if losses:
            raise LabError(f"services were stopped on surviving hosts: {', '.join(losses)}")


def _notices_removal(node: BootedNode, monitor: Process) -> bool:
    commands = f"address add {_TEST_ADDRESS}/32 dev lo\naddress del {_TEST_ADDRESS}/32 dev lo\n"
    run(node, ["ip", "-batch", "-"], text_in=commands)
    return _TEST_ADDRESS in deleted_addresses(monitor.output.read_text())


class Steps:
    """Measures operations, and prints each result at once. A failure is recorded, not raised."""

    def __init__(self, cluster: GrowingCluster, journals: Path | None, *, details: bool) -> None:
        self._cluster = cluster
        self._journals = journals
        self._details = details
        self._idle_packets_per_s = 0.0
        self._began = time.monotonic()
        self.results: list[Result] = []
        self.failures: list[str] = []
        print(HEADING, flush=True)

    def _say(self, text: str) -> None:
        print(f"{text} (at {time.monotonic() - self._began:.0f} s)", flush=True)

    def attempt(self, title: str, action: Callable[[], object]) -> bool:
        """Run `action`, and return whether it has succeeded."""
        try:
            action()
        except (LabError, TimeoutExpired, TotemdClientError, OSError, AssertionError) as error:
            self.failures.append(f"{len(self._cluster.nodes)} hosts, {title}: {error}")
            self._say(f"FAILED: {self.failures[-1]}")
            self.save_journals(f"failure-{len(self.failures)}")
            return False
        return True

    def save_journals(self, label: str) -> None:
        """Save the journals of the running hosts, if they are wanted."""
        if self._journals:
            directory = self._journals / f"{len(self._cluster.nodes)}-{label}"
            directory.mkdir(parents=True, exist_ok=True)
            for node in self._cluster.running():
                (directory / f"{node.name}.log").write_text(node.journal())

    def measure(self, title: str, operation: Callable[[], str | None], repeats: float | None = None) -> bool:
        """Count what `operation` costs, which may return a remark. Return whether it has succeeded.

        With `repeats`, the figures are divided by that number, and the aftermath is not counted.
        """
        return self.attempt(title, partial(self._count, title, operation, repeats))

    def _usage(self, node: BootedNode) -> Counter[str]:
        counts = usage(node)
        if self._details:
            counts.update(ring_counters(node))
        return counts

    def _count(self, title: str, operation: Callable[[], str | None], repeats: float | None = None) -> None:
        cluster = self._cluster
        before = {node: self._usage(node) for node in cluster.running()}
        began = time.monotonic()
        remark = operation() or ""
        seconds = time.monotonic() - began
        if len(cluster.running()) > len(before):
            cluster.wait_for_hosts()
        if repeats is None:
            self._wait_until_quiet()
            repeats = 1
        used = [self._usage(node) - before.get(node, Counter()) for node in cluster.running()]
        total = sum(used, Counter())
        mean = {name: total[name] / len(used) / repeats for name in total}
        highest = {name: max(counts[name] for counts in used) / repeats for name in total}
        result = Result(len(cluster.nodes), title, seconds / repeats, time.monotonic() - began, mean, highest, remark)
        self.results.append(result)
        self._say(f"{result.row()} {remark}")
        if self._details:
            figures = ", ".join(f"{name} {_figure(mean[name])} ({_figure(highest[name])})" for name in mean)
            print(f"    mean (highest), counted for {result.counted_s:.1f} s: {figures}", flush=True)

    def _wait_until_quiet(self) -> None:
        nodes = self._cluster.running()
        for _ in range(AFTERMATH_MAX_S):
            before = sum(traffic(node)["packets"] for node in nodes)
            time.sleep(1)
            received = sum(traffic(node)["packets"] for node in nodes) - before
            if received / len(nodes) <= self._idle_packets_per_s + QUIET_PACKETS_PER_S:
                return

    def _distribution(self) -> str:
        loads = Counter(self._cluster.owners().values())
        hosts = Counter(loads[node] for node in self._cluster.running())
        return "services: " + ", ".join(f"{load} on {count} hosts" for load, count in sorted(hosts.items()))

    def command(self, arguments: str) -> str:
        output = self._cluster.shell("n1", f"totemctl {arguments}")
        return f"printed {len(output)} characters"

    def health(self) -> str:
        return self._cluster.nodes[0].ctl("health", check=None).stdout.partition("\n")[0]

    def idle(self, seconds: float) -> None:
        self._say("the cluster is set up")
        time.sleep(CALM_S)
        if self.measure("idle, each second", partial(time.sleep, seconds), seconds):
            self._idle_packets_per_s = self.results[-1].mean.get("packets", 0.0)

    def write(self) -> None:
        def operation() -> None:
            with access_to(self._cluster.nodes[0]) as access:
                for number in range(WRITES):
                    access.files.put("/small", b"%d" % number)

        self.measure("one of many small writes", operation, WRITES)

    def add_service(self) -> None:
        number = self._cluster.service_count
        self.measure("service add", partial(self.command, self._cluster.add_command(number)))
        self.attempt("service remove", partial(self.command, f"service remove s{number}"))
        self._wait_until_quiet()

    def move_service(self) -> None:
        self.measure("service move", partial(self.command, f"service move s0 {self._cluster.nodes[-1].name}"))

    def _lose(self, victims: Sequence[BootedNode]) -> str:
        owners = self._cluster.owners()
        lost = sum(node in victims for node in owners.values())
        if not lost:
            raise LabError("the hosts to lose have no service")
        self._cluster.cut_power(victims)
        self._cluster.wait_for_services()
        return f"{lost} failed over; {self._distribution()}"

    def lose_host(self) -> None:
        self.measure("a lost host", partial(self._lose, [self._cluster.nodes[1]]))

    def cold_start(self) -> None:
        def operation() -> str:
            self._cluster.cold_start()
            self._cluster.wait_for_services()
            return self._distribution()

        self.save_journals("before-cold-start")
        self._cluster.cut_power(self._cluster.running())
        self.measure("a cold start", operation)

    def lose_quarter(self) -> None:
        """Power off every fourth host, beginning with the first. No service on another host may stop."""
        nodes = self._cluster.nodes
        victims = nodes[::4]
        title = "a quarter of the hosts lost"

        def judge() -> None:
            self._cluster.wait_for_services()
            with keeping_addresses([node for node in nodes if node not in victims]):
                self._count(title, partial(self._lose, victims))
            self._say(f"losing {len(victims)} of {len(nodes)} hosts has restarted no service elsewhere")

        self.attempt(title, judge)
