"""Gives processes a clock that runs slow or fast, or shows a wrong date. The machine's clock is not touched."""

import struct
import time
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from random import Random
from typing import Self

from totemd_lab.places import Machine, run

SLOW, FAST = 0.9, 1.1
"""The kernel's limits. chrony stays within 8.3 % by default."""
_CLOCK_MONOTONIC_RAW = 4

HOUR_S = 3600
DAY_S = 24 * HOUR_S
YEAR_S = 365 * DAY_S
NODES = (1, 2, 3)
KINDS = 16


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


class SettableClock:
    """The time of day of the processes that have `environment`. File systems still stamp files with the true one."""

    def __init__(self, library: Path, file: Path) -> None:
        self._file = file
        file.write_bytes(bytes(8))
        self.environment = {**slewed(library, 1), "CLOCK_ERROR_FILE": str(file)}

    def set_error(self, seconds: int) -> None:
        with self._file.open("r+b") as file:
            file.write(struct.pack("q", seconds))


@dataclass
class WrongClocks:
    """By node id, how far clocks are ahead for `lasts_s`, and how far they already were when the programs started."""

    errors_s: dict[int, int]
    at_boot: dict[int, int]
    lasts_s: int

    @classmethod
    def draw(cls, seed: int) -> Self:
        """Any KINDS consecutive seeds have all combinations of direction, size, extent and moment."""
        random = Random(seed)
        kinds = list(product((True, False), (1, -1), (NODES[:1], NODES), (HOUR_S, YEAR_S)))
        is_at_boot, sign, nodes, unit_s = kinds[seed % KINDS]
        errors_s = dict.fromkeys(nodes, sign * random.randint(2 * unit_s, 20 * unit_s))
        return cls(errors_s, errors_s if is_at_boot else {}, random.randint(1, 300))
