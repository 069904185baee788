"""Applies edited files, and compares each exit status with the units and addresses that the hosts have."""

import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from copy import deepcopy
from math import inf
from pathlib import Path
from random import Random

from totemd_lab.booted import NAMES, Image
from totemd_lab.failover.debian import DebianServers
from totemd_lab.failover.edits.files import EDITS, HARMLESS, PREPARE, UNITS, File
from totemd_lab.judges.services import Violation

HELP = f"edit a file of services in all ways, or in some of: {', '.join(EDITS)}"
LATER_S = 10.0
SAMPLED_S = 2.0
"""A unit that crashes again and again is active most of the time, so the judge looks for this long."""
RETURN_S = 40.0
WAIT_S = 40

_LOOK = """\
ip -oneline -4 address show | awk '{print $4}' | cut -d/ -f1
systemctl list-units --plain --no-legend --state=running '*.service' | awk '{print $1}'
"""


class Tally(Counter):
    """How many edits had each outcome."""

    def __str__(self) -> str:
        return ", ".join(f"{count} {outcome}" for outcome, count in sorted(self.items()))


def draw(seed: int, names: Sequence[str] = ()) -> list[str]:
    """Return the edits of a round: `names`, or each kind once."""
    return list(names) or Random(seed).sample(list(EDITS), len(EDITS))


class _Editor:
    def __init__(self, cluster: DebianServers, random: Random) -> None:
        self._cluster = cluster
        self._random = random
        self._file = File()

    def begin(self) -> None:
        self._cluster.install_units(UNITS)
        for name in NAMES:
            self._cluster.shell(name, PREPARE)
        status, output = self._apply(self._file)
        assert status == 0, output
        self._await(self._file.all_parts(), "the first file")

    def play(self, name: str) -> str:
        """Make an edit, and return its outcome. Raises Violation."""
        old = self._file
        new = deepcopy(old)
        EDITS[name](new, self._random)
        stored = self._export()
        began = time.monotonic()
        status, output = self._apply(new)
        difference = sorted(set(str(new).splitlines()) - set(str(old).splitlines()))
        print(f"[{began:.1f}] {name}: status {status} after {time.monotonic() - began:.1f} s: {difference}", flush=True)
        if status == 0:
            self._check_later(new, output)
            self._file = new
            return "applied"
        if name in HARMLESS or status != 1:
            raise Violation("false alarm", f"{name} ended with status {status}:\n{output}")
        if self._export() == stored:
            if down := self._down(old.all_parts()):
                raise Violation("disturbed", f"{down} went down after a refusal:\n{output}")
            return "refused"
        self._go_back(output, stored)
        return "undone"

    def _check_later(self, new: File, output: str) -> None:
        time.sleep(LATER_S)
        until = time.monotonic() + SAMPLED_S
        while time.monotonic() < until:
            if down := self._down(new.all_parts()):
                raise Violation("false ok", f"{down} down {LATER_S:g} s after status 0:\n{output}")

    def _go_back(self, output: str, stored: str) -> None:
        _, found, rest = output.partition("\ntotemctl service ")
        if not found:
            raise Violation("no recovery", f"no commands to go back in:\n{output}")
        status, said = self._run(f"set -e{found}{rest}")
        if status != 0 or self._export() != stored:
            raise Violation("no recovery", f"{output}\nled to status {status}:\n{said}")
        self._await(self._file.all_parts(), output)

    def _await(self, parts: set[str], context: str) -> None:
        until = time.monotonic() + RETURN_S
        while down := self._down(parts):
            if time.monotonic() > until:
                raise Violation("not running", f"{down} stayed down after:\n{context}")
            time.sleep(0.5)

    def _down(self, parts: set[str]) -> list[str]:
        """Return the parts that no host has."""
        found = {line for name in NAMES for line in self._cluster.shell(name, _LOOK).split()}
        return sorted(part for part in parts if part.partition("/")[0] not in found)

    def _export(self) -> str:
        return self._cluster.shell(NAMES[0], "totemctl service export")

    def _apply(self, file: File) -> tuple[int, str]:
        return self._run(f"totemctl service apply --prune --timeout {WAIT_S} - <<'FILE'\n{file}FILE")

    def _run(self, script: str) -> tuple[int, str]:
        """Return a script's exit status, and what it has written to standard error."""
        host = self._cluster.node(self._random.choice(NAMES))
        return host.run("sh", "-c", f"exec >/dev/null\n{script}\n", timeout_s=400)


def play(
    seed: int, edits: Sequence[str], image: Image, tally: Tally, deadline: float = inf, evidence: Path | None = None
) -> int:
    """Play a round, and return the number of its edits that began before `deadline`. Raises Violation."""
    print(f"[{time.monotonic():.1f}] seed {seed}: {' '.join(edits)}", flush=True)
    with ExitStack() as stack:
        cluster = DebianServers(stack, image, ["networkd"] * len(NAMES))
        try:
            editor = _Editor(cluster, Random(seed))
            editor.begin()
            for index, name in enumerate(edits):
                if time.monotonic() > deadline:
                    return index
                tally[editor.play(name)] += 1
        except Exception:
            evidence = evidence or Path(tempfile.mkdtemp(prefix="totemd-failover-"))
            cluster.save_journals(evidence)
            print(f"The journals are in {evidence}", flush=True)
            raise
    return len(edits)
