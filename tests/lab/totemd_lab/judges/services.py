"""Judges services by what the kernel shows of the hosts' control groups, mounts, addresses and routes.

Every sample of the probe is checked for two copies and for missing parts of the hosts themselves. Routes, sockets and
`service status` are checked after each event. An overlap that is shorter than the probe's interval can go unseen.
"""

import json
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import pairwise
from typing import Any, Literal

from totemd_lab.booted import NAMES, others
from totemd_lab.failover.debian import (
    BOOT_MOUNT,
    FOREIGN,
    INFRASTRUCTURE,
    IPV4,
    IPV6,
    DebianServers,
    own_addresses,
)
from totemd_lab.failover.graphs import Service
from totemd_lab.judges.holders import Holders, copies, two_copies
from totemd_lab.waiting import wait_until

Kind = Literal[
    "two copies",
    "host harmed",
    "not running",
    "false status",
    "disturbed",
    "command failed",
    "lost write",
    "unclean stop",
    "damaged disk",
    "wrong node",
    "acted twice",
    "lost run",
    "other result",
    "shut out",
    "false ready",
    "healthy host reset",
    "other disk state",
    "damaged memory",
    "cold boot",
    "receiver left",
    "not live",
    "wrong dry run",
    "broken connection",
    "false ok",
    "false alarm",
    "no recovery",
    "endless wait",
    "bystander stopped",
]

PATIENCE_S = 30.0
STATUS_LAG_S = 15.0
"""How long `service status` may claim that a service runs where it does not."""
_STATUS_INTERVAL_S = 5.0


class Violation(Exception):
    """totemd has broken a promise."""

    def __init__(self, kind: Kind, detail: str) -> None:
        super().__init__(f"{kind}: {detail}")
        self.kind = kind


