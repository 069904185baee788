"""Inject faults into real daemons and show how `totemctl why`, the alerts and the web UI diagnose each one.

    python bench/incidents.py [INCIDENT ...]        # root; a table for each incident, and a summary, in Markdown

Each incident uses an encrypted three-node ring in network namespaces, with the alert monitor and web UI on each node.
Alert delays are shortened, so that a full run takes 15 minutes. No traffic leaves the host, and everything is cleaned
up.
"""

import argparse
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from html import unescape
from pathlib import Path
from typing import Any, Final

HERE = Path(__file__).parent
sys.path[:0] = [str(HERE.parent / "tests" / "lab")]

from totemd_lab.configuration import RingSettings  # noqa: E402
from totemd_lab.network import faults  # noqa: E402
from totemd_lab.nodes import TotemdNode  # noqa: E402
from totemd_lab.page import LOOK  # noqa: E402
from totemd_lab.places import PYTHON, SLOWNESS, Process, run  # noqa: E402
from totemd_lab.ring import Lab, wait_until  # noqa: E402

FOLLOW: Final = """\
from totemd.alerts import policy
policy.START_S, policy.JOIN_S, policy.HOLD_DOWN_S = 6.0, 2.0, 3.0
from totemd.cli.entry import totemctl
raise SystemExit(totemctl())
"""

PAGE_AWAY: Final = re.compile(r'<section id="away">.*?<h2>(.*?)</h2>\s*<p>(.*?)</p>', re.DOTALL)
PAGE_SAYS: Final = re.compile(r'<p class="sentence">(.*?)</p>\s*(?:<p>Not known yet: (.*?)</p>)?', re.DOTALL)

STARTED_S: Final = 20.0
"""Timeout for the web UI to start."""

TOLD_S: Final = 40.0
"""Timeout for the first alert. FOLLOWING_S is the wait for further alerts."""
FOLLOWING_S: Final = 4.0

FAULT_SHOWN: Final = 5000
"""Maximum number of traceback characters to print."""

STATE_BYTES: Final = 2 * 1024 * 1024
"""Size of the file system that the `disk` incident fills."""


@dataclass(frozen=True)
class Told:
    """A diagnosis: its first sentence, and what it reports as not yet known."""

    sentence: str
    undecided: str = ""

    def __str__(self) -> str:
        return self.sentence + (f" Not known yet: {self.undecided}" if self.undecided else "")


