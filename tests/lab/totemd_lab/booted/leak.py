"""A program that leaks memory: `leak.py CGROUP MIB_PER_S SPARE_MIB`, inside that limited memory cgroup.

It stops growing while only SPARE_MIB are free or can be evicted. With 0 it grows until the kernel kills it.
After a kill it starts again, like a unit with Restart=always.
"""

import mmap
import os
import sys
import time
from pathlib import Path

STEP_MIB = 0.25
PLENTY_MIB = 16
"""Down to this much the leak runs at full speed, to save time."""
LIFETIME_S = 600
STARTS_MAX = 300


def available_mib(cgroup: Path) -> float:
    """Return the memory that is free or can be evicted."""
    stat = {key: int(value) for key, value in map(str.split, (cgroup / "memory.stat").read_text().splitlines())}
    free = stat["hierarchical_memory_limit"] - int((cgroup / "memory.usage_in_bytes").read_text())
    return (free + stat["active_file"] + stat["inactive_file"]) / 2**20


def leak(cgroup: Path, mib_per_s: float, spare_mib: float, parent: int) -> None:
    Path("/proc/self/oom_score_adj").write_text("1000")
    held, end = [], time.monotonic() + LIFETIME_S
    while time.monotonic() < end and os.getppid() == parent:
        available = available_mib(cgroup)
        if available > spare_mib or not spare_mib:
            held.append(mmap.mmap(-1, int(STEP_MIB * 2**20), mmap.MAP_PRIVATE | mmap.MAP_POPULATE))
        if available < PLENTY_MIB:
            time.sleep(STEP_MIB / mib_per_s)


def main() -> None:
    parent = os.getpid()
    for _ in range(STARTS_MAX):
        if not os.fork():
            leak(Path(sys.argv[1]), float(sys.argv[2]), float(sys.argv[3]), parent)
            return
        if not os.WIFSIGNALED(os.wait()[1]):
            return


if __name__ == "__main__":
    main()
