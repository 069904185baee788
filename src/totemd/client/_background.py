"""Background tasks that last as long as an `async with` block.

Under asyncio, a dedicated task owns their task group, because the same task must enter and exit the group. The caller
cannot guarantee that: pytest-asyncio sets up a fixture in one task and tears it down in another.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import ExitStack, asynccontextmanager
lazy import asyncio

import anyio

from totemd.client.sockets import this_process

type Job = Callable[[], Awaitable[object]]


@asynccontextmanager
async def in_background(job: Job, *, until: Job = anyio.sleep_forever) -> AsyncIterator[None]:
    """Run the async function `job` as a background task for the duration of an `async with` block.

    The block is cancelled if `job` raises an exception, or if the async function `until` returns.
    """
    failure: Exception | None = None
    async with (_in_asyncio_task if _is_asyncio() else _in_task_group)(job, until):
        try:
            yield
        except Exception as error:
            # Re-raise outside the task group, so that the error is not wrapped in an exception group.
            failure = error
    if failure is not None:
        raise failure


@asynccontextmanager
async def _in_task_group(job: Job, until: Job) -> AsyncIterator[None]:
    async def run_job() -> None:
        await job()

    async def cancel_when_due() -> None:
        await until()
        tasks.cancel_scope.cancel()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(run_job)
        tasks.start_soon(cancel_when_due)
        try:
            yield
        finally:
            tasks.cancel_scope.cancel()


@asynccontextmanager
async def _in_asyncio_task(job: Job, until: Job) -> AsyncIterator[None]:
    owner, process = asyncio.current_task(), this_process()
    assert owner is not None
    block, ended = anyio.CancelScope(), asyncio.Event()

    async def supervise() -> None:
        try:
            async with _in_task_group(job, until):
                await ended.wait()
        finally:
            # At shutdown, asyncio cancels both tasks. The block's scope must not absorb that cancellation.
            shuts_down = supervisor.cancelling() and owner.cancelling()
            if not (ended.is_set() or owner.done() or shuts_down):
                block.cancel()

    supervisor: asyncio.Task[None] = asyncio.create_task(supervise(), name="totemd client")
    try:
        with ExitStack() as stack:
            stack.enter_context(block)
            try:
                yield
            finally:
                if owner.done() or process is not this_process():
                    # The cancel scope ended with its task or belongs to the parent, and no other task may exit it.
                    stack.pop_all()
    finally:
        ended.set()
        if process is this_process():
            await _wait_out(supervisor)


async def run_to_end(job: Callable[[], Coroutine[object, object, None]]) -> None:
    """Run `job`, which must limit its own time, and let any cancellation take effect only afterwards."""
    if _is_asyncio():
        await _wait_out(asyncio.create_task(job(), name="totemd cleanup"))
    else:
        with anyio.CancelScope(shield=True):
            await job()


async def _wait_out(task: asyncio.Task[None]) -> None:
    # anyio's shield does not stop `Task.cancel`, which `asyncio.timeout` uses.
    cancellation = None
    with anyio.CancelScope(shield=True):
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                cancellation = error
    if not task.cancelled():
        task.result()
    if cancellation is not None:
        raise cancellation


def _is_asyncio() -> bool:
    return anyio.get_cancelled_exc_class().__module__.startswith("asyncio")
