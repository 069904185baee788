"""The one way in which an exception about a service is kept from ending the runner (OWN-53)."""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

from totemd.host.shortage.tracebacks import format_traceback

RETRY_S: Final = 1.0
"""The longest pause before what has failed is tried again."""

type Report = Callable[[Exception], object]


@contextmanager
def contained(report: Report) -> Iterator[None]:
    """Pass the block's exceptions to `report`, also those of a nursery. A cancellation goes through."""
    try:
        yield
    except* Exception as group:
        for error in _leaves(group):
            report(error)


async def keep_running(task: Callable[[], Awaitable[object]], report: Report) -> None:
    """Run a task, and begin it anew after each exception."""
    while True:
        with contained(report):
            await task()
            return
        await trio.sleep(RETRY_S)


def describe_bug(error: Exception) -> str:
    return f"internal error: {format_traceback(error)}"


def _leaves(error: Exception) -> list[Exception]:
    if isinstance(error, ExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in _leaves(inner)]
    return [error]
