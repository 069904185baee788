"""A cluster with service runners, in which each node's version of totemd can change."""

import re
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from frozen import ask, commands

from managed import cluster_with_files, left, start_stores
from totemd.client import blocking
from totemd_lab.loopback import LoopbackCluster, settled, wait_writable
from totemd_lab.places import Machine, Process
from totemd_lab.released import PRESENT, ROOT, Ended, Installed, extract_source
from totemd_lab.waiting import wait_for


class Site:
    """Daemons, stores and the runners' cores are real; units and addresses exist only in memory."""

    def __init__(self, cluster: LoopbackCluster, directory: Path, release: Installed = PRESENT) -> None:
        self.cluster = cluster
        self._released_source = ROOT if release == PRESENT else extract_source(release.commit, directory, "tests/lab")
        self._journal = directory / "journal"
        self._journal.touch()
        self._runners: dict[int, Process] = {}

    def start_runners(self, installed: Installed, indexes: Iterable[int] = range(3)) -> None:
        lab = (ROOT if installed == PRESENT else self._released_source) / "tests/lab"
        for index in indexes:
            node, store = self.cluster.nodes[index], self.cluster.stores[index]
            words = ROOT / "tests/lab/probes/service_runner.py", index + 1, node.name, node.socket, store.socket
            command = [installed.python, *map(str, words), str(self._journal)]
            self._runners[index] = Process(Machine(), command, node.directory / "runner.log", {"PYTHONPATH": str(lab)})
        wait_for("all runners are connected", lambda: self.connected() == len(self._runners), 60)

    def connected(self) -> int:
        """Return the number of runners that the first node sees."""
        for runner in self._runners.values():
            assert runner.running(), runner.output.read_text()
        with blocking.connect(self.cluster.nodes[0].socket) as daemon:
            return len(daemon.status().service_runners or ())

    def kill_runner(self, index: int) -> None:
        """End a runner and its units without telling the other nodes."""
        self._runners.pop(index).close()
        with self._journal.open("a") as journal:
            print(self.cluster.nodes[index].name, "stop *", file=journal)

    def close(self) -> None:
        """Kill all runners."""
        for index in list(self._runners):
            self.kill_runner(index)

    def restart(self, index: int, installed: Installed) -> None:
        """Restart a node's runner, store and daemon with another version."""
        node, replica = self.cluster.nodes[index], self.cluster.stores[index]
        self.kill_runner(index)
        replica.stop_cleanly()
        node.stop()
        left([other for other in self.cluster.nodes if other is not node])
        node.python = installed.python
        node.start()
        start_stores([replica], installed)
        settled(self.cluster.nodes)
        wait_writable(self.cluster.stores)
        self.start_runners(installed, [index])

    def run(self, by: Installed, *lines: str) -> list[Ended]:
        """Run `totemctl --json` command lines of version `by` on the first node."""
        return commands(by, self.cluster.nodes[0], *lines)

    def ask(self, by: Installed, *lines: str) -> list[Any]:
        """Like `run`, for commands that must succeed. Return their parsed output."""
        return ask(by, self.cluster.nodes[0], *lines)

    def starts(self, name: str) -> list[str]:
        """Return the nodes that have started a service, in order. Check for overlaps and falling fencing tokens."""
        text, nodes, active, highest = self._journal.read_text(), [], None, 0
        for node, action, service, *token in map(str.split, text.splitlines()):
            if (action, service) == ("start", name):
                assert active is None, text
                assert int(token[0]) > highest or (int(token[0]), node) == (highest, nodes[-1]), text
                active, highest = node, int(token[0])
                nodes.append(node)
            elif service in (name, "*") and node == active:
                active = None
        return nodes


@contextmanager
def released_site(directory: Path, release: Installed) -> Iterator[Site]:
    """Create the nodes hake, ling and tope with the release's code."""
    with (
        cluster_with_files(directory, release, "hake", "ling", "tope") as cluster,
        closing(Site(cluster, directory, release)) as site,
    ):
        with blocking.connect(cluster.nodes[0].socket) as client:
            # A busy test host must not cause evictions.
            assert client.config_propose(re.sub(r"\btoken: \d+", "token: 5000", client.config_show().text)).accepted
        site.start_runners(release)
        yield site
