"""Runs blocking work in threads that were started in advance.

trio's own threads exit when they are idle, and a host that is out of tasks does not give them back.
"""

import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Final

import trio

from totemd.host.shortage.failures import RETRY_S, SHORTAGES
from totemd.host.shortage.tasks import start_thread

RESERVED: Final = 3
"""The number of idle threads that never exit."""

IDLE_S: Final = 10.0
"""How long any further thread waits for work."""

type _Inbox = SimpleQueue[tuple[Callable[[], None], Callable[[], None]]]
"""A thread's next job, and the function that announces its end."""


class _Pool:
    def __init__(self) -> None:
        self._reset()
        os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._lock = threading.RLock()
        self._idle: list[_Inbox] = []

    def fill(self, count: int) -> None:
        with self._lock:
            while len(self._idle) < count and self._add():
                pass

    def take(self, *, essential: bool) -> _Inbox | None:
        with self._lock:
            return self._idle.pop() if self.offers(essential=essential) else None

    def offers(self, *, essential: bool) -> bool:
        needed = 1 if essential else 2
        self.fill(needed)
        return len(self._idle) >= needed

    def _add(self) -> bool:
        inbox: _Inbox = SimpleQueue()
        if started := start_thread(lambda: self._work(inbox), "worker"):
            self._idle.append(inbox)
        return started

    def _work(self, inbox: _Inbox) -> None:
        timeout_s = None
        while True:
            try:
                job, announce = inbox.get(timeout=timeout_s)
            except Empty:
                with self._lock:
                    if len(self._idle) > RESERVED and inbox in self._idle:
                        self._idle.remove(inbox)
                        return
                timeout_s = None
                continue
            job()
            with self._lock:
                self._idle.append(inbox)
                timeout_s = IDLE_S if len(self._idle) > RESERVED else None
            announce()
            del job, announce


_POOL: Final = _Pool()


def reserve_threads() -> None:
    """Start the threads that `in_thread` will use during a shortage."""
    _POOL.fill(RESERVED)


def has_idle_thread() -> bool:
    """Return whether work that is not essential would get a thread now."""
    return _POOL.offers(essential=False)


async def in_thread[*Arguments, T](
    function: Callable[[*Arguments], T],
    *arguments: *Arguments,
    abandon_on_cancel: bool = False,
    limiter: trio.CapacityLimiter | None = None,
    essential: bool = False,
) -> T:
    """Like `trio.to_thread.run_sync`, but wait if no thread is to be had. The function runs at most once.

    Only `essential` work gets the last idle thread, so that other work cannot block it by hanging.
    """
    slots = limiter or (None if essential else trio.to_thread.current_default_thread_limiter())
    token, done = trio.lowlevel.current_trio_token(), trio.Event()
    results: list[T] = []
    errors: list[BaseException] = []

    def job() -> None:
        try:
            results.append(function(*arguments))
        except BaseException as error:
            errors.append(error)

    def finish() -> None:
        if slots is not None and not done.is_set():
            slots.release_on_behalf_of(done)
        done.set()

    def announce() -> None:
        with suppress(trio.RunFinishedError):
            while not done.is_set():
                try:
                    token.run_sync_soon(finish)
                    return
                except (OSError, MemoryError) as error:
                    SHORTAGES.explain(error)
                    time.sleep(RETRY_S)

    await (trio.lowlevel.checkpoint() if slots is None else slots.acquire_on_behalf_of(done))
    try:
        while (inbox := _POOL.take(essential=essential)) is None:
            await trio.sleep(RETRY_S)
    except BaseException:
        finish()
        raise
    inbox.put((job, announce))
    with trio.CancelScope(shield=not abandon_on_cancel):
        await done.wait()
    if errors:
        raise errors.pop()
    return results.pop()


async def retry_in_thread[*Arguments, T](
    function: Callable[[*Arguments], T], *arguments: *Arguments, essential: bool = False
) -> T:
    """Run an idempotent function in a thread until no shortage makes it fail. A cancellation abandons it."""
    while True:
        with SHORTAGES.tolerated():
            return await in_thread(function, *arguments, abandon_on_cancel=True, essential=essential)
        await trio.sleep(RETRY_S)
