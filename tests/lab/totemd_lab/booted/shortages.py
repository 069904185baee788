"""What a leak in an unrelated program does to a host with its own `Hardware`.

Like those in `faults`, each is a context manager. They act from outside, because the host may run no command meanwhile.
"""

import itertools
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from pathlib import Path

from totemd_lab.booted import leak
from totemd_lab.booted.node import BootedNode
from totemd_lab.places import LabError, Machine, Process
from totemd_lab.waiting import wait_until

_FREE_BYTES = 128 << 20
"""Makes the leak the largest process of its host."""


@contextmanager
def out_of_memory(node: BootedNode, mib_per_s: float, spare_mib: float) -> Iterator[None]:
    """Run `leak` on a host without swap. The context begins when the leak has taken nearly all that it will."""
    hardware = node.hardware
    assert hardware
    cgroup = hardware.cgroups["memory"]
    argv = hardware.charged([sys.executable, "-IS", leak.__file__, str(cgroup), str(mib_per_s), str(spare_mib)])
    with (
        hardware.limited("memory.swappiness", 0, hardware.read("memory.swappiness")),
        hardware.limited("memory.limit_in_bytes", hardware.read("memory.usage_in_bytes") + _FREE_BYTES, -1),
        closing(Process(Machine(), argv, node.out / "leak")) as process,
    ):
        if not wait_until(lambda: not process.running() or leak.available_mib(cgroup) < spare_mib + 4, 60):
            raise LabError(f"the leak leaves {leak.available_mib(cgroup):.0f} MiB on {node.name}")
        yield
        if not process.running():
            raise LabError(f"the leak has ended: {process.output.read_text()}")


def out_of_tasks(node: BootedNode, spare: int | None) -> AbstractContextManager[None]:
    """Leave a host `spare` more threads or processes. With None, the leak also takes each one that becomes free."""
    hardware = node.hardware
    assert hardware
    return hardware.limited("pids.max", 0 if spare is None else hardware.read("pids.current") + spare, "max")


@contextmanager
def out_of_descriptors(node: BootedNode, spare: int) -> Iterator[None]:
    """Leave each of totemd's present processes `spare` more descriptors. The kernel has no such limit for a cgroup."""
    before = {}
    try:
        for pid in node.pids("totemd*"):
            with suppress(FileNotFoundError, ProcessLookupError):
                before[pid] = int(re.findall(r"open files +(\d+)", Path(f"/proc/{pid}/limits").read_text())[0])
                used = {*map(int, os.listdir(f"/proc/{pid}/fd"))}
                free = itertools.filterfalse(used.__contains__, itertools.count())
                _limit_descriptors(pid, next(itertools.islice(free, spare, None)))
        yield
    finally:
        # New processes may have inherited the limit.
        for pid in node.pids("totemd*"):
            with suppress(FileNotFoundError, ProcessLookupError):
                _limit_descriptors(pid, before.get(pid) or max(before.values()))


def _limit_descriptors(pid: int, limit: int) -> None:
    # A process's own user needs no capability for this.
    process = Path(f"/proc/{pid}")
    owner, argv = process.stat(), ["prlimit", f"--pid={pid}", f"--nofile={limit}:"]
    done = subprocess.run(argv, user=owner.st_uid, group=owner.st_gid, capture_output=True, text=True, check=False)
    if done.returncode and process.stat().st_uid == owner.st_uid:
        raise LabError(done.stderr)
