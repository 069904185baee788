"""Steps and checks on a managed cluster whose nodes run different versions of totemd."""

import re
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from totemd.client import blocking, open_files
from totemd.client.config_records import HistoryEntry
from totemd.seal.keys import KeyRing
from totemd_lab.clients import one_order
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, Store, settled, wait_writable
from totemd_lab.released import Installed
from totemd_lab.waiting import wait_for


def start_daemons(cluster: LoopbackCluster, installed: Installed) -> None:
    for node in cluster.nodes:
        node.python = installed.python
        node.start()
    settled(cluster.nodes)


def start_stores(replicas: Iterable[Store], installed: Installed) -> None:
    for store in replicas:
        store.python = installed.python
        store.start()


def stop_all(cluster: LoopbackCluster) -> None:
    """Stop the daemons cleanly. The stores crash."""
    for store in cluster.stores:
        store.kill()
    for node in cluster.nodes:
        node.stop()


@contextmanager
def cluster_with_files(directory: Path, installed: Installed, *names: str) -> Iterator[LoopbackCluster]:
    """Create a cluster with the commands of `installed`, and wait until its files are writable."""
    with LoopbackCluster(directory, installed.python) as cluster:
        cluster.form(*names)
        cluster.start_stores()
        yield cluster


def check_equal(replicas: list[Store]) -> None:
    """Check that all replicas take part and are equal, in memory and on disk."""
    wait_writable(replicas)
    with open_files(replicas[0].socket) as files:
        wait_for("all replicas take part", lambda: len(files.verify()) == len(replicas), 20)
        copies = files.verify()
    assert {(copy.digest, copy.problem, copy.mended) for copy in copies} == {(copies[0].digest, "", 0)}
    assert "Traceback" not in "".join(replica.log.read_text() for replica in replicas)


def edited(host: LoopbackNode) -> Path:
    """Write a copy of the active configuration with a token timeout that no earlier version had."""
    text = host.config.read_text()
    token_ms = int(re.findall(r"\btoken: (\d+)", text)[0]) + 1
    file = host.directory / "edited.conf"
    file.write_text(re.sub(r"\btoken: \d+", f"token: {token_ms}", text))
    return file


def restart(host: LoopbackNode, among: list[LoopbackNode], installed: Installed) -> None:
    """Restart a node as in a rolling upgrade: it keeps its files, and the other nodes keep running."""
    others = [other for other in among if other is not host]
    identity, keys = (host.state / "identity").read_bytes(), host.key.read_bytes()
    host.stop()
    left(others)
    host.python = installed.python
    host.start()
    agreed(among)
    assert (host.state / "identity").read_bytes() == identity
    # Some seconds after a rotation the daemon retires the old key and rewrites the file. That may have been now.
    assert host.key.read_bytes() in (keys, KeyRing.parse(keys).settled().to_bytes())


def left(others: list[LoopbackNode]) -> None:
    """Wait until exactly these nodes form a quorate ring."""

    def alone() -> bool:
        found = [host.status() for host in others]
        return all(status["quorate"] and len(status["members"]) == len(others) for status in found)

    wait_for(others[0].log_tail(), alone, 20)


def agreed(among: list[LoopbackNode]) -> None:
    """Assert that all nodes are members and agree on the configuration, history, key and message order."""
    settled(among)
    with ExitStack() as opened:
        clients = [opened.enter_context(blocking.connect(host.socket)) for host in among]
        wait_for("one history", lambda: is_one_history(list(map(history, clients))), 10)
        one_order(clients)
    assert len({KeyRing.parse(host.key.read_bytes()).sending for host in among}) == 1


def is_one_history(found: list[list[HistoryEntry]]) -> bool:
    """Whether the histories agree where they overlap. Each node's history starts when it joined."""
    youngest = min(map(len, found))
    return all(entries[-youngest:] == found[0][-youngest:] for entries in found)


def history(client: blocking.BlockingClient) -> list[HistoryEntry]:
    """Return a node's configuration history. Ignores `has_text`, since a node that was offline lacks some texts."""
    return [replace(entry, has_text=False) for entry in client.config_history()]


def history_of(host: LoopbackNode) -> list[HistoryEntry]:
    with blocking.connect(host.socket) as client:
        return history(client)


def apply(host: LoopbackNode, among: list[LoopbackNode]) -> None:
    """Change the configuration on `machine`, and wait until the change is active on all of `among`."""
    file = edited(host)
    host.run("config", "apply", str(file), "-m", f"made on {host.name}")
    (token,) = re.findall(r"\btoken: \d+\n", file.read_text())
    wait_for(host.log_tail(), lambda: all(token in one.config.read_text() for one in among), 10)


def change(host: LoopbackNode, among: list[LoopbackNode]) -> None:
    """Like `apply`, for all members; also check that the earlier history is preserved."""
    before = history_of(host)
    apply(host, among)
    agreed(among)
    *earlier, last = history_of(host)
    assert earlier == before
    assert (last.what, last.outcome) == (f"made on {host.name}", "committed")