class Stage:
    """A three-node ring in which node 3 gets the fault."""

    def __init__(self, directory: Path, networks: tuple[str, ...]) -> None:
        self.directory = directory
        self._opened = ExitStack()
        key = self.write_key("key")
        totem = {"crypto_cipher": "aes256", "crypto_hash": "sha256", "keyfile": str(key)}
        # Several networks need transport knet, in a ring that is configured by hand.
        self.settings = RingSettings(
            "knet" if networks else "udpu",
            token_ms=1000,
            token_coefficient_ms=0,
            totem=totem,
            mcast_address=None,
            further_networks=networks,
        )
        self.lab = self._opened.enter_context(closing(Lab(directory / "lab", "TTT", self.settings)))
        self.nodes = [node for node in self.lab.nodes if isinstance(node, TotemdNode)]
        self.victim = self.nodes[2]
        self._seen = dict.fromkeys((1, 2, 3), 0)

    def write_key(self, name: str) -> Path:
        path = self.directory / name
        path.write_bytes(os.urandom(128))
        path.chmod(0o600)
        return path

    def start(self) -> None:
        """Start all nodes and wait until they form a ring."""
        self.lab.start()
        self.lab.wait_formed()
        self.follow(*self.nodes)

    def follow(self, *nodes: TotemdNode) -> None:
        """Start recording alerts and serving the web UI on these nodes."""
        for node in nodes:
            programs = node.directory / "alerts.d"
            programs.mkdir(mode=0o755)
            (programs / "note").write_text(f"#!/bin/sh\ncat >>{node.directory}/alerts\n")
            (programs / "note").chmod(0o755)
            argv = ["-c", FOLLOW, "--socket", str(node.socket), "alerts", "follow", "--here"]
            self._keep(node, "follow", *argv, "--directory", str(programs), "--state-dir", str(node.directory))
            directories = ["--run-dir", str(node.directory / "web"), "--state-dir", str(node.directory / "web")]
            (node.directory / "web").mkdir()
            self._keep(node, "web", "-m", "totemd.cli.ctl", "--socket", str(node.socket), "web", "serve", *directories)
        time.sleep(10.0)
        for node in nodes:
            wait_until(_door(node).exists, STARTED_S)

    def _keep(self, node: TotemdNode, name: str, *argv: str) -> None:
        """Run a process on the node until the stage is closed."""
        process = Process(node.place, [PYTHON, *argv], node.directory / f"{name}.log")
        self._opened.enter_context(closing(process))

    def take_alerts(self) -> list[tuple[int, dict[str, Any]]]:
        """Return the alerts since the last call, each with the id of the reporting node."""
        found = []
        for node, lines in zip(self.nodes, self._news(), strict=True):
            found += [(node.nodeid, json.loads(line)) for line in lines]
            self._seen[node.nodeid] += len(lines)
        return found

    def _news(self) -> list[list[str]]:
        """Return each node's unread alert lines."""
        files = [(node.nodeid, node.directory / "alerts") for node in self.nodes]
        return [path.read_text().splitlines()[self._seen[nodeid] :] if path.exists() else [] for nodeid, path in files]

    def show(self, when: str) -> dict[str, dict[int, Told]]:
        """Print and return each node's diagnosis from `why`, the web UI and the alerts."""
        wait_until(lambda: any(self._news()), TOLD_S / SLOWNESS, 0.2)
        time.sleep(FOLLOWING_S)
        said: dict[str, dict[int, Told]] = {"alert": {}, "why": {}, "page": {}}
        for node in self.nodes:
            said["why"][node.nodeid] = self._why(node)
            if _door(node).exists():
                said["page"][node.nodeid] = self._page(node)
        for nodeid, alert in self.take_alerts():
            told = Told(f"{alert['state']}: {alert['sentence']}", alert["undecided"])
            # Later alerts belong to the same incident: print them, but return only the first.
            said["alert"].setdefault(nodeid, told)
            print(f"| {when} | alert from n{nodeid} | {told.sentence} | {told.undecided} |", flush=True)
        for what in ("why", "page"):
            for nodeid, told in said[what].items():
                print(f"| {when} | {what} on n{nodeid} | {told.sentence} | {told.undecided} |", flush=True)
        return said

    def _why(self, node: TotemdNode) -> Told:
        _, text = node.control("why", "--config", str(node.conf), "--state-dir", str(node.state))
        first, _, rest = text.partition("\n")
        undecided = re.search(r"^Not known yet: (.*)$", rest, re.MULTILINE)
        return Told(first, undecided[1] if undecided else "")

    def _page(self, node: TotemdNode) -> Told:
        login = ["-m", "totemd.cli.ctl", "web", "login", "--json", "--socket", str(_door(node))]
        link = json.loads(run(node.place, [PYTHON, *login]).stdout)["link"]
        looked = run(node.place, [PYTHON, "-c", LOOK, link], check=False)
        if looked.returncode:
            return Told("it cannot be reached")
        text = looked.stdout
        if away := PAGE_AWAY.search(text):
            return Told(unescape(f"{away[1]}: {away[2]}"))
        found = PAGE_SAYS.search(text)
        return Told(unescape(found[1]), unescape(found[2] or "")) if found else Told("nothing")

    def tell_faults(self) -> None:
        """Print the traceback of any daemon that failed unexpectedly."""
        for node in self.nodes:
            _, found, fault = node.log_text(whole=True).partition("Traceback")
            if found:
                print(f"\nn{node.nodeid} has failed:\n{found}{fault[:FAULT_SHOWN]}", flush=True)

    def close(self) -> None:
        self._opened.close()


def _door(node: TotemdNode) -> Path:
    """Return the path of the web UI's login socket."""
    return node.directory / "web" / "login.sock"


Incident = Callable[[Stage], Iterator[None]]
"""A generator that injects a fault, yields, and repairs it."""


def crash(stage: Stage) -> Iterator[None]:
    """the daemon is killed"""
    stage.start()
    stage.victim.kill()
    yield
    stage.lab.start([stage.victim])


def cable(stage: Stage) -> Iterator[None]:
    """the node's cable is pulled"""
    stage.start()
    stage.lab.plug(stage.victim, up=False)
    yield
    stage.lab.plug(stage.victim, up=True)


def link(stage: Stage) -> Iterator[None]:
    """one of the node's two cables is pulled"""
    stage.start()
    stage.lab.plug(stage.victim, up=False, link=1)
    yield
    stage.lab.plug(stage.victim, up=True, link=1)


def between(stage: Stage) -> Iterator[None]:
    """on one of two networks nothing passes between nodes 2 and 3"""
    stage.start()
    there = stage.nodes[1].member.further[0]
    faults.drop_everything_from(stage.victim, [there])
    yield
    faults.heal(stage.victim)


def direction(stage: Stage) -> Iterator[None]:
    """packets from node 3 to node 1 are dropped; all others pass"""
    stage.start()
    faults.drop_everything_from(stage.nodes[0], [stage.victim.member.address])
    yield
    faults.heal(stage.nodes[0])


def loss(stage: Stage) -> Iterator[None]:
    """30 % of the packets to the node are lost"""
    stage.start()
    faults.lose(stage.victim, 30)
    # The daemons need time to measure the loss.
    time.sleep(60.0)
    yield
    faults.heal(stage.victim)


def _processes(node: TotemdNode) -> list[int]:
    """Return the pids of the daemon and its crash notifier."""
    children = Path(f"/proc/{node.pid}/task/{node.pid}/children").read_text()
    return [node.pid, *map(int, children.split())]


@contextmanager
def _frozen(node: TotemdNode) -> Iterator[None]:
    found = _processes(node)
    for pid in found:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in found:
            os.kill(pid, signal.SIGCONT)


