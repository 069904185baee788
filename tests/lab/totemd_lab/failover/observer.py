"""Run the probes on a client host, and compute outages and overlaps from their reports."""

import json
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from totemd_lab.failover import probes
from totemd_lab.named_hosts import NAMES, read_reports
from totemd_lab.places import Bridge, LabError, Machine, Namespace, Process, run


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
    successes = [[start, *(at for at, ok in rows if ok), end] for rows in requests]
    return Outcome(
        max((later - earlier for times in successes for earlier, later in pairwise(times)), default=0),
        bool(changes) or not all(ok for rows in requests for _, ok in rows),
        any(sum(map(bool, held)) > 1 for held in changes),
    )


class Sample(NamedTuple):
    """Each host's parts from the time `at` on: mount points, IP addresses, and units with processes."""

    at: float
    held: dict[str, set[str]]


class Holders:
    """Records the parts of the booted hosts with these control groups."""

    def __init__(
        self,
        stack: ExitStack,
        cgroups: Sequence[Path],
        names: Sequence[str] = NAMES,
        interval_s: float = probes.INTERVAL_S,
    ) -> None:
        self._names = names
        output = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-probes-")), "holders")
        argv = [sys.executable, "-P", probes.__file__, "holders", str(interval_s), *map(str, cgroups)]
        self._probe = stack.enter_context(closing(Process(Machine(), argv, output)))
        self._file = stack.enter_context(output.open())
        self._partial_line = ""
        self._samples = [Sample(0, {name: set() for name in names})]

    def samples(self) -> list[Sample]:
        """Return all samples so far; there is at least one."""
        if not self._probe.running():
            raise LabError(f"the probe has ended: {self._probe.output.read_text()[-2000:]}")
        *lines, self._partial_line = (self._partial_line + self._file.read()).split("\n")
        for at, held in map(json.loads, lines):
            self._samples.append(Sample(at, dict(zip(self._names, map(set, held), strict=True))))
        return self._samples


class Observer:
    """Watches `parts`, which only one host may have: floating addresses, and nginx.service."""

    def __init__(self, stack: ExitStack, bridge: Bridge, cgroups: Sequence[Path], parts: Sequence[str]) -> None:
        self._parts = set(parts)
        self._addresses: set[str] = set()
        self._stack = stack
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-probes-")))
        self._client = stack.enter_context(closing(Namespace(mounts=())))
        bridge.attach(self._client, "192.0.2.99/24")
        run(self._client, ["ip", "address", "add", "2001:db8::99/64", "dev", "eth0", "nodad"])
        self._probes: dict[str, Process] = {}
        self._holders = Holders(stack, cgroups)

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

    def answered(self, since: float) -> bool:
        """Return whether each address has answered a request after the time `since`."""
        return all(any(ok for _, ok in self._reports(address, since)) for address in self._addresses)

    def outcome(self, since: float) -> Outcome:
        """Summarize the period from `since` until now."""
        now = time.monotonic()
        requests = [self._reports(address, since) for address in self._addresses]
        seen = [(at, [self._parts & parts for parts in held.values()]) for at, held in self._holders.samples()]
        changes = [held for (_, before), (at, held) in pairwise(seen) if at > since and held != before]
        return summarize(since, now, requests, changes)
