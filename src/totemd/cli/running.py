"""A wrapper for `trio.run` that unwraps the exception groups raised by nurseries."""

from collections.abc import Awaitable, Callable, Iterator

import trio

from totemd.host.loop import run_trio


def run[T](main: Callable[[], Awaitable[T]], clock: trio.abc.Clock | None = None) -> T:
    """Call `trio.run(main)`, raising a plain exception instead of an exception group where possible.

    A group that contains a KeyboardInterrupt is replaced by that interrupt. A group of one exception is replaced by
    that exception. Any other group is raised unchanged.
    """
    try:
        return run_trio(main, clock=clock)
    except BaseExceptionGroup as group:
        single = _single(group)
        if single is None:
            raise
        raise single from None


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
