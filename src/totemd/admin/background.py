"""Runs a call in another thread, such that Ctrl-C may interrupt the caller at any point.

A KeyboardInterrupt inside `threading` or `concurrent.futures` can leave one of their locks in the wrong state. The
command then ends with a traceback, or hangs at exit. `_thread` is written in C, and is safe.
"""

from _thread import start_new_thread
from collections.abc import Callable
from contextvars import copy_context

from totemd.host.wakeup import Wakeup


class BackgroundCall[T]:
    """A call that starts at once, in the caller's context. The process does not wait for it at exit."""

    _value: T

    def __init__(self, call: Callable[[], T]) -> None:
        self.is_done = False
        self._error: BaseException | None = None
        self._ended = Wakeup()
        start_new_thread(copy_context().run, (self._run, call))

    def _run(self, call: Callable[[], T]) -> None:
        try:
            self._value = call()
        except BaseException as error:
            self._error = error
        self.is_done = True
        self._ended.send()

    def wait(self, timeout_s: float | None = None) -> None:
        """Block until the call has ended, or the time is up."""
        if not self.is_done:
            self._ended.wait(timeout_s)

    def result(self) -> T:
        """Wait for the call, and return its value or raise its exception."""
        self.wait()
        if self._error is not None:
            raise self._error
        return self._value
