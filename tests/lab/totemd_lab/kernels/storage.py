"""Types docs/storage.md on emulated hosts, and judges a service's data from outside them."""

import re
import time
from collections.abc import Iterable
from dataclasses import replace

from totemd_lab.booted import NETWORK, ROOT
from totemd_lab.console import Step, steps
from totemd_lab.judges.writes import lost_writes
from totemd_lab.kernels.cluster import KernelCluster
from totemd_lab.kernels.node import OWN_DISK, KernelNode
from totemd_lab.kernels.timeline import Line
from totemd_lab.places import Machine, run

PAGE = ROOT / "docs/storage.md"
FAILURE_TIMEOUT_S = 8
WATCHDOG_S = 15
PATIENCE_S = 100
_BLOCK = 4096


def recipe(heading: str, *edits: tuple[str, str]) -> list[Step]:
    """Return the commands up to the next heading, with regular expressions replaced, and adapted to the lab.

    The hosts have a watchdog and all packages. Each service gets a shorter watchdog timeout, and the writer.
    """
    edits += (
        (r"^apt-get install.* nfs-kernel-server", "systemctl enable --now --no-reload nfs-server.service"),
        (r"^apt-get install.*|.*softdog.*", ""),
        (r"192\.0\.2\.", NETWORK.format("")),
        # A host can stall for longer than DRBD's 0.5 s, and a resync would begin at 250 KiB/s.
        ("protocol C;", r"\g<0> ping-timeout 20;"),
        ("resource-and-stonith;", r"\g<0> c-plan-ahead 0; c-min-rate 0; resync-rate 20M;"),
        (r"--watchdog \d+", f"--watchdog {WATCHDOG_S}"),
        (r"--unit srv-(\w+)\.mount", r"\g<0> --unit writer@\1.service"),
    )
    found = [step for step in steps(PAGE) if _heading_above(step) == heading]
    assert found, heading
    for pattern, text in edits:
        found = [replace(step, command=re.sub(pattern, text, step.command)) for step in found]
    return [step for step in found if step.command]


def _heading_above(step: Step) -> str:
    lines = PAGE.read_text().splitlines()[: step.line]
    return next(line.lstrip("# ") for line in reversed(lines) if line.startswith("##"))


def with_hake_as(node: KernelNode, commands: list[Step]) -> list[Step]:
    """Exchange the names of the servers, if necessary, so that `node` does what the manual lets hake do."""

    def exchange(text: str) -> str:
        return re.sub(r"\b(hake|ling)\b", lambda name: "ling" if name[0] == "hake" else "hake", text)

    if node.name == "hake":
        return commands
    return [replace(step, host=exchange(step.host), command=exchange(step.command)) for step in commands]


class Writer:
    """Judges what writer@NAME.service reports from now on, on these hosts. The servers have its file at `path`."""

    def __init__(self, cluster: KernelCluster, hosts: Iterable[KernelNode], name: str, path: str) -> None:
        self.name = name
        self.cluster, self._hosts, self._path = cluster, {node.name: node for node in hosts}, path
        self._began = time.monotonic()
        self.given_up: set[str] = set()
        """The writes whose loss an administrator has accepted."""

    def acknowledged(self, since: float = 0.0) -> list[str]:
        return [line.text for line in self._reports("|".join(self._hosts), since)]

    def _reports(self, hosts: str, since: float) -> list[Line]:
        return self.cluster.timeline.find(hosts, "writes", f"^{self.name}-", max(since, self._began))

    def wait_for_writes(self, node: KernelNode | None = None) -> KernelNode:
        """Wait until `node`, or any host, acknowledges several new writes. Return that host."""
        now, names = time.monotonic(), node.name if node else "|".join(self._hosts)
        self.cluster.wait(f"{names} writes", lambda: len(self._reports(names, now)) >= 3, PATIENCE_S)
        return self._hosts[self._reports(names, now)[-1].host]

    def check(self, owner: KernelNode) -> None:
        """Require that the owner's file has all acknowledged writes."""
        acknowledged = self.acknowledged()
        self._require_writes(owner, owner.must("grep", "-ao", "[!-~]*", self._path), acknowledged)

    def _require_writes(self, node: KernelNode, stored: str, acknowledged: list[str]) -> None:
        required = set(acknowledged) - self.given_up
        assert required
        for violation in lost_writes(node.name, required, stored.split()):
            raise AssertionError(violation)


