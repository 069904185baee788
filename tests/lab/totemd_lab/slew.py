"""Gives processes a clock that runs slow or fast, as during an NTP slew. The machine's clock is not touched."""

import time
from pathlib import Path

from totemd_lab.places import Machine, run

SLOW, FAST = 0.9, 1.1
"""The kernel's limits. chrony stays within 8.3 % by default."""
_CLOCK_MONOTONIC_RAW = 4


def build_slew(directory: Path) -> Path:
    """Compile the library into `directory`, and return its path."""
    library = directory / "slew.so"
    run(Machine(), ["gcc", "-shared", "-fPIC", "-o", str(library), str(Path(__file__).with_suffix(".c")), "-ldl"])
    return library


def slewed(library: Path | str, rate: float) -> dict[str, str]:
    """Return the environment variables that make a process's clocks run at `rate`."""
    return {"LD_PRELOAD": str(library), "SLEW_RATE": str(rate)}


def true_time() -> float:
    """Return a time that is the same in slewed and other processes."""
    return time.clock_gettime(_CLOCK_MONOTONIC_RAW)
