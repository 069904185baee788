"""The lab's back end of emulated hosts."""

import os
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from totemd_lab.booted import BootedCluster
from totemd_lab.booted.hosts import Host, HostCluster
from totemd_lab.kernels import relays
from totemd_lab.kernels.image import build_image
from totemd_lab.kernels.node import OWN_DISK, SHARED_DISK, SPARE_DISK, KernelNode
from totemd_lab.kernels.timeline import Timeline
from totemd_lab.places import run

DISK_BYTES = 64 << 20


class KernelCluster(HostCluster[Host]):
    """The emulated servers hake and ling, and the booted host tope, all unconfigured.

    Each server has two empty disks, they share a third, and a second network joins them. `log` gets the timeline.
    """

    def __init__(self, log: Path) -> None:
        self._checked_at = 0.0
        with ExitStack() as self._opened:
            self._directory = Path(self._opened.enter_context(tempfile.TemporaryDirectory(prefix="totemd-kernels-")))
            self.shared = self._directory / "shared"
            self.shared.mkdir()
            self.timeline = self._opened.enter_context(closing(Timeline(log)))
            self._image = build_image(self._directory)
            booted = self._opened.enter_context(BootedCluster())
            self.bridges, self.nodes = booted.bridges, []
            run(self.bridge.place, ["ip", "link", "add", "replication", "up", "type", "bridge", "forward_delay", "0"])
            self.servers = self.add_host(1, "hake"), self.add_host(2, "ling")
            shared_disk = self._add_disk("shared")
            units: dict[str, str] = {}
            for node in self.servers:
                node.disks |= {OWN_DISK: self._add_disk(node.name), SHARED_DISK: shared_disk}
                node.disks[SPARE_DISK] = self._add_disk(f"{node.name}-spare")
                node.start()
                units |= relays.client_units(node.address)
            self.witness = booted.boot(3, units=units, name="tope")
            self.nodes.append(self.witness)
            self._opened = self._opened.pop_all()

    def add_host(self, number: int, name: str) -> KernelNode:
        """Add an emulated host that is off."""
        node = KernelNode(number, name, self.bridge, self._image, self._directory, self.timeline)
        self._opened.callback(node.kill)
        self.nodes.append(node)
        return node

    def _add_disk(self, name: str) -> Path:
        (path := self._directory / f"{name}.img").touch()
        os.truncate(path, DISK_BYTES)
        return path

    def peer(self, node: KernelNode) -> KernelNode:
        """Return the other server."""
        return self.servers[1 - self.servers.index(node)]

    def set_replication(self, *, up: bool) -> None:
        """Repair or break the second network. The servers keep their carrier."""
        self.timeline.add("both", "lab", f"replication {'up' if up else 'down'}")
        run(self.bridge.place, ["ip", "link", "set", "replication", "up" if up else "down"])

    def set_ring(self, *, up: bool) -> None:
        """Repair or break the first network between the servers. Both still reach the witness."""
        self.timeline.add("both", "lab", f"ring {'up' if up else 'down'}")
        for node in self.servers:
            run(self.bridge.place, ["bridge", "link", "set", "dev", node.port, "isolated", "off" if up else "on"])

    def power_off(self, node: Host) -> None:
        # An emulated host sends nothing as it dies.
        if node is self.witness:
            node.connect("")
        node.kill()

    def wait(self, what: str, condition: Callable[[], object], timeout_s: float = 40.0) -> None:
        """Wait for a condition, and fail at once if a program of totemd has crashed on a server."""

        def holds() -> object:
            since, self._checked_at = self._checked_at, time.monotonic()
            for crash in self.timeline.find("", "log", r"(totem|ha-).*Traceback \(most recent", since):
                time.sleep(2)
                raise AssertionError(f"a crash on {crash.host}:\n{self.node(crash.host).log_tail(80)}")
            return condition()

        super().wait(what, holds, timeout_s)

    def ask(self, node: KernelNode, *words: str) -> str:
        """Return the output of totemctl for a server, from the witness's host if that is on."""
        if not self.witness.running():
            return node.run("totemctl", *words)[1]
        output = self.witness.run("env", *relays.environment(node.address), "totemctl", *words)[1]
        self.timeline.add(node.name, "totemctl", output.rstrip())
        return output

    def wait_logged(self, node: KernelNode, pattern: str, since: float) -> None:
        """Wait for a line of the kernel or the journal, which costs the host nothing."""
        self.wait(f"{node.name} logs {pattern!r}", lambda: self.timeline.find(node.name, "log", pattern, since), 100)

    @contextmanager
    def booting_unseen(self, node: KernelNode) -> Iterator[None]:
        """Boot a server without cables, and plug them in afterwards. To the others it is off, but a minute is saved."""
        node.connect("")
        self.set_replication(up=False)
        node.start()
        yield
        node.connect("br0")
        self.set_replication(up=True)

    def close(self) -> None:
        self._opened.close()
