"""Handling of termination signals for commands that must clean up before they exit."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final, Self


class Interrupted(KeyboardInterrupt):
    """A termination signal was received. `status` is the resulting exit status."""

    def __init__(self, number: int) -> None:
        super().__init__(signal.Signals(number).name)
        self.status = 128 + number


class Signals:
    """A context manager in which SIGINT, SIGTERM and SIGHUP raise Interrupted.

    Only the first signal raises, so that cleanup is not interrupted. Signals that the parent set to be ignored, as
    nohup does, stay ignored.
    """

    NUMBERS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

    def __init__(self) -> None:
        self._deferring = False
        self._pending: int | None = None

    def __enter__(self) -> Self:
        handled = [number for number in self.NUMBERS if signal.getsignal(number) is not signal.SIG_IGN]
        self._before = {number: signal.signal(number, self._handle) for number in handled}
        return self

    def __exit__(self, *error: object) -> None:
        for number, handler in self._before.items():
            signal.signal(number, handler)

    def ignore(self) -> None:
        """Ignore SIGINT, SIGTERM and SIGHUP from now on, so that they cannot interrupt cleanup."""
        for number in self.NUMBERS:
            signal.signal(number, signal.SIG_IGN)

    @contextmanager
    def held(self) -> Iterator[None]:
        """Defer SIGINT, SIGTERM and SIGHUP until the `with` block ends, then raise Interrupted if one has arrived."""
        self._deferring = True
        try:
            yield
        finally:
            self._deferring = False
        if self._pending is not None:
            self._handle(self._pending, None)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self._deferring:
            self._pending = number
            return
        self.ignore()
        raise Interrupted(number)