def frozen(stage: Stage) -> Iterator[None]:
    """the VM is paused: neither its processes nor its network stack respond"""
    stage.start()
    faults.silence(stage.victim)
    with _frozen(stage.victim):
        yield
    faults.heal(stage.victim)


def stopped(stage: Stage) -> Iterator[None]:
    """only the daemon's processes are paused"""
    stage.start()
    with _frozen(stage.victim):
        yield


def disk(stage: Stage) -> Iterator[None]:
    """the disk with the node's state is full"""
    place, state = stage.victim.place, stage.victim.state
    # Mount in the node's namespace, so that the mount disappears with it.
    run(place, ["mount", "-t", "tmpfs", "-o", f"size={STATE_BYTES}", "lab", str(state)])
    stage.start()
    run(place, ["dd", "if=/dev/zero", f"of={state}/filler", "bs=4k"], check=False)
    # The daemon checks the disk every 30 s.
    time.sleep(25.0)
    yield
    run(place, ["rm", f"{state}/filler"])
    time.sleep(25.0)


def file(stage: Stage) -> Iterator[None]:
    """one node's configuration has an error, and all nodes reload"""
    stage.start()
    right = stage.victim.conf.read_text()
    stage.victim.conf.write_text(right.replace("token: 1000", "token: soon"))
    stage.nodes[0].control("reload")
    yield
    stage.victim.conf.write_text(right)
    stage.nodes[0].control("reload")


def key(stage: Stage) -> Iterator[None]:
    """the node is started with another key"""
    stage.start()
    stage.victim.terminate()
    other = replace(stage.settings, totem={**stage.settings.totem, "keyfile": str(stage.write_key("other"))})
    stage.lab.configure(stage.victim, other)
    stage.lab.start([stage.victim])
    yield
    stage.victim.terminate()
    stage.lab.configure(stage.victim, stage.settings)
    stage.lab.start([stage.victim])


def overload(stage: Stage) -> Iterator[None]:
    """another process monopolizes the daemon's CPU for four seconds"""
    stage.start()
    processor = max(os.sched_getaffinity(0))
    for pid in _processes(stage.victim):
        os.sched_setaffinity(pid, {processor})
    busy = ["timeout", "4", "taskset", "--cpu-list", str(processor), "chrt", "--fifo", "50", PYTHON, "-c", "while 1: 0"]
    subprocess.run(busy, check=False)
    yield


def cold(stage: Stage) -> Iterator[None]:
    """after a power cut only one node of three starts"""
    stage.lab.start([stage.nodes[0]])
    stage.follow(stage.nodes[0])
    yield
    stage.lab.start(stage.nodes[1:])


INCIDENTS: Final[dict[str, Incident]] = {
    incident.__name__: incident
    for incident in (crash, cable, link, between, direction, loss, frozen, stopped, disk, file, key, overload, cold)
}


FURTHER: Final = {"link": ("10.79.0.{}",), "between": ("10.79.0.{}",)}
"""Additional networks, by incident."""


def play(name: str, *, history: bool) -> str:
    """Run one incident and return its row of the summary table."""
    incident = INCIDENTS[name]
    directory = Path(tempfile.mkdtemp(prefix="totemd-incident-"))
    print(f"\n## {name}: {incident.__doc__}\n\n| | who | says | not known yet |\n|---|---|---|---|", flush=True)
    try:
        with closing(Stage(directory, FURTHER.get(name, ()))) as stage:
            steps = incident(stage)
            next(steps)
            said = stage.show("meanwhile")
            for _ in steps:
                raise AssertionError("an incident has one fault")
            stage.show("afterwards")
            stage.tell_faults()
            if history:
                print(f"\n{stage.nodes[0].control('history')[1]}", flush=True)
    finally:
        shutil.rmtree(directory, ignore_errors=True)
    cells = [_cell(said["why"]), _cell(said["alert"]), _cell(said["page"], said["why"])]
    return f"| {incident.__doc__} | {' | '.join(cells)} |"


def _cell(told: dict[int, Told], before: dict[int, Told] | None = None) -> str:
    """Format a table cell, grouping nodes with the same diagnosis."""
    together: dict[str, list[str]] = {}
    for nodeid, what in told.items():
        text = "as `why`" if before and before.get(nodeid) == what else str(what)
        together.setdefault(text, []).append(f"n{nodeid}")
    return "<br>".join(f"{', '.join(who)}: {text}" for text, who in together.items()) or "nothing"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n\n")[0])
    parser.add_argument("incidents", nargs="*", metavar="INCIDENT", help=f"{', '.join(INCIDENTS)} (default: all)")
    parser.add_argument("--history", action="store_true", help="also show the output of totemctl history")
    arguments = parser.parse_args()
    if unknown := set(arguments.incidents) - INCIDENTS.keys():
        parser.error(f"no such incident: {', '.join(sorted(unknown))}")
    rows = [play(name, history=arguments.history) for name in arguments.incidents or INCIDENTS]
    print("\n## All\n\n| incident | `totemctl why` | alert | page |\n|---|---|---|---|", *rows, sep="\n")


if __name__ == "__main__":
    main()
