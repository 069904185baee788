"""Starts threads on a host that may be out of tasks."""

import mmap
import threading
from collections.abc import Callable
from typing import Final

from totemd.host.shortage.failures import SHORTAGES

_START_BYTES: Final = 12 << 20
"""More than a new thread needs, with the usual stack of 8 MiB."""


def start_thread(target: Callable[[], object], name: str) -> bool:
    """Start a daemon thread. If a shortage prevents that, report it and return False."""
    try:
        # `Thread.start` never returns if the new thread gets a stack, but no memory for its first frame.
        mmap.mmap(-1, _START_BYTES, mmap.MAP_PRIVATE).close()
        threading.Thread(target=target, name=name, daemon=True).start()
    except Exception as error:
        if not SHORTAGES.explain(error):
            raise
        return False
    return True


def has_free_tasks(count: int) -> bool:
    """Return whether this many processes could start now, by taking their tasks for a moment. Report a shortage."""
    ended = threading.Event()
    try:
        return all(start_thread(ended.wait, "probe") for _ in range(count))
    finally:
        ended.set()
