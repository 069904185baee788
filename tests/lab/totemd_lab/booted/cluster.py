"""The lab's back end of booted hosts."""

import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from totemd_lab.booted.hosts import HostCluster
from totemd_lab.booted.image import WORK_TREE, Image, write_given
from totemd_lab.booted.node import BootedNode
from totemd_lab.booted.shared_disk import SharedDisk
from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.places import Bridge

SETTINGS = RingSettings(transport="udpu", token_ms=1000, token_coefficient_ms=0)
NETWORK = SETTINGS.network


class BootedCluster(HostCluster[BootedNode]):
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
        network = self._settings.network
        members = [Member(nodeid, network.format(nodeid)) for nodeid in range(1, count + 1)]
        conf = corosync_conf(members, self._settings, "/var/lib/totemd", "/tmp/unused.log") + more if members else ""
        node = BootedNode(number, name or f"n{number}", network.format(number), self.bridge, self._image)
        self._opened.callback(node.close)
        write_given(node.given, conf, units or {})
        if node.hardware:
            node.hardware.install(self._image)
        if disk is not None:
            node.restore_disk(disk)
        node.start(enabled=enabled)
        self.nodes.append(node)
        return node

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

    def save_journals(self, directory: Path) -> None:
        """Save each host's journal since its last boot, and that of its last poweroff."""
        directory.mkdir(parents=True, exist_ok=True)
        for node in self.nodes:
            (directory / f"{node.name}.log").write_text(node.journal())
            if node.last_journal:
                (directory / f"{node.name}-poweroff.log").write_text(node.last_journal)
