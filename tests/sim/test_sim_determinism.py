"""The same seed gives the same trace, byte for byte, in every process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from simulator.run import run_seed
from simulator.schedules.faults import PRESETS
from simulator.trace import Trace

pytestmark = [pytest.mark.slow, pytest.mark.long]

ROOT = Path(__file__).parents[2]
SEEDS = (3, 11, 12)
PROGRAM = f"""
from simulator.schedules.faults import PRESETS
from simulator.run import run_seed
from simulator.trace import Trace
for seed in {SEEDS}:
    print(run_seed(seed, nodes=(3, 5), faults=PRESETS["all"], trace=Trace()).trace_digest)
"""


def digests(hash_seed: int) -> list[str]:
    """Return the trace digests that another process computes."""
    path = os.pathsep.join((str(ROOT / "src"), str(ROOT / "tests/lab")))
    environment = {**os.environ, "PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": path}
    command = [sys.executable, "-c", PROGRAM]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    return result.stdout.split()


def test_processes_agree_whatever_their_hash_seeds() -> None:
    mine = [run_seed(seed, nodes=(3, 5), faults=PRESETS["all"], trace=Trace()).trace_digest for seed in SEEDS]
    assert len(set(mine)) == len(SEEDS)
    for hash_seed in (0, 1, 2):
        assert digests(hash_seed) == mine


def test_the_trace_digest_is_of_its_lines() -> None:
    lines: list[str] = []
    trace = Trace(lines.append)
    outcome = run_seed(3, nodes=(3, 3), faults=PRESETS["all"], trace=trace)
    assert len(lines) == trace.lines
    again = Trace()
    for line in lines:
        time, node, text = line.rstrip("\n").split(" ", 2)
        again.line(float(time), int(node[1:]) if node != "--" else 0, text)
    assert again.digest == outcome.trace_digest
    text = "".join(lines)
    for part in ("turn, ", " from 10.0.0.", "timer", "to all: join", "persist ring number", "* life 1: started", "= 0"):
        assert part in text


def test_tracing_changes_nothing() -> None:
    traced = run_seed(5, nodes=(2, 5), faults=PRESETS["all"], trace=Trace())
    plain = run_seed(5, nodes=(2, 5), faults=PRESETS["all"])
    assert plain.history == traced.history
    assert plain.trace_digest == ""
