"""A managed cluster of booted hosts that grows, and whose services are watched from outside."""

import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from enum import Enum, auto
from functools import partial
from pathlib import Path

from totemd.client import blocking
from totemd.client._files import open_files
from totemd.client.errors import TotemdClientError
from totemd.ha.admin.access import Access, Writes
from totemd.ha.admin.requests import request
from totemd.ha.status import View
from totemd.record import replace
from totemd_lab.booted import WORK_TREE, BootedCluster
from totemd_lab.booted.cluster import NETWORK
from totemd_lab.booted.node import BootedNode
from totemd_lab.builds import snapshot
from totemd_lab.failover.graphs import DAEMON
from totemd_lab.judges import probes
from totemd_lab.places import LabError
from totemd_lab.sizes.counters import counting_flushes
from totemd_lab.waiting import wait_until

PATIENCE_S = 300.0
POLL_S = 0.25
JOINS_AT_ONCE = 4
DEFINITIONS_AT_ONCE = 500
FIRST_ADDRESS = 100

_KERNEL_MINIMA = {
    "fs/inotify/max_user_instances": 1024,
    "net/ipv4/neigh/default/gc_thresh2": 4096,
    "net/ipv4/neigh/default/gc_thresh3": 8192,
}
"""All hosts share these limits, and 32 exceed the kernel's defaults."""
_MOUNT = "systemctl enable --now totemd totemd-files-mount && totemctl files wait"


class Payload(Enum):
    """What each service consists of."""

    ADDRESS = auto()
    PROCESS = auto()


def _raise_limits(stack: ExitStack) -> None:
    for name, minimum in _KERNEL_MINIMA.items():
        setting = Path("/proc/sys", name)
        if setting.exists() and int(before := setting.read_text()) < minimum:
            setting.write_text(str(minimum))
            stack.callback(setting.write_text, before)


@contextmanager
def access_to(node: BootedNode) -> Iterator[Access]:
    """Connect to a host's daemon and store. This costs far less than running totemctl there."""
    with (
        blocking.connect(str(node.path("/run/totemd/totemd.sock")), timeout_s=PATIENCE_S) as daemon,
        open_files(str(node.path("/run/totemd-files/files.sock")), timeout_s=PATIENCE_S) as files,
    ):
        yield Access(daemon, files)


