"""The cache of the async client. A task keeps it current, on a connection of its own."""

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any, Protocol, Self

import anyio
from anyio.lowlevel import checkpoint

from totemd.client._async import Subscription
from totemd.client._background import in_background
from totemd.client._cache.subtree import Snapshot, Subtree
from totemd.client._plans import RETRY_DELAY_S, Changes, Step, run_async
from totemd.client.errors import TotemdClientError
from totemd.client.files import FileChange
from totemd.client.requests import Request


class Store(Protocol):
    """What the cache needs of `AsyncFiles`."""

    async def call(self, request: Request[Any]) -> Any:
        """Send a request and return its reply."""

    def watch(self, path: str) -> AbstractAsyncContextManager[Subscription[FileChange]]:
        """Watch for changes."""


type Connect = Callable[[], AbstractAsyncContextManager[Store]]
"""Opens a client that neither reconnects nor checks reads."""


class AsyncCache:
    """A subtree of the shared files in memory, created by `AsyncFiles.cache`.

    Iterating over it yields the current snapshot, and then the latest one after each change, until its block ends.
    """

    def __init__(self, connect: Connect, path: str, stale_after_s: float, *, stale: bool = False) -> None:
        self._connect = connect
        self._subtree = Subtree(path, stale_after_s, stale=stale)
        self._is_closed = False
        self._error: TotemdClientError | None = None
        """Why the first read has failed."""
        self._changed = anyio.Event()

    def snapshot(self) -> Snapshot:
        """Return the latest snapshot at once. Take all values that belong together from the same one."""
        return self._subtree.snapshot()

    async def next_snapshot(self, seen: Snapshot | None) -> Snapshot | None:
        """Wait until `version` or `stale` differs from that in `seen`. Return None once the cache's block has ended."""
        await checkpoint()
        while not self._is_closed:
            if (news := self._subtree.news(seen)) is not None:
                return news
            with anyio.move_on_after(self._subtree.quiet_s()):
                await self._changed.wait()
        return None

    def __aiter__(self) -> AsyncIterator[Snapshot]:
        return _Snapshots(self)

    async def _run(self) -> None:
        while self._error is None:
            try:
                async with self._connect() as store, store.watch(self._subtree.path) as watch:
                    try:
                        await run_async(self._subtree.follow(), partial(self._perform, store, watch))
                    except TotemdClientError as error:
                        # Ending the watch can take a while.
                        self._fail(error)
            except TotemdClientError as error:
                self._fail(error)
            await anyio.sleep(RETRY_DELAY_S)

    def _fail(self, error: TotemdClientError) -> None:
        if not self._subtree.has_begun:
            self._error = error
        self._subtree.failed(error)
        self._notify()

    async def _perform(self, store: Store, watch: Subscription[FileChange], step: Step) -> object:
        if isinstance(step, Request):
            return await store.call(step)
        if not isinstance(step, Changes):
            await anyio.sleep(step)
            return None
        self._notify()
        changes = []
        if not watch._queue:
            with anyio.move_on_after(step.wait_s):
                changes.append(await watch.next_event())
        return changes + [await watch.next_event() for _ in range(len(watch._queue))]

    def _notify(self) -> None:
        self._changed.set()
        self._changed = anyio.Event()


class _Snapshots:
    """An iterator that a loop can leave at any time, which an async generator does not allow under trio."""

    def __init__(self, cache: AsyncCache) -> None:
        self._cache = cache
        self._seen: Snapshot | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Snapshot:
        self._seen = await self._cache.next_snapshot(self._seen)
        if self._seen is None:
            raise StopAsyncIteration
        return self._seen


@asynccontextmanager
async def caching(
    connect: Connect, path: str, stale_after_s: float, *, stale: bool = False
) -> AsyncIterator[AsyncCache]:
    """Read the subtree, and keep it current during a block."""
    cache = AsyncCache(connect, path, stale_after_s, stale=stale)
    try:
        async with in_background(cache._run):
            while not cache._subtree.has_begun:
                if cache._error is not None:
                    raise cache._error
                await cache._changed.wait()
            yield cache
    finally:
        cache._is_closed = True
        cache._subtree.failed(None)
        cache._notify()
