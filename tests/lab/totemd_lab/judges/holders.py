"""Judges that nothing which only one host may have is on two: a service, a process, a lock or a role."""

import json
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing
from itertools import groupby
from pathlib import Path
from typing import Any, NamedTuple

from totemd_lab.booted import NAMES
from totemd_lab.booted.node import cgroup_of
from totemd_lab.judges import probes
from totemd_lab.places import LabError, Machine, Process


class Sample(NamedTuple):
    """Each host's parts from the time `at` on: mount points, IP addresses, and units with processes."""

    at: float
    held: dict[str, set[str]]


class Holders:
    """Records the parts of the booted hosts with these names, which may boot later."""

    def __init__(
        self,
        stack: ExitStack,
        names: Sequence[str] = NAMES,
        interval_s: float = probes.INTERVAL_S,
        programs: Mapping[str, str] | None = None,
    ) -> None:
        self._names = names
        output = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-probes-")), "holders")
        argv = [sys.executable, "-P", probes.__file__, "holders", str(interval_s), json.dumps(programs or {})]
        argv += [str(cgroup_of(name)) for name in names]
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


class Programs(Holders):
    """Records the copies of `programs` (see `probes.processes`), in whichever control group of a host they are."""

    def __init__(self, stack: ExitStack, programs: dict[str, str]) -> None:
        self._programs = programs
        super().__init__(stack, interval_s=0.02, programs=programs)

    def now(self, label: str) -> list[tuple[str, str]]:
        """Return the host and an identifier of each copy, without waiting for a sample."""
        found = {name: probes.processes({label: self._programs[label]}, str(cgroup_of(name))) for name in self._names}
        return sorted((name, copy) for name, held in found.items() for copy in held)

    def doubled(self, first: int = 0) -> set[str]:
        """Return the programs that have run twice, even on one host, in any sample from the index `first` on."""
        counts = (
            Counter(copy.partition("#")[0] for held in sample.held.values() for copy in held)
            for sample in self.samples()[first:]
        )
        return {label for count in counts for label in count if count[label] > 1}


def copies(sample: Sample, parts: set[str]) -> dict[str, list[str]]:
    """Return the hosts that have any of `parts`, and which."""
    return {node: sorted(parts & held) for node, held in sample.held.items() if parts & held}


def two_copies(samples: Sequence[Sample], parts: set[str]) -> Iterator[str]:
    """Yield a violation for each sample in which two hosts have any of `parts`."""
    for sample in samples:
        if len(found := copies(sample, parts)) > 1:
            yield f"at {sample.at:.3f}: {found}"


Polls = Sequence[Sequence[Any]]
"""Answers of a node: the time of each, the time of its question, and whether the node claimed a role."""


def simultaneous(holder: Polls, rival: Polls) -> Iterator[str]:
    """Yield each period in which all answers of `holder` claimed the role, and one of `rival` did as well."""
    for has_role, group in groupby(holder, lambda poll: poll[2]):
        polls = list(group)
        start, end = polls[0][0], polls[-1][1]
        if has_role and any(claims and start < asked_at and at < end for at, asked_at, claims, *_ in rival):
            yield f"between {start:.2f} and {end:.2f}"