class Judge:
    """Watches a cluster from before its first service. Any method may raise Violation."""

    def __init__(self, stack: ExitStack, cluster: DebianServers) -> None:
        self.cluster = cluster
        self.services: list[Service] = []
        self.holders = Holders(stack)
        self._own = {node: {*own_addresses(node), BOOT_MOUNT, *INFRASTRUCTURE} for node in NAMES}
        cluster.wait("the hosts are up", lambda: all(self._own[node] <= self.held(node) for node in NAMES))
        self._judged = len(self.holders.samples()) - 1
        self._networks = {node: self._network(node) for node in NAMES}
        self._processes = {node: self._infrastructure(node) for node in NAMES}

    def add(self, services: Sequence[Service]) -> None:
        """Install and add services. One that ran on several hosts is judged from the end of `service add`."""
        self.cluster.install_units({name: text for service in services for name, text in service.files.items()})
        if enabled := [unit for service in services for unit in service.enabled]:
            for node in NAMES:
                self.cluster.shell(node, f"systemctl enable {' '.join(enabled)}")
                self.cluster.node(node).flush()
        for service in services:
            for node in service.running_on:
                self.cluster.shell(node, f"systemctl start {' '.join(set(service.listed) - set(service.jobs))}")
            if len(service.running_on) < 2:
                self.services.append(service)
            self.command(NAMES[0], service.add_command)
            if service not in self.services:
                self.services.append(service)

    def command(self, node: str, command: str, kind: Kind = "command failed") -> None:
        """Run a command that must succeed."""
        status, output = self.cluster.node(node).run("sh", "-ec", command, timeout_s=60)
        self.check()
        if status:
            raise Violation(kind, f"{node}# {command}: status {status}: {output[-3000:]}")

    def held(self, node: str) -> set[str]:
        return self.holders.samples()[-1].held[node]

    def owner(self, service: Service) -> str:
        """Return the host that has parts of a service, after waiting for one."""
        found: dict[str, list[str]] = {}

        def missing() -> str:
            found.update(copies(self.holders.samples()[-1], service.parts))
            if not found:
                self._listeners(service, NAMES)
            return "" if found else f"{service.name} is on no host"

        self.wait("not running", missing)
        return next(iter(found))

    def check(self) -> None:
        """Judge the latest sample, and all others since the last call."""
        samples = self.holders.samples()
        for sample in samples[self._judged :]:
            for service in self.services:
                for violation in two_copies([sample], service.parts):
                    raise Violation("two copies", f"{service.name} {violation}")
            for node, held in sample.held.items():
                if lost := self._own[node] - held:
                    raise Violation("host harmed", f"{node} lost {sorted(lost)} at {sample.at:.3f}")
        self._judged = len(samples) - 1

    def wait(self, kind: Kind, complaint: Callable[[], str], timeout_s: float = PATIENCE_S) -> None:
        """Keep judging until `complaint` returns nothing."""
        latest = ""

        def is_over() -> bool:
            nonlocal latest
            latest = complaint()
            self.check()
            return not latest

        if not wait_until(is_over, timeout_s, 0.25):
            raise Violation(kind, latest)

    def watch(self, seconds: float) -> None:
        """Keep judging for a while."""
        end = time.monotonic() + seconds
        while (left_s := end - time.monotonic()) > 0:
            time.sleep(min(left_s, 0.25))
            self.check()

    def interrupted(self, first: int) -> list[str]:
        """Return the services that have lost a steady part on some host since the sample with the index `first`."""
        pairs = pairwise(self.holders.samples()[first:])
        lost = {part for before, after in pairs for node in NAMES for part in before.held[node] - after.held[node]}
        return [service.name for service in self.services if service.steady_parts & lost]

    @contextmanager
    def excused(self, node: str, *, boots: bool) -> Iterator[None]:
        """Let a host lack its addresses during a network restart, or all its own parts if it `boots`."""
        self.check()
        own = self._own[node]
        self._own[node] = set() if boots else own - set(own_addresses(node))
        yield
        self.wait("host harmed", lambda: self._network_changes(node), 5)
        self.wait("host harmed", lambda: "; ".join(f"{node} lacks {part}" for part in own - self.held(node)), 5)
        self._own[node] = own
        if boots:
            self._processes[node] = self._infrastructure(node)

    @contextmanager
    def ignoring(self, service: Service) -> Iterator[None]:
        """Expect nothing of a service for a while. Its samples are not judged."""
        self.check()
        index = self.services.index(service)
        del self.services[index]
        yield
        self.services.insert(index, service)

    def status(self, node: str) -> dict[str, Any]:
        """Return what totemd on `node` says about each service; nothing if it cannot answer."""
        text = self.cluster.shell(node, "totemctl service status --json 2>/dev/null", check=False)
        return {each["name"]: each for each in json.loads(text or "{}").get("services", ())}

    def wait_running(self, nodes: Sequence[str] = NAMES, ask: str = "", storeless: str = "") -> dict[str, Any]:
        """Wait until each service runs on one of `nodes`, and `service status` names that node. Return the status.

        The host `storeless` cannot commit a scheduled run, and so cannot begin one.
        """
        asked_at = time.monotonic()
        status: dict[str, Any] = {}
        false_since: dict[tuple[str, str], float] = {}

        def complaint() -> str:
            nonlocal asked_at, status, false_since
            owners = {service.name: self._complete_on(service, nodes, storeless) for service in self.services}
            if all(owners.values()) or time.monotonic() > asked_at + _STATUS_INTERVAL_S:
                inactive = self._inactive(owners)
                owners |= dict.fromkeys(inactive, "")
                status, asked_at = self.status(ask or nodes[0]), time.monotonic()
                claims = {(name, each["node"]) for name, each in status.items() if each["state"] == "running"}
                if claims == owners.items():
                    return ""
                false_since = {claim: false_since.get(claim, asked_at) for claim in claims - owners.items()}
                for (name, node), since in false_since.items():
                    if asked_at - since > STATUS_LAG_S:
                        raise Violation("false status", f"not running on {node}: {self._describe(name, status)}")
                owners = {name: node if (name, node) in claims else "" for name, node in owners.items()}
            return "; ".join(self._describe(name, status) for name, node in owners.items() if not node) or str(status)

        self.wait("not running", complaint)
        return status

    def settle(self, ask: str = NAMES[0]) -> None:
        """Wait until all services run and every node could take them over, and compare the hosts with their start."""

        def unfit() -> str:
            problems = []
            for name, each in self.wait_running(ask=ask).items():
                problems += [
                    f"{name} on {node['name']}: {node['problem']}" for node in each["nodes"] if node["problem"]
                ]
                if any(node["failures"] and node["problem"] for node in each["nodes"]):
                    # The service would avoid that node for ten minutes.
                    self.command(ask, f"totemctl service start {name}")
            return "; ".join(problems)

        self.wait("not running", unfit)
        for service in self.services:
            if service.sockets and (stray := self._listeners(service, others(self.owner(service)))):
                raise Violation("two copies", f"{service.name} also listens on {stray}")
        for node in NAMES:
            if changes := self._network_changes(node):
                raise Violation("host harmed", changes)
            if restarted := self._processes[node] - self._infrastructure(node):
                raise Violation("host harmed", f"{node} restarted {restarted}")

    def _describe(self, name: str, status: dict[str, Any]) -> str:
        parts = next(service.parts for service in self.services if service.name == name)
        said = [status.get(name, {}).get(key) for key in ("state", "node", "reason")]
        return f"{name} needs {sorted(parts)}, has {copies(self.holders.samples()[-1], parts)}, status {said}"

    def _complete_on(self, service: Service, nodes: Sequence[str], storeless: str = "") -> str:
        """Return the host that has all parts of a service, jobs included, or ""."""
        for node in nodes:
            due = service.parts - service.scheduled if node == storeless else service.parts
            if due <= self.held(node):
                return node
        self._listeners(service, nodes)
        return ""

    def _inactive(self, owners: dict[str, str]) -> list[str]:
        """Return the services with a worker whose processes are only leftovers, or start or stop commands."""
        names = []
        for node in NAMES:
            if units := {
                unit: each.name for each in self.services if owners[each.name] == node for unit in each.workers
            }:
                states = self.cluster.node(node).systemctl("is-active", *units)[1].split()
                names += [name for name, state in zip(units.values(), states, strict=True) if state != "active"]
        return names

    def _listeners(self, service: Service, nodes: Sequence[str]) -> list[str]:
        """Connect to a service's sockets, which starts their jobs. Return the hosts that listen."""
        found = []
        for node in nodes:
            for path in service.sockets:
                with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
                    if client.connect_ex(str(self.cluster.node(node).path(path))) == 0:
                        found.append(node)
        return found

    def _infrastructure(self, node: str) -> set[tuple[str, int]]:
        """Identify the shared units' control groups. A restart creates a new one."""
        units = self.cluster.node(node).cgroup / "system.slice"
        return {(unit.name, unit.stat().st_ino) for unit in units.iterdir() if unit.name in INFRASTRUCTURE}

    def _network(self, node: str) -> set[str]:
        """Describe a host's addresses, routes and choice of source addresses, without those of the services."""
        queries = [
            "address show dev eth0",
            "route",
            "-6 route",
            *(f"route get {ip.format(254)}" for ip in (IPV4, IPV6)),
        ]
        script = "; ".join(f"ip -json {query} 2>/dev/null || echo []" for query in queries)
        (link,), *tables = map(json.loads, self.cluster.shell(node, script).splitlines())
        ignored = {f"{FOREIGN.format(0)}/24", "fe80::/64"}.union(*(service.ips for service in self.services))
        rows = [row for row in link["addr_info"] if row["local"] not in ignored and row["scope"] != "link"]
        rows += [row for table in tables for row in table if row["dst"] not in ignored]
        keys = ("local", "prefixlen", "secondary", "dynamic", "deprecated", "dst", "gateway", "prefsrc", "metric")
        return {" ".join(f"{key} {row[key]}" for key in keys if key in row) for row in rows}

    def _network_changes(self, node: str) -> str:
        before, now = self._networks[node], self._network(node)
        return "" if now == before else f"{node} lost {sorted(before - now)} and gained {sorted(now - before)}"
