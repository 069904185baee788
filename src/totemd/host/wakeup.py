"""A wait with a timeout that signal handlers may end, and Ctrl-C may interrupt at any point.

An interrupt can leave a `threading.Event` locked. Python 3.11's `SimpleQueue.get` waits for ever if its timeout passes
before it blocks, as when the process is descheduled.
"""

from _thread import allocate_lock
from contextlib import suppress


class Wakeup:
    """Ends the present or the next wait of one thread."""

    def __init__(self) -> None:
        self._lock = allocate_lock()
        self._lock.acquire()
        self.was_sent = False

    def send(self) -> None:
        self.was_sent = True
        # An earlier wakeup may still be pending.
        with suppress(RuntimeError):
            self._lock.release()

    def wait(self, timeout_s: float | None) -> None:
        self._lock.acquire(timeout=-1 if timeout_s is None else timeout_s)
