"""Counts what everyday operations cost each host of a simulated cluster with stores, runners and services.

    PYTHONPATH=tests/lab python -m worlds.growth --nodes 4 32 --cpu 0.06 --only idle add

The ring uses multicast without encryption. Only the daemons' CPU time is modelled, and only the stores' flushes count.
"""

from argparse import ArgumentParser
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from simulator.checkers.reads import ReadChecker
from simulator.process import Guest
from simulator.schedules.schedule import Action, NetworkPath, Schedule
from simulator.services.cluster import ServiceCluster
from simulator.services.files import is_writable
from simulator.stores import Disk
from simulator.world import World
from totemd.documents import encode
from totemd.files.core.operations import Change
from totemd.files.core.steps import MakeDirectory, Put
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.inquiries import Assessment, Inquiry
from totemd.ha.core.model.paths import DEFINITIONS, NODES, OWNERS, ROOT
from totemd.services.questions.topics import ASSESS
from totemd.wire.packets import decode_packet, unbundled

SERVICES = 16
SCARCE_CPU = 2 / 32
"""A daemon's share of a CPU if 32 hosts share two."""
IDLE_S = 10.0
WRITES = 20
AFTERMATH_S = 1.0
"""Counting continues for this long after an operation."""
BOOT_SPREAD_S = 2.0
TIMEOUT_S = 120.0
HOST_FACTS = {"padding": "x" * 600}


@dataclass
class Cost:
    """What one operation has cost the average host, including the idle traffic in that time."""

    seconds: float
    packets: float
    """Received."""
    bytes: float
    flushes: float
    cpu_s: float
    busiest: float
    """The packets of the host that received the most."""
    kinds: dict[str, float]

    def __str__(self) -> str:
        kinds = ", ".join(f"{kind} {count:.1f}" for kind, count in self.kinds.items())
        return (
            f"{self.packets:.1f} packets (busiest {self.busiest:.0f}), {self.bytes:.0f} bytes, "
            f"{self.flushes:.1f} flushes, {1000 * self.cpu_s:.1f} ms of CPU, {self.seconds:.2f} s: {kinds}"
        )


@dataclass
class _Tally:
    by_receiver: Counter[int] = field(default_factory=Counter)
    datagrams: Counter[bytes] = field(default_factory=Counter)


class _CountingDisk(Disk):
    flushes = 0

    def write(self, batch) -> None:
        self.flushes += bool(batch)
        super().write(batch)


class _VersionChecker(ReadChecker):
    """Does not list all files on each host after each write, which would take much of a large run's time."""

    def shows(self, nodeid, view) -> None:
        self.newest = max(self.newest, view.version)


def _definition(number: int) -> Definition:
    return Definition(Resources(addresses=(f"192.0.2.{number + 1}/24",)))


