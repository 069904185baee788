"""Finds descriptors that a test has leaked. A count would also see the threads and garbage of earlier tests."""

import os
from contextlib import suppress

from totemd_lab.waiting import wait_until


def open_descriptors() -> set[tuple[str, str]]:
    """Return the number and target of each descriptor of this process."""
    descriptors = set()
    for number in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            descriptors.add((number, os.readlink(f"/proc/self/fd/{number}")))
    return descriptors


def leaked_since(before: set[tuple[str, str]]) -> set[tuple[str, str]]:
    """Return the new descriptors that stay open. Another thread may be about to close one."""
    new = open_descriptors() - before
    wait_until(lambda: new.isdisjoint(open_descriptors()), 5)
    return new & open_descriptors()
