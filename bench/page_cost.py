"""Measure the daemon's CPU time per message with and without the web UI in use.

    python bench/page_cost.py --python .venv-compiled/bin/python

Three daemons on loopback addresses deliver a steady stream of messages. In every other round, five viewers poll node
1's web UI and Prometheus scrapes it once. The control rounds put the same load on a daemon outside the ring, because
any activity on the host affects the CPU caches; with --alone they run no web UI. The order within each pair of rounds
alternates to cancel out drift.
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

from bench_script import parser_for
from totemd.client import blocking
from totemd.client.records import Delivered
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import LoopbackCluster, LoopbackNode
from totemd_lab.proc import cpu_ns

SETTLE_S = 1.0
"""Delay between the first viewer's first request and the measurement."""


class Page:
    """The web UI process and its simulated viewers."""

    def __init__(self, python: str, node: LoopbackNode, directory: Path) -> None:
        self._ctl = [python, "-m", "totemd.cli.ctl"]
        directories = ["--run-dir", str(directory), "--state-dir", str(directory)]
        serve = [*self._ctl, "--socket", str(node.socket), "web", "serve", "--port", "0", *directories]
        self._process = subprocess.Popen(serve, stderr=subprocess.PIPE, text=True)
        assert self._process.stderr is not None
        found = re.search(r"127\.0\.0\.1:(\d+)/", self._process.stderr.readline())
        if found is None:
            sys.exit(f"the page is not served: {self._process.stderr.read()}")
        self._port = int(found[1])
        self._socket = str(directory / "login.sock")
        link = self._told("login")["link"].partition("=")[2]
        answer = self._ask(self._connect(), "/login", link, body=link)
        self._session, self._token = json.loads(answer)["session"], self._told("token")["token"]
        self._closed = threading.Event()

    def _told(self, *words: str) -> dict[str, str]:
        command = [*self._ctl, "web", *words, "--json", "--socket", self._socket]
        told: dict[str, str] = json.loads(subprocess.run(command, capture_output=True, check=True).stdout)
        return told

    def _connect(self) -> HTTPConnection:
        return HTTPConnection("127.0.0.1", self._port, timeout=20)

    def _ask(self, connection: HTTPConnection, path: str, secret: str, body: str | None = None) -> str:
        headers = {"Authorization": f"Bearer {secret}", "Origin": f"http://127.0.0.1:{self._port}"}
        connection.request("GET" if body is None else "POST", path, body, headers)
        answer = connection.getresponse()
        text = answer.read().decode()
        if answer.status != 200:
            raise RuntimeError(f"{path}: {answer.status} {text}")
        return text

    def _look(self) -> None:
        """Poll at the view's refresh interval, as the web UI's script does."""
        with closing(self._connect()) as connection:
            while True:
                found = re.search(r'data-refresh="(\d+)"', self._ask(connection, "/view/", self._session))
                if found is None:
                    raise RuntimeError("the page is another one than expected")
                if self._closed.wait(int(found[1])):
                    return

    @contextmanager
    def open(self, count: int) -> Iterator[None]:
        """Run `count` viewers with staggered starts."""
        readers = [threading.Thread(target=self._look) for _ in range(count)]
        for reader in readers:
            reader.start()
            time.sleep(SETTLE_S / count)
        try:
            yield
        finally:
            self._closed.set()
            for reader in readers:
                reader.join()

    def scrape(self) -> None:
        """Request /metrics, as Prometheus does."""
        with closing(self._connect()) as connection:
            self._ask(connection, "/metrics", self._token)

    def close(self) -> None:
        """End the process."""
        self._process.terminate()
        self._process.communicate()


def stream(nodes: list[LoopbackNode], rate: int, seconds: float, page: Page | None) -> list[float]:
    """Send messages and return each daemon's CPU time per message, in microseconds."""
    count, came = int(rate * seconds), 0
    with blocking.connect(str(nodes[1].socket)) as client, client.join("page-cost") as group:
        if page is not None:
            threading.Timer(seconds / 2, page.scrape).start()
        before = [cpu_ns(node.pid) for node in nodes]
        begin = time.monotonic()
        for number in range(count):
            group.multicast(b"\0" * 64)
            while (rest_s := begin + (number + 1) / rate - time.monotonic()) > 0:
                came += isinstance(group.next_event(rest_s), Delivered)
        while came < count:
            came += isinstance(group.next_event(10.0), Delivered)
        return [(cpu_ns(node.pid) - spent) / count / 1000 for node, spent in zip(nodes, before, strict=True)]


def one_round(
    nodes: list[LoopbackNode], served: LoopbackNode | None, arguments: argparse.Namespace, directory: Path
) -> list[float]:
    """Measure one round with the web UI of `served`, or without a web UI."""
    if served is None:
        return stream(nodes, arguments.rate, arguments.seconds, None)
    with closing(Page(arguments.python, served, directory)) as page, page.open(arguments.pages):
        return stream(nodes, arguments.rate, arguments.seconds, page)


@contextmanager
def ring(directory: Path, count: int, python: str) -> Iterator[list[LoopbackNode]]:
    """Run a ring on this process's loopback addresses."""
    with LoopbackCluster(directory, python) as lab:
        lab.configure_by_hand(count, RingSettings("udpu", mcast_address=None))
        lab.start()
        lab.wait_formed()
        yield lab.nodes


def summary(what: str, ratios: list[float]) -> str:
    """Format the median and range of the ratios."""
    spread = f"{min(ratios):.3f} to {max(ratios):.3f}"
    return f"{what}: {statistics.median(ratios):.3f} times as much with the page (median of {len(ratios)}, {spread})"


def main() -> None:
    """Parse the arguments and run the benchmark."""
    parser = parser_for(__doc__, python=True)
    parser.add_argument("--rounds", type=int, default=10, help="pairs of rounds, with and without the UI (default 10)")
    parser.add_argument("--seconds", type=float, default=8.0, help="duration of each round (default 8)")
    parser.add_argument("--rate", type=int, default=500, help="messages a second (default 500)")
    parser.add_argument("--pages", type=int, default=5, help="number of viewers (default 5)")
    parser.add_argument("--alone", action="store_true", help="compare with rounds that run no web UI at all")
    arguments = parser.parse_args()
    arguments.python = os.path.abspath(arguments.python)
    at_node, at_all = [], []
    with tempfile.TemporaryDirectory(prefix="page-cost-") as name:
        directory = Path(name)
        with (
            ring(directory / "ring", 3, arguments.python) as nodes,
            ring(directory / "other", 1, arguments.python) as (other,),
        ):
            print("| round | without, µs for each message, at n1 and at all | with the page |\n|---|---|---|")
            for number in range(arguments.rounds):
                found = {}
                for with_page in (False, True) if number % 2 else (True, False):
                    served = nodes[0] if with_page else None if arguments.alone else other
                    found[with_page] = one_round(nodes, served, arguments, directory)
                shown = [f"{found[each][0]:.1f}, {sum(found[each]):.1f}" for each in (False, True)]
                print(f"| {number + 1} | {' | '.join(shown)} |", flush=True)
                at_node.append(found[True][0] / found[False][0])
                at_all.append(sum(found[True]) / sum(found[False]))
    print(f"\n{summary('the daemon that is asked', at_node)}\n{summary('all three daemons', at_all)}")


if __name__ == "__main__":
    main()
