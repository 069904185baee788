"""What surrounds two simulated hosts with DRBD: their links, quorum, the shared files and the service's ownership.

The last three have simulations of their own. Here they are reduced to what they guarantee: one register with
compare-and-set, and at most one owner.
"""

from abc import abstractmethod
from collections import Counter
from collections.abc import Sequence
from random import Random

from simulator.drbd.kernel import Disk, Kernel
from simulator.schedules.schedule import Schedule
from simulator.simulation import Simulation
from simulator.trace import Trace
from totemd.ha.storage.drbd.core import Record
from totemd.ha.storage.drbd.repairs import Differences


class Machine:
    """A host and its current faults."""

    def __init__(self, kernel: Kernel) -> None:
        self.kernel = kernel
        self.faults: Counter[str] = Counter()
        self.is_on = True
        self.unsettled = 0
        """The number of its writes that are on their way to the store."""

    @property
    def is_hung(self) -> bool:
        return bool(self.faults.get("hang"))


class Site(Simulation):
    """What the hosts' processes can use."""

    servers: Sequence[Machine]

    def __init__(self, schedule: Schedule, trace: Trace | None) -> None:
        super().__init__(schedule, trace)
        self.random = Random(schedule.seed)
        self.write_gap_s = self.random.choice((1.0, 3.0, 10.0))
        self._slowest_s = self.random.choice((0.3, 3.0))
        self.record: Record | None = None
        self.version = self._writes = 0
        self.unrecorded_resyncs = 0
        """How many resyncs have begun since the record was written."""
        self.differences: Differences | None = None
        self.has_chosen = False
        """Whether the administrator has chosen a disk since the last verify."""
        self.owner = 0
        """The node that owns the service, or 0."""

    @abstractmethod
    def inject(self, fault: str, node: int, seconds: float) -> None:
        """Begin a fault, and repair it after `seconds`."""

    @abstractmethod
    def judge_ready(self, kernel: Kernel) -> None:
        """Check a host that has just been called ready."""

    def judge_reconnect(self, server: Machine) -> None:
        """Check a runner that is about to reconnect. It can know of differences at least until its host reboots."""
        kernel = server.kernel
        news = [line for line in kernel.messages if line.startswith("block")]
        is_intact = min(kernel.state.disk, kernel.peer.state.disk) > Disk.Inconsistent
        if kernel.differs and is_intact and news and "verify" in news[-1] and not self.has_chosen:
            self.violated("no repair destroys a copy", "DRBD-10", f"node {kernel.number} resyncs over differences")

    def say(self, server: Machine, what: object) -> None:
        if self.trace is not None:
            self.trace.line(self.now, server.kernel.number, str(what))

    def delay(self) -> float:
        """Return the duration of a step. Most are short, and any can be overtaken by many others."""
        return 0.005 + self._slowest_s * self.random.random() ** 6

    def next_write(self) -> int:
        self._writes += 1
        return 1 << self._writes

    def _anywhere(self, fault: str) -> bool:
        return bool(self.servers[0].faults.get(fault) or self.servers[1].faults.get(fault))

    @property
    def _both_present(self) -> bool:
        return self.servers[0].is_on and self.servers[1].is_on and not self._anywhere("cable")

    @property
    def _link_works(self) -> bool:
        return self._both_present and not self._anywhere("link") and not self._anywhere("address")

    @property
    def can_agree(self) -> bool:
        return self.servers[0].kernel.in_step and self._link_works

    def is_quorate(self, server: Machine) -> bool:
        return self._both_present or not (server.faults["cable"] or self._anywhere("witness"))

    def has_store(self, server: Machine) -> bool:
        return self.is_quorate(server) and not server.faults["store"]

    def commit(self, server: Machine, new: Record, version: int, replies: list[bool]) -> None:
        server.unsettled -= 1
        if version == self.version and self.has_store(server):
            self.record, self.version = new, version + 1
            self.unrecorded_resyncs = 0
            self.say(server, new)
            if not server.faults["lossy"] or self.random.random() < 0.5:
                replies.append(True)
