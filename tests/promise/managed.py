"""Steps and checks on a managed cluster whose nodes run different versions of totemd."""

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from replicas import Replica, wait_writable

from totemd.client import blocking
from totemd.client.config_records import HistoryEntry
from totemd.seal.keys import KeyRing
from totemd_lab.clients import one_order
from totemd_lab.machines import Machine, Machines, cluster_of, settled, wait_until
from totemd_lab.released import Installed


@dataclass(frozen=True)
class Cluster:
    """A managed cluster with a file store on each node."""

    machines: Machines
    nodes: list[Machine]
    replicas: list[Replica]

    def start_daemons(self, installed: Installed) -> None:
        for node in self.nodes:
            node.python = installed.python
            node.start()
        settled(self.nodes)

    def start_stores(self, installed: Installed) -> None:
        for replica in self.replicas:
            replica.start(installed)

    def stop(self) -> None:
        """Crash the stores, and stop the daemons cleanly."""
        for replica in self.replicas:
            replica.kill()
        for node in self.nodes:
            node.stop()


@contextmanager
def cluster_with_files(directory: Path, installed: Installed, *names: str) -> Iterator[Cluster]:
    """Create a cluster with the commands of `installed`, and wait until its files are writable."""
    with ExitStack() as opened:
        machines = opened.enter_context(closing(Machines(directory, installed.python)))
        nodes = cluster_of(machines, *names)
        cluster = Cluster(machines, nodes, [Replica(node.socket, node.directory) for node in nodes])
        for replica in cluster.replicas:
            opened.callback(replica.kill)
        cluster.start_stores(installed)
        wait_writable(cluster.replicas)
        yield cluster


def edited(machine: Machine) -> Path:
    """Write a copy of the active configuration with a token timeout that no earlier version had."""
    text = machine.config.read_text()
    token_ms = int(re.findall(r"\btoken: (\d+)", text)[0]) + 1
    file = machine.directory / "edited.conf"
    file.write_text(re.sub(r"\btoken: \d+", f"token: {token_ms}", text))
    return file


def restart(machine: Machine, among: list[Machine], installed: Installed) -> None:
    """Restart a node as in a rolling upgrade: it keeps its files, and the other nodes keep running."""
    others = [other for other in among if other is not machine]
    identity, keys = (machine.state / "identity").read_bytes(), machine.key.read_bytes()
    machine.stop()
    left(others)
    machine.python = installed.python
    machine.start()
    agreed(among)
    assert (machine.state / "identity").read_bytes() == identity
    # Some seconds after a rotation the daemon retires the old key and rewrites the file. That may have been now.
    assert machine.key.read_bytes() in (keys, KeyRing.parse(keys).settled().to_bytes())


def left(others: list[Machine]) -> None:
    """Wait until exactly these nodes form a quorate ring."""

    def alone() -> bool:
        found = [machine.status() for machine in others]
        return all(status["quorate"] and len(status["members"]) == len(others) for status in found)

    wait_until(alone, 20, others[0].log_tail())


def agreed(among: list[Machine]) -> None:
    """Assert that all nodes are members and agree on the configuration, history, key and message order."""
    settled(among)
    with ExitStack() as opened:
        clients = [opened.enter_context(blocking.connect(machine.socket)) for machine in among]
        wait_until(lambda: is_one_history(list(map(history, clients))), 10, "one history")
        one_order(clients)
    assert len({KeyRing.parse(machine.key.read_bytes()).sending for machine in among}) == 1


def is_one_history(found: list[list[HistoryEntry]]) -> bool:
    """Whether the histories agree where they overlap. Each node's history starts when it joined."""
    youngest = min(map(len, found))
    return all(entries[-youngest:] == found[0][-youngest:] for entries in found)


def history(client: blocking.BlockingClient) -> list[HistoryEntry]:
    """Return a node's configuration history. Ignores `has_text`, since a node that was offline lacks some texts."""
    return [replace(entry, has_text=False) for entry in client.config_history()]


def history_of(machine: Machine) -> list[HistoryEntry]:
    with blocking.connect(machine.socket) as client:
        return history(client)


def apply(machine: Machine, among: list[Machine]) -> None:
    """Change the configuration on `machine`, and wait until the change is active on all of `among`."""
    file = edited(machine)
    machine.run("config", "apply", str(file), "-m", f"made on {machine.name}")
    (token,) = re.findall(r"\btoken: \d+\n", file.read_text())
    wait_until(lambda: all(token in one.config.read_text() for one in among), 10, machine.log_tail())


def change(machine: Machine, among: list[Machine]) -> None:
    """Like `apply`, for all members; also check that the earlier history is preserved."""
    before = history_of(machine)
    apply(machine, among)
    agreed(among)
    *earlier, last = history_of(machine)
    assert earlier == before
    assert (last.what, last.outcome) == (f"made on {machine.name}", "committed")