class GrowingCluster(BootedCluster):
    """Hosts with daemon, store, mount and runner, which share one copy of totemd. `stack` removes them."""

    def __init__(self, stack: ExitStack, payload: Payload, failure_timeout_s: float = 1.0, release: str = "") -> None:
        _raise_limits(stack)
        is_installed = not release and (WORK_TREE.installed / "totemd").is_dir()
        image = WORK_TREE if is_installed else snapshot(stack, release)
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-flushes-")))
        super().__init__(image=counting_flushes(image, directory))
        stack.enter_context(self)
        self._payload = payload
        self._failure_timeout_s = failure_timeout_s
        self.service_count = 0

    def _add_host(self) -> BootedNode:
        node = self.boot(len(self.nodes) + 1, units={"sleeper@.service": DAEMON})
        node.add_fuse()
        return node

    def grow(self, size: int) -> None:
        """Boot and join hosts until there are `size`."""
        if not self.nodes:
            self.create_cluster([self._add_host().name], self._failure_timeout_s)
            self.shell("n1", _MOUNT)
        ticket = self.shell("n1", f"totemctl cluster invite --ttl 3600 --uses {size - len(self.nodes)}")
        with ThreadPoolExecutor(JOINS_AT_ONCE) as pool:
            joins = []
            while len(self.nodes) < size:
                node = self._add_host()
                command = f"totemctl cluster join --node-id {node.nodeid} && {_MOUNT}"
                joins.append(pool.submit(self.shell, node.name, command, ticket, timeout_s=2 * PATIENCE_S))
        for join in joins:
            join.result()

    def part(self, number: int) -> str:
        """Return the address or unit of service `number`."""
        if self._payload is Payload.ADDRESS:
            return NETWORK.format(FIRST_ADDRESS + number)
        return f"sleeper@{number}.service"

    def add_command(self, number: int) -> str:
        """Return the arguments of totemctl that add service `number`."""
        if self._payload is Payload.ADDRESS:
            return f"service add s{number} --address {self.part(number)}/24"
        return f"service add s{number} --unit {self.part(number)}"

    def spread_services(self, count: int) -> None:
        """Have `count` services run on the hosts in turn. All but the first are copies of its definition."""
        if not self.service_count:
            self.shell("n1", f"totemctl {self.add_command(0)}")
        self.wait_for_hosts()
        self.service_count = count
        targets = {number: self.nodes[number % len(self.nodes)] for number in range(count)}
        with access_to(self.nodes[0]) as access:
            for first in range(0, count, DEFINITIONS_AT_ONCE):
                batch = list(targets.items())[first : first + DEFINITIONS_AT_ONCE]
                access.write(partial(self._requests, targets=batch))
        if not wait_until(lambda: self.owners() == targets, PATIENCE_S, POLL_S):
            placed = len(self.owners().items() & targets.items())
            raise LabError(f"of {count} services, {len(self.owners())} run, and {placed} on the requested host")

    def _requests(self, view: View, targets: Sequence[tuple[int, BootedNode]]) -> Writes:
        model = view.snapshot.definitions["s0"]
        writes: Writes = {}
        for number, node in targets:
            if self._payload is Payload.ADDRESS:
                resources = replace(model.resources, addresses=(f"{self.part(number)}/24",))
            else:
                resources = replace(model.resources, units=(self.part(number),))
            writes = {**writes, **request(view, f"s{number}", replace(model, resources=resources), node.nodeid)}
        return writes

    def _parts_on(self, node: BootedNode) -> set[str]:
        if self._payload is Payload.ADDRESS:
            return set(probes.ipv4_addresses(node.pid))
        return set(probes.active_units(f"{node.cgroup}/system.slice"))

    def owners(self) -> dict[int, BootedNode]:
        """Ask the kernel which host has each service. Raise LabError if two have one."""
        numbers = {self.part(number): number for number in range(self.service_count)}
        owners: dict[int, BootedNode] = {}
        for node in self.running():
            for part in self._parts_on(node) & numbers.keys():
                rival = owners.get(numbers[part])
                # The service may have moved since the look at the rival.
                if rival and part in self._parts_on(rival):
                    raise LabError(f"{part} is on both {rival.name} and {node.name}")
                owners[numbers[part]] = node
        return owners

    def wait_for_services(self) -> None:
        """Wait until all services run."""
        if not wait_until(lambda: len(self.owners()) == self.service_count, PATIENCE_S, POLL_S):
            raise LabError(f"only {len(self.owners())} of {self.service_count} services run")

    def wait_for_hosts(self) -> None:
        """Wait until the runners of all hosts are present and have reported."""
        missing = {node.nodeid for node in self.nodes}

        def have_reported() -> bool:
            with suppress(TotemdClientError), access_to(self.nodes[0]) as access:
                view = access.view()
                for nodeid, report in view.snapshot.reports.items():
                    if report.instance in view.present:
                        missing.discard(nodeid)
            return not missing

        if not wait_until(have_reported, PATIENCE_S, 1.0):
            raise LabError(f"the runners of the nodes {sorted(missing)} have not reported")

    def cut_power(self, nodes: Sequence[BootedNode]) -> None:
        """Power hosts off together, without a notice to the others."""
        for node in nodes:
            node.connect("")
        with ThreadPoolExecutor(len(nodes)) as pool:
            list(pool.map(BootedNode.kill, nodes))

    def cold_start(self) -> None:
        """Boot the hosts that are off, all at once."""
        booting = [node for node in self.nodes if not node.running()]
        with ExitStack() as thaw:
            for node in booting:
                node.power_on()
                # Otherwise the first hosts would take the CPUs from the lab, and get far ahead.
                node.pause()
                thaw.callback(node.resume)
