"""A wrapper for `trio.run` that unwraps the exception groups raised by nurseries."""

import signal
import threading
from collections.abc import Awaitable, Callable, Iterator
from typing import TypeVar

import trio

T = TypeVar("T")


def run(main: Callable[[], Awaitable[T]], clock: trio.abc.Clock | None = None) -> T:
    """Call `trio.run(main)`, raising a plain exception instead of an exception group where possible.

    A group that contains a KeyboardInterrupt is replaced by that interrupt. A group of one exception is replaced by
    that exception. Any other group is raised unchanged.
    """
    try:
        return trio.run(_without_late_wakeups, main, clock=clock)
    except BaseExceptionGroup as group:
        single = _single(group)
        if single is None:
            raise
        raise single from None


async def _without_late_wakeups(main: Callable[[], Awaitable[T]]) -> T:
    try:
        return await main()
    finally:
        # trio closes this socket before it unregisters it. A signal in between would print a traceback.
        if threading.current_thread() is threading.main_thread():
            signal.set_wakeup_fd(-1)


def _single(group: BaseExceptionGroup[BaseException]) -> BaseException | None:
    leaves = list(_leaves(group))
    interrupted = [leaf for leaf in leaves if isinstance(leaf, KeyboardInterrupt)]
    return interrupted[0] if interrupted else leaves[0] if len(leaves) == 1 else None


def _leaves(group: BaseExceptionGroup[BaseException]) -> Iterator[BaseException]:
    for error in group.exceptions:
        if isinstance(error, BaseExceptionGroup):
            yield from _leaves(error)
        else:
            yield error