class Service(Writer):
    """A service whose writer uses /srv/NAME."""

    def __init__(self, cluster: KernelCluster, name: str) -> None:
        super().__init__(cluster, cluster.servers, name, f"/srv/{name}/lines")

    def roles(self) -> tuple[KernelNode, KernelNode]:
        """Return the owner and the standby."""
        owner = self.wait_for_writes()
        return owner, self.cluster.peer(owner)

    def wait_for_status(self, node: KernelNode, pattern: str) -> None:
        self._wait_for_output(node, f"service status {self.name}", pattern)

    def wait_for_health(self, node: KernelNode, pattern: str) -> None:
        self._wait_for_output(node, "health", pattern)

    def wait_for_witness(self, node: KernelNode, state: str) -> None:
        self._wait_for_output(node, "status --json", f'"witness": {{[^}}]*"state": "({state})"')

    def _wait_for_output(self, node: KernelNode, command: str, pattern: str) -> None:
        def matches() -> bool:
            if not (found := re.search(pattern, self.cluster.ask(node, *command.split()))):
                time.sleep(2)
            return bool(found)

        self.cluster.wait(f"`{command}` on {node.name} matches {pattern!r}", matches, PATIENCE_S)

    def wait_for_runner(self, node: KernelNode) -> None:
        self.cluster.wait_logged(node, "Started totemd-services.service", node.started_at)

    def settle(self) -> None:
        """Wait until the service runs and the standby could take over, and require that no write is lost."""
        owner, standby = self.roles()
        self.wait_for_runner(standby)
        self.wait_for_status(
            owner, rf"(?s)is running on {owner.name}(?=.*Takeover: +automatic).*On {standby.name}: +ready"
        )
        self._wait_for_output(
            standby, "status --json", '"witness": {(?=[^}]*"state": "ready")[^}]*"covers_files": true'
        )
        self.check(owner)


class MirroredService(Service):
    """A service on /dev/drbd0."""

    def settle(self) -> None:
        """Also require two equal disks."""
        super().settle()
        for node in self.cluster.servers:
            assert "ds:UpToDate/UpToDate" in node.must("cat", "/proc/drbd")
        # DRBD's metadata follows the data.
        offsets = list(range(0, 512 * int(self.cluster.shell("hake", "cat /sys/block/drbd0/size")), _BLOCK))
        assert offsets

        def are_equal() -> bool:
            # A block may differ for a moment, while it is written.
            one, other = (node.disks[OWN_DISK].read_bytes() for node in self.cluster.servers)
            offsets[:] = [at for at in offsets if one[at : at + _BLOCK] != other[at : at + _BLOCK]]
            return not offsets

        self.cluster.wait("the disks are equal", are_equal, 5)

    def check_disk(self, node: KernelNode) -> None:
        """Require that a server's own disk has all acknowledged writes. The service must have unmounted it."""
        stored = run(Machine(), ["debugfs", "-R", "cat /lines", str(node.disks[OWN_DISK])]).stdout
        self._require_writes(node, stored.replace("\0", " "), self.acknowledged())

    def outdate_standby(self) -> tuple[KernelNode, KernelNode]:
        """Break the replication link, and wait for writes that only the owner has. Return the roles."""
        (owner, standby), now = self.roles(), time.monotonic()
        self.cluster.set_replication(up=False)
        self.cluster.wait_logged(owner, r"fence-peer \S+ exit code 4", now)
        self.wait_for_writes(owner)
        return owner, standby

    def kernel_logs(self) -> dict[str, str]:
        """Return DRBD's state changes and handler calls on each server, over all boots."""
        find = self.cluster.timeline.find
        return {
            node.name: "".join(f"{line.text}\n" for line in find(node.name, "log", r"^[0-7],.*drbd"))
            for node in self.cluster.servers
        }
