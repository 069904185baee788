"""Run the probes on a client host, and compute outages and overlaps from their reports."""

import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

from totemd_lab.booted import BootedCluster
from totemd_lab.judges import probes
from totemd_lab.judges.holders import Holders
from totemd_lab.judges.writes import longest_gap_s, read_reports
from totemd_lab.places import LabError, Namespace, Process, run


@dataclass(frozen=True)
class Outcome:
    """The observations of one period."""

    outage_s: float
    """The longest time between two successful requests to one address."""
    disturbed: bool
    """Whether a request failed, or a part of the service started or stopped."""
    overlap: bool
    """Whether two hosts had parts of the service at the same time."""


def summarize(start: float, end: float, requests: list[list[list[Any]]], changes: list[list[set[str]]]) -> Outcome:
    """Compute an outcome from each address's [time, success] pairs, and each host's parts after each change."""
    return Outcome(
        max((longest_gap_s((at for at, ok in rows if ok), start, end) for rows in requests), default=0),
        bool(changes) or not all(ok for rows in requests for _, ok in rows),
        any(sum(map(bool, held)) > 1 for held in changes),
    )


class Observer:
    """Watches `parts`, which only one host may have: floating addresses, and nginx.service."""

    def __init__(self, stack: ExitStack, cluster: BootedCluster, parts: Sequence[str]) -> None:
        self._cluster, self._parts = cluster, set(parts)
        self._addresses: set[str] = set()
        self._stack = stack
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-probes-")))
        self._client = stack.enter_context(closing(Namespace(mounts=())))
        cluster.bridge.attach(self._client, "192.0.2.99/24")
        run(self._client, ["ip", "address", "add", "2001:db8::99/64", "dev", "eth0", "nodad"])
        self._probes: dict[str, Process] = {}
        self._holders = Holders(stack)

    def start_requests(self) -> None:
        """Start measuring outages. Overlaps are observed from the beginning."""
        self._addresses = self._parts - {"nginx.service"}
        for address in self._addresses:
            self._start(address, ["request", address])

    def _start(self, name: str, argv: list[str]) -> None:
        probe = Process(self._client, [sys.executable, "-P", probes.__file__, *argv], self._directory / name)
        self._probes[name] = self._stack.enter_context(closing(probe))

    def _reports(self, name: str, since: float) -> list[list[Any]]:
        probe = self._probes[name]
        if not probe.running():
            raise LabError(f"the probe {name} has ended: {probe.output.read_text()[-2000:]}")
        return read_reports(probe.output, since)

    def owners(self) -> set[str]:
        """Return the hosts that now have all parts."""
        return {name for name, parts in self._holders.samples()[-1].held.items() if self._parts <= parts}

    def wait_for_owner(self, other_than: str = "") -> str:
        """Wait until exactly one host, not counting `other_than`, has the service and answers. Return its name."""
        self._cluster.wait("one host has the service", lambda: len(self.owners() - {other_than}) == 1)
        now = time.monotonic()
        self._cluster.wait("the service answers", lambda: self.answered(now))
        (owner,) = self.owners() - {other_than}
        return owner

    def answered(self, since: float) -> bool:
        """Return whether each address has answered a request after the time `since`."""
        return all(any(ok for _, ok in self._reports(address, since)) for address in self._addresses)

    def failed_requests(self, since: float) -> int:
        """Count the failures after `since`, including those of the requests that are still under way."""
        time.sleep(2 * probes.REQUEST_TIMEOUT_S)
        return sum(not ok for address in self._addresses for _, ok in self._reports(address, since))

    def outcome(self, since: float) -> Outcome:
        """Summarize the period from `since` until now."""
        now = time.monotonic()
        requests = [self._reports(address, since) for address in self._addresses]
        seen = [(at, [self._parts & parts for parts in held.values()]) for at, held in self._holders.samples()]
        changes = [held for (_, before), (at, held) in pairwise(seen) if at > since and held != before]
        return summarize(since, now, requests, changes)