class CountedCluster(World):
    """A cluster on a lossless network whose services all run. Each daemon has `cpu_share` of a CPU."""

    def __init__(self, nodes: int, cpu_share: float = 1.0, services: int = SERVICES, seed: int = 1) -> None:
        nodeids = range(1, nodes + 1)
        actions = [Action(0.0, "cpu", nodeid, ("1",)) for nodeid in nodeids]
        # A schedule with this verb has stores.
        actions.append(Action(0.0, "work", 1, ("0",)))
        actions += [Action(0.0, "start", nodeid) for nodeid in nodeids]
        path = NetworkPath(delay_s=0.0002, reordering=0)
        schedule = Schedule(
            seed=seed,
            nodes=nodes,
            votes=(1,) * nodes,
            path=path,
            totem=(("silence", "1000"),),
            quorum=(),
            actions=tuple(actions),
            calm_s=1e6,
            history=1,
            locks=1,
        )
        super().__init__(schedule)
        self.file_checker.reads = _VersionChecker(self.violated)
        self._tally = _Tally()
        self._service_count = 0
        for nodeid, host in self.hosts.items():
            self.file_checker.disks[nodeid] = _CountingDisk(self.file_checker.disk(host).copy)
        self._wait("writable files", self._are_all_writable)
        self._commit(*(MakeDirectory(path) for path in (ROOT, DEFINITIONS, OWNERS, NODES)))
        self.services = ServiceCluster(self, self.lives, self.file_checker, self._act)
        self._define(services)
        for nodeid in nodeids:
            self._do("cpu", nodeid, cpu_share)
        self.run_until(self.now + 5.0)

    def arrive(self, source, target, data, sent, unicast) -> None:
        if self.hosts[target].is_on:
            self._tally.by_receiver[target] += 1
            self._tally.datagrams[data] += 1
        super().arrive(source, target, data, sent, unicast)

    def owners(self) -> dict[str, int]:
        """Return the node on which each service has processes."""
        return {
            name: nodeid
            for nodeid, systemd in self.services._hosts.items()
            for name, units in systemd.units.items()
            if units.token
        }

    def cost_of_idle(self) -> Cost:
        """One second without requests."""
        return self._count(lambda: self.run_until(self.now + IDLE_S), repeats=IDLE_S, aftermath_s=0.0)

    def cost_of_write(self) -> Cost:
        """One of many small writes in a row."""

        def operation() -> None:
            for number in range(WRITES):
                self._commit(Put("/small", b"%d" % number))

        return self._count(operation, repeats=WRITES, aftermath_s=0.0)

    def cost_of_health(self) -> Cost:
        """The hosts' reports, the test message and the test write. Simulated stores have no survey."""
        asker = self.lives[1]
        reports = asker.node.host_reports
        for life in self.living:
            life.node.host_reports.inspect = lambda life=life: self._answer_soon(
                life, lambda: life.node.host_reports.inspected(HOST_FACTS)
            )

        def operation() -> None:
            asker.call(reports.results)
            client = Guest()
            asker.call(lambda: asker.node.cpg.join(client, b"health", 1))
            self._wait("the test message", lambda: bool(asker.node.cpg.members(b"health")))
            asker.call(lambda: asker.node.cpg.disconnect(client))
            self._commit(Put("/small", b""))
            self._wait(
                "the hosts' reports", lambda: sum(bool(row["host"]) for row in reports.results()) == len(self.living)
            )

        return self._count(operation)

    def cost_of_add(self) -> Cost:
        """Ask all nodes about a new service, define it, and wait until it runs."""
        for life in self.living:
            life.node.questions.serve(
                ASSESS,
                lambda question, life=life: self._answer_soon(life, lambda: question.reply(encode(Assessment()))),
            )

        def operation() -> None:
            asker = self.lives[1]
            answers = {}
            inquiry = encode(Inquiry("new", _definition(self._service_count)))
            asker.call(lambda: asker.node.questions.ask(ASSESS, inquiry, None, 50.0, answers.update))
            self._wait("the assessments", lambda: bool(answers))
            assert not any(answer.failure for answer in answers.values()), answers
            self._define(1)

        return self._count(operation)

    def cost_of_move(self) -> Cost:
        """Move a service to the next node."""
        target = self.owners()["s0"] % len(self.hosts) + 1

        def operation() -> None:
            self._do("service_start", 0, 0, target)
            self._wait("the move", lambda: self.owners().get("s0") == target)

        return self._count(operation)

    def cost_of_loss(self) -> Cost:
        """Power off a host with services, and wait until they run elsewhere. The host stays off."""

        def operation() -> None:
            self._do("off", max(self.owners().values()), 0)
            self._wait_for_services()

        return self._count(operation)

    def cost_of_cold_start(self) -> Cost:
        """After a power cut, boot all hosts at slightly different times, and wait until all services run."""
        random = Random(self.schedule.seed)
        for nodeid in self.hosts:
            self._do("off", nodeid, 1)
        self.run_until(self.now + 1.0)

        def operation() -> None:
            for nodeid in self.hosts:
                self.at(self.now + random.uniform(0, BOOT_SPREAD_S), self._do, "start", nodeid)
            self._wait("writable files", self._are_all_writable)
            self._wait_for_services()

        return self._count(operation)

    def _count(self, operation: Callable[[], object], repeats: float = 1, aftermath_s: float = AFTERMATH_S) -> Cost:
        self.run_until(self.now + AFTERMATH_S)
        self._tally = _Tally()
        began = self.now
        flushes = self._flushes()
        cpu_s = self._cpu_s()
        operation()
        seconds = self.now - began
        self.run_until(self.now + aftermath_s)
        assert not self.violations, self.violations
        shares = repeats * len(self.living)
        kinds: Counter[str] = Counter()
        for data, count in self._tally.datagrams.items():
            kinds[type(decode_packet(next(iter(unbundled(data))))).__name__] += count
        return Cost(
            seconds=seconds / repeats,
            packets=kinds.total() / shares,
            bytes=sum(len(data) * count for data, count in self._tally.datagrams.items()) / shares,
            flushes=(self._flushes() - flushes) / shares,
            cpu_s=(self._cpu_s() - cpu_s) / shares,
            busiest=max(self._tally.by_receiver.values()) / repeats,
            kinds={kind: count / shares for kind, count in kinds.most_common()},
        )

    def _flushes(self) -> int:
        return sum(disk.flushes for disk in self.file_checker.disks.values())

    def _cpu_s(self) -> float:
        return sum(host.cpu.used_s for host in self.hosts.values())

    def _do(self, verb: str, nodeid: int, *arguments: float) -> None:
        self._act(Action(self.now, verb, nodeid, tuple(map(str, arguments))))

    def _answer_soon(self, life, answer: Callable[[], None]) -> None:
        self.at(self.now + life.host.random.uniform(0.01, 0.1), life.call, answer)

    def _wait(self, what: str, condition: Callable[[], bool]) -> None:
        self.run_until(self.now + TIMEOUT_S, lambda: bool(self.violations) or condition())
        assert not self.violations, self.violations
        assert condition(), f"waited in vain for {what}"

    def _are_all_writable(self) -> bool:
        return len(self.living) == len(self.hosts) and all(is_writable(life.store) for life in self.living)

    def _wait_for_services(self) -> None:
        self.run_until(self.now + 0.2)
        self._wait("all services", lambda: len(self.owners()) == self._service_count)

    def _commit(self, *steps) -> None:
        versions: list[int] = []
        self.lives[1].store.change(Change(steps), versions.append, TIMEOUT_S)
        # `_wait` looks too rarely for writes in a row.
        deadline = self.now + TIMEOUT_S
        while not versions and self.now < deadline:
            self.run_until(self.now + 0.002)
            assert not self.violations, self.violations
        assert any(versions), "the write failed"

    def _define(self, count: int) -> None:
        numbers = range(self._service_count, self._service_count + count)
        self._service_count += count
        self._commit(*(Put(f"{DEFINITIONS}/s{number}", encode(_definition(number))) for number in numbers))
        self._wait_for_services()


OPERATIONS = {
    "idle": CountedCluster.cost_of_idle,
    "write": CountedCluster.cost_of_write,
    "health": CountedCluster.cost_of_health,
    "add": CountedCluster.cost_of_add,
    "move": CountedCluster.cost_of_move,
    "lose": CountedCluster.cost_of_loss,
    "cold": CountedCluster.cost_of_cold_start,
}


def main() -> None:
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[4, 32])
    parser.add_argument("--cpu", type=float, default=1.0, help="each daemon's share of a CPU")
    parser.add_argument("--services", type=int, default=SERVICES)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--only", nargs="+", choices=OPERATIONS, default=OPERATIONS)
    arguments = parser.parse_args()
    for nodes in arguments.nodes:
        cluster = CountedCluster(nodes, arguments.cpu, arguments.services, arguments.seed)
        for name in arguments.only:
            print(f"{nodes} nodes, {name}: {OPERATIONS[name](cluster)}", flush=True)
        print(f"{nodes} nodes, services per node: {sorted(Counter(cluster.owners().values()).values())}")


if __name__ == "__main__":
    main()
