"""The lab's back end of booted hosts."""

import re
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from totemd_lab import cluster
from totemd_lab.booted.image import WORK_TREE, Image, write_given
from totemd_lab.booted.node import BootedNode
from totemd_lab.booted.shared_disk import SharedDisk
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.console import Step
from totemd_lab.places import Bridge, LabError, run
from totemd_lab.waiting import wait_until

NAMES = cluster.NAMES[:3]
SETTINGS = RingSettings(transport="udpu", token_ms=1000, token_coefficient_ms=0)
NETWORK = SETTINGS.network


class BootedCluster(cluster.WiredCluster[BootedNode]):
    """Booted hosts on one switch. Those in `names` boot at once, unconfigured and with the unit files `units`."""

    def __init__(
        self,
        names: Sequence[str] = (),
        units: dict[str, str] | None = None,
        *,
        image: Image = WORK_TREE,
        settings: RingSettings = SETTINGS,
    ) -> None:
        self.nodes, self._image, self._settings = [], image, settings
        self._sides = 0
        with ExitStack() as self._opened:
            self.bridges = [self._opened.enter_context(closing(Bridge()))]
            for number, name in enumerate(names, 1):
                self.boot(number, 0, units, name=name)
            self._opened = self._opened.pop_all()

    def boot(
        self,
        number: int,
        count: int = 0,
        units: dict[str, str] | None = None,
        enabled: Sequence[str] = (),
        more: str = "",
        *,
        name: str = "",
        disk: Path | None = None,
    ) -> BootedNode:
        """Boot host `number` of `count` (0: without a configuration), with `more` in its configuration.

        `units` holds further unit files and drop-ins by name ("totemd.service.d/lab.conf"). `disk` is from `copy_disk`,
        and makes the host a clone, which keeps the disk's host name.
        """
        members = [Member(nodeid, NETWORK.format(nodeid)) for nodeid in range(1, count + 1)]
        conf = corosync_conf(members, self._settings, "/var/lib/totemd", "/tmp/unused.log") + more if members else ""
        node = BootedNode(number, name or f"n{number}", NETWORK.format(number), self.bridge, self._image)
        self._opened.callback(node.close)
        write_given(node.given, conf, units or {})
        if node.hardware:
            node.hardware.install(self._image)
        if disk is not None:
            node.restore_disk(disk)
        node.start(enabled=enabled)
        self.nodes.append(node)
        return node

    def port(self, node: BootedNode) -> str:
        return node.port

    def partition(self, *groups: Iterable[BootedNode]) -> None:
        masters: dict[BootedNode, str] = {}
        for group in map(list, groups):
            masters |= dict.fromkeys(group, self._add_side() if len(group) > 1 else "")
        # A host that lost its power stays disconnected: its kernel state can outlast its processes.
        for node in self.running():
            node.connect(masters.get(node, "br0"))

    def _add_side(self) -> str:
        self._sides += 1
        run(self.bridge.place, f"ip link add br{self._sides} up type bridge mcast_snooping 0 forward_delay 0".split())
        return f"br{self._sides}"

    def close(self) -> None:
        self._opened.close()

    def add_shared_disk(self) -> SharedDisk:
        """Attach a new disk to all hosts."""
        disk = SharedDisk(self._opened)
        for node in self.nodes:
            node.attach(disk)
        return disk

    def poweroff(self, delays_s: Mapping[str, float], timeout_s: float = 90) -> dict[str, float]:
        """Shut hosts down cleanly, each after its delay. Return the seconds that each shutdown took."""
        began, waiting = time.monotonic(), set(delays_s)
        took_s: dict[str, float] = {}

        def are_off() -> bool:
            for name, delay_s in delays_s.items():
                elapsed_s = time.monotonic() - began - delay_s
                if self.node(name).finish_poweroff():
                    took_s.setdefault(name, elapsed_s)
                elif name in waiting and elapsed_s >= 0:
                    waiting.remove(name)
                    self.node(name).begin_poweroff()
            return len(took_s) == len(delays_s)

        self.wait(f"the hosts {list(delays_s)} are off", are_off, max(delays_s.values()) + timeout_s)
        return took_s

    def cold_start(self) -> None:
        """Boot the hosts that are off."""
        for node in self.nodes:
            if not node.running():
                node.start()

    def create_cluster(self, names: Sequence[str], failure_timeout_s: float) -> None:
        """Create a managed cluster whose nodes start totemd at boot."""
        first, *others = names
        self.shell(first, f"totemctl cluster create sea --address {self.node(first).address}")
        silence = f"/^totem {{/a silence: {failure_timeout_s * 1000:.0f}"
        self.shell(first, f"sed -i '{silence}' /etc/corosync/corosync.conf && systemctl enable --now totemd")
        join = "totemctl cluster join && systemctl enable totemd && totemctl files wait --no-mount"
        for name in others:
            self.shell(name, join, self.shell(first, "totemctl cluster invite"))

    def add_witness(self, name: str, via: str) -> None:
        """Make the host `name` the witness, with a ticket from the node `via`."""
        self.shell(name, "totemctl witness join", self.shell(via, "totemctl cluster invite --witness"))

    def shell(self, name: str, command: str, text_in: str = "", *, check: bool = True, timeout_s: float = 60) -> str:
        """Run a command on a host and return its output. With `check`, raise LabError if it fails."""
        node = self.node(name)
        argv = node.script(command, text_in)
        return node.must(*argv, timeout_s=timeout_s) if check else node.run(*argv, timeout_s=timeout_s)[1]

    def type(
        self, steps: Iterable[Step], matches: Callable[[Step, str], object] = Step.is_within, timeout_s: float = 60
    ) -> list[str]:
        """Type commands of the manual, compare their output, and return it. `join` is given the preceding output."""
        outputs = [""]
        for step in steps:
            for name in {"all": NAMES, "both": NAMES[:2]}.get(step.host, [step.host]):
                ticket = outputs[-1] if re.match(r"totemctl \w+ join", step.command) else ""
                outputs.append(self.shell(name, step.command, ticket, timeout_s=timeout_s))
                if not matches(step, outputs[-1]):
                    raise LabError(f"line {step.line}: {name}# {step.command}: unexpected output: {outputs[-1]}")
        return outputs[1:]

    def wait(self, what: str, condition: Callable[[], object], timeout_s: float = 40.0) -> None:
        """Wait for a condition. Raise LabError with the ends of the journals if it does not come true."""
        if not wait_until(condition, timeout_s, 0.25):
            journals = "\n".join(node.journal()[-6000:] for node in self.nodes)
            raise LabError(f"timed out waiting until {what}\n{journals}")

    def wait_for_witness(self, name: str) -> None:
        """Wait until the witness would let a node continue alone."""

        def is_ready() -> bool:
            witness = self.node(name).status().get("witness")
            return bool(witness and witness["state"] == "ready" and witness["covers_files"])

        self.wait(f"the witness is ready for {name}", is_ready)

    def readmit(self, name: str, peer: str) -> int:
        """End a node's quarantine, which repeated faults would extend to minutes. Return the size of `peer`'s ring."""
        status = self.node(peer).status()
        if status.get("quarantined"):
            self.shell(peer, f"totemctl cluster readmit {name}", check=False)
        return len(status.get("members", ()))

    def wait_for_member(self, name: str, members: Sequence[str] = NAMES) -> None:
        """Wait until a node is back in the ring of `members`."""
        self.wait(f"{name} is in the ring", lambda: self.readmit(name, others(name, members)[0]) == len(members))

    def wait_for_runner(self, name: str, members: Sequence[str] = NAMES, files_timeout_s: float = 50) -> None:
        """Wait until a node that has returned could run services."""
        self.node(name).wait_active("totemd")
        self.wait_for_member(name, members)
        self.shell(name, f"totemctl files wait --timeout {files_timeout_s}")
        self.node(name).wait_active("totemd-services")

    def save_journals(self, directory: Path) -> None:
        """Save each host's journal since its last boot, and that of its last poweroff."""
        directory.mkdir(parents=True, exist_ok=True)
        for node in self.nodes:
            (directory / f"{node.name}.log").write_text(node.journal())
            if node.last_journal:
                (directory / f"{node.name}-poweroff.log").write_text(node.last_journal)


def others(name: str, names: Sequence[str] = NAMES) -> list[str]:
    """Return `names` without `name`."""
    return [each for each in names if each != name]
