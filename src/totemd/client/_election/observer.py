"""Lets a process watch who leads an election, without running as a candidate."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final, Self

import anyio

from totemd.client import files, requests
from totemd.client._async import open_client
from totemd.client._contending import Follower
from totemd.client._election.state import CLIENT_NAME, ElectionState
from totemd.client._files_async import files_async_at
from totemd.client.errors import TotemdClientError
from totemd.client.protocol import inherited
from totemd.client.records import QuorumStatus
from totemd.client.sockets import this_process
from totemd.ids import NodeId
from totemd.ownership.rules import POLL_MAX_S, RETRY_S, OwnerRecord
from totemd.record import record

SILENCE_S: Final = 3.0
"""Seconds without a reply from the local daemon after which an election observer reports that there is no leader."""


@record
class Leader:
    """The leader of an election: the `value` that it passed to `campaign`, its node, and its fencing token."""

    value: str
    nodeid: NodeId
    token: int
    stale: str = ""
    """After `leader(stale=True)`, why this may be a former leader, such as "no_quorum"; empty if it is current."""


class Observer:
    """An async iterator that yields an election's leader whenever the leader changes.

    Changes are not queued: a slow reader gets only the latest leader.
    """

    def __init__(
        self, state: ElectionState, found: OwnerRecord | None, version: int, *, asks_store: bool = False
    ) -> None:
        self._state = state
        self._asks_store = asks_store
        self._process = this_process()
        self._latest = found, version
        self._quorate = False
        self._leader: Leader | None = None
        self._delivered: list[Leader | None] = []
        """The leader last returned to the application, as a one-item list. Empty until the first result is returned."""
        self._outdated, self._updated = anyio.Event(), anyio.Event()
        self._closed = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Leader | None:
        if self._process is not this_process():
            raise inherited()
        while True:
            await self._updated.wait()
            if self._closed:
                raise StopAsyncIteration
            self._updated = anyio.Event()
            if self._delivered != [self._leader]:
                self._delivered = [self._leader]
                return self._leader

    async def run(self) -> None:
        """Follow the election until cancelled, reconnecting as needed."""
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(Follower(self._state.files_socket, self._state.path, self._observe).run)
                while True:
                    with suppress(TotemdClientError):
                        await (self._follow_store() if self._asks_store else self._follow_daemon())
                    self._publish(None)
                    await anyio.sleep(RETRY_S)
        finally:
            self._closed = True
            self._updated.set()

    async def _follow_daemon(self) -> None:
        async with open_client(self._state.socket, name=CLIENT_NAME) as client, client.track() as tracker:
            tracker.listen(self._track)

            async def is_present(group: bytes) -> bool:
                return bool(await client._persist(requests.cpg_members(group))) and self._quorate

            await self._poll(is_present)

    async def _follow_store(self) -> None:
        async with files_async_at(self._state.files_socket, CLIENT_NAME) as store:
            await self._poll(lambda group: store.call(files.candidate_present(group)))

    async def _poll(self, is_present: Callable[[bytes], Awaitable[bool]]) -> None:
        while True:
            self._outdated = anyio.Event()
            self._publish(await self._connected_leader(is_present))
            with anyio.move_on_after(POLL_MAX_S):
                await self._outdated.wait()

    async def _connected_leader(self, is_present: Callable[[bytes], Awaitable[bool]]) -> Leader | None:
        found, version = self._latest
        group = self._state.prefix + (found.owner.instance.encode(errors="replace") if found else b"")
        with anyio.move_on_after(SILENCE_S):
            if await is_present(group) and found:
                return Leader(found.value, found.owner.nodeid, found.token or version)
        return None

    def _observe(self, found: Mapping[str, tuple[int, bytes]], read_at: float, now: float) -> None:
        self._latest = self._state.parse(found)
        self._outdated.set()

    def _track(self, event: object) -> None:
        if isinstance(event, QuorumStatus):
            self._quorate = event.quorate
            self._outdated.set()

    def _publish(self, leader: Leader | None) -> None:
        self._leader = leader
        self._updated.set()
