"""The client API for leader elections: `Election` for blocking code, `AsyncElection` for asyncio and trio."""

import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager, nullcontext
from functools import partial
from typing import Final, Self

import anyio
from anyio.abc import TaskStatus
from anyio.from_thread import BlockingPortal

from totemd.client._address import Arrival
from totemd.client._background import in_background
from totemd.client._contending import Socket
from totemd.client._election.candidate import Candidate, Leadership
from totemd.client._election.observer import Leader, Observer
from totemd.client._election.state import ElectionState
from totemd.client.errors import CannotConnect, ConnectionLost, NotCurrent, Refused
from totemd.client.protocol import inherited
from totemd.client.sockets import this_process
from totemd.documents import InvalidDocument
from totemd.ids import NodeId
from totemd.limits import ELECTION_VALUE_MAX
from totemd.ownership.rules import Terms

GRACE_S: Final = Terms().grace_s
STOP_S: Final = Terms().stop_s


class _BaseElection:
    """The base class of `AsyncElection` and `Election`, with their shared leader election settings and logic."""

    def __init__(
        self,
        path: str,
        *,
        grace_s: float = GRACE_S,
        stop_s: float = STOP_S,
        socket: Socket = None,
        files_socket: Socket = None,
        wait_s: float | None = 0.0,
    ) -> None:
        self._terms = Terms(float(grace_s), float(stop_s))
        try:
            self._terms.validate()
        except InvalidDocument as error:
            raise ValueError(str(error)) from None
        self._state = ElectionState(path, socket, files_socket)
        self._nodeid: NodeId | None = None
        self._wait_s = wait_s

    async def _once_started[T](self, attempt: Callable[[], Awaitable[T]]) -> T:
        """Repeat `attempt` for `wait_s`, while totemd or totemd-files is not running."""
        arrival = Arrival(self._wait_s)
        while True:
            try:
                return await attempt()
            except (CannotConnect, ConnectionLost) as error:
                await anyio.sleep(arrival.pause_s(error))

    @asynccontextmanager
    async def _campaign(self, value: str, timeout_s: float | None, *, cancels: bool) -> AsyncIterator[Leadership]:
        if not isinstance(value, str):
            raise TypeError(f"a leader's value must be a str, not {type(value).__name__}")
        if len(value) > ELECTION_VALUE_MAX:
            raise ValueError(f"a leader's value may have at most {ELECTION_VALUE_MAX} characters, not {len(value)}")
        if self._nodeid is None:
            self._nodeid, timeout_s = await self._first_contact(timeout_s)
        candidate = Candidate(self._state, self._nodeid, self._terms, value)
        async with candidate.campaign(timeout_s, cancels=cancels) as leadership:
            yield leadership

    async def _first_contact(self, timeout_s: float | None) -> tuple[NodeId, float | None]:
        """Return this node's id, and what a wait for the node has left of a campaign's `timeout_s`."""
        if self._wait_s == 0:
            return (await self._state.probe())[0], timeout_s
        began = anyio.current_time()
        with anyio.move_on_after(timeout_s):
            nodeid, _, _ = await self._once_started(self._state.probe)
            spent_s = anyio.current_time() - began
            return nodeid, None if timeout_s is None else max(0.0, round(timeout_s - spent_s, 1))
        raise TimeoutError(
            f"not elected leader of {self._state.path} within {timeout_s:g} s: totemd or totemd-files is not running"
        )

    @asynccontextmanager
    async def _watch(self) -> AsyncIterator[AsyncIterator[Leader | None]]:
        observer = await self._once_started(self._observer)
        async with in_background(observer.run):
            yield observer

    async def _leader(self, *, stale: bool) -> Leader | None:
        if not (reason := await self._why_stale_once_started(stale=stale)):
            async with self._watch() as leaders:
                leader = await anext(leaders)
            # The watch also reports None if quorum has been lost meanwhile.
            if leader is not None or not (reason := await self._state.why_stale(stale=stale)):
                return leader
        found, version = await self._state.probe_store()
        if found is None or not found.owner.instance:
            return None
        return Leader(found.value, found.owner.nodeid, found.token or version, reason)

    async def _why_stale_once_started(self, *, stale: bool) -> str:
        """Like `ElectionState.why_stale`. If the node is only starting, `wait_s` also covers its way to quorum."""
        arrival = Arrival(self._wait_s)
        is_starting = False
        while True:
            try:
                await self._observer()
                return await self._state.why_stale(stale=stale)
            except (CannotConnect, ConnectionLost, NotCurrent) as error:
                if isinstance(error, NotCurrent) and not is_starting:
                    raise
                is_starting = True
                await anyio.sleep(arrival.pause_s(error))

    async def _observer(self) -> Observer:
        try:
            _, found, version = await self._state.probe()
            return Observer(self._state, found, version)
        except (Refused, CannotConnect) as error:
            # The daemon admits only some users, whereas totemd-files serves everyone who may read the election's file.
            if not self._state.is_denied(error):
                raise
            found, version = await self._state.probe_store()
            return Observer(self._state, found, version, asks_store=True)


class AsyncElection(_BaseElection):
    """A leader election for asyncio and trio. At most one process in the cluster is the leader at any time.

    Create it as `AsyncElection(path, grace_s=3, stop_s=2, socket=None, files_socket=None, wait_s=0)`. `path` names a
    shared file, which the first leader creates. The sockets default to those of `open_client` and `open_files`.
    `wait_s` is how long to wait for a totemd or totemd-files that has not started yet (None: without limit).

    If the daemon stops confirming quorum, the leader keeps its role for `grace_s` seconds, and must then stop within
    `stop_s` seconds. Each timeout may be from 0.5 to 3600.
    """

    def campaign(self, value: str = "", *, timeout_s: float | None = None) -> AbstractAsyncContextManager[Leadership]:
        """Wait to become the leader, and resign when the block ends: `async with election.campaign() as leadership`.

        While this process leads, other clients can read `value`, which could be its address, for example. If leadership
        is lost, the block is cancelled and LeadershipLost is raised. The block's cleanup must finish within the
        election's `stop_s` timeout.

        Raises TimeoutError if not elected within `timeout_s`, and Refused without the necessary permissions. If totemd
        or totemd-files is not running, the first campaign raises CannotConnect after `wait_s`. Later ones wait.
        """
        return self._campaign(value, timeout_s, cancels=True)

    async def leader(self, *, stale: bool = False) -> Leader | None:
        """Return the current leader, or None if no leader is connected.

        Raises NotCurrent if this node has no quorum. With `stale`, it then returns the last leader that the node knows.
        Raises CannotConnect if totemd or totemd-files cannot be reached within `wait_s`.
        """
        return await self._leader(stale=stale)

    def watch(self) -> AbstractAsyncContextManager[AsyncIterator[Leader | None]]:
        """Watch the election: yield the current leader (or None), and then the new value after each change.

        Use as `async with election.watch() as leaders`, then `async for leader in leaders`. The watch survives restarts
        of the node.
        """
        return self._watch()


class LeaderWatch:
    """An endless iterator over the leaders of an election, created by `Election.watch`."""

    def __init__(self, portal: BlockingPortal, leaders: AsyncIterator[Leader | None]) -> None:
        self._portal = portal
        self._leaders = leaders
        self._process = this_process()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Leader | None:
        return self.next_leader()

    def next_leader(self, timeout_s: float | None = None) -> Leader | None:
        """Wait until the leader changes, and return the new leader.

        Returns None if no leader is connected now, or if this node has no quorum. Raises TimeoutError after
        `timeout_s`.
        """
        if self._process is not this_process():
            raise inherited()
        return self._portal.call(self._next, timeout_s)

    async def _next(self, timeout_s: float | None) -> Leader | None:
        with anyio.move_on_after(timeout_s):
            return await anext(self._leaders)
        raise TimeoutError(f"the leader did not change within {timeout_s:g} s")


class Election(_BaseElection):
    """A leader election for blocking code. At most one process in the cluster is the leader at any time.

    Create it as `Election(path, grace_s=3, stop_s=2, socket=None, files_socket=None, wait_s=0)`. `path` names the
    shared file that records who the leader is; the first leader creates the file. `wait_s` is how long to wait for a
    totemd or totemd-files that has not started yet (None: without limit). The IO runs in a background thread.

    If the leader's node loses quorum or its daemon stops answering, the leader keeps its role for `grace_s` seconds. It
    must then stop within `stop_s` seconds.

    With asyncio or trio, use `AsyncElection`, which takes the same arguments.
    """

    @contextmanager
    def campaign(self, value: str = "", *, timeout_s: float | None = None) -> Iterator[Leadership]:
        """Wait to become the leader, and resign when the block ends: `with election.campaign() as leadership`.

        While this process leads, other clients can read `value`, which could be its address, for example.

        The block is not interrupted if leadership is lost. Call `leadership.check()` before each action; it raises
        LeadershipLost after a loss. Keep each action shorter than the election's `stop_s` timeout.

        Raises TimeoutError if not elected within `timeout_s`, and Refused without the necessary permissions. If totemd
        or totemd-files is not running, the first campaign raises CannotConnect after `wait_s`. Later ones wait.
        """
        with _in_thread(self._campaign(value, timeout_s, cancels=False)) as (_, leadership):
            yield leadership
            leadership.check()

    def leader(self, *, stale: bool = False) -> Leader | None:
        """Return the current leader, or None if no leader is connected.

        Raises NotCurrent if this node has no quorum. With `stale`, it then returns the last leader that the node knows.
        Raises CannotConnect if totemd or totemd-files cannot be reached within `wait_s`.
        """
        with _in_thread(nullcontext()) as (portal, _):
            return portal.call(partial(self._leader, stale=stale))

    @contextmanager
    def watch(self) -> Iterator[LeaderWatch]:
        """Watch the election: yield the current leader (or None), and then the new value after each change.

        Use as `with election.watch() as leaders`, then `for leader in leaders`. The watch survives restarts of the
        node.
        """
        with _in_thread(self._watch()) as (portal, leaders):
            yield LeaderWatch(portal, leaders)


@contextmanager
def _in_thread[T](manager: AbstractAsyncContextManager[T]) -> Iterator[tuple[BlockingPortal, T]]:
    """Let blocking code use the async context manager `manager`, by running an event loop in a new thread.

    Yield (an anyio portal to that loop, the manager's value). The manager is cancelled when the `with` block ends.
    """

    # The caller's exceptions stay in its own thread: KeyboardInterrupt or SystemExit would abort the event loop.
    async def hold(task_status: TaskStatus[T]) -> None:
        async with manager as entered:
            task_status.started(entered)
            await anyio.sleep_forever()

    async def serve() -> None:
        async with BlockingPortal() as portal:
            opened.set_result(portal)
            await portal.sleep_until_stopped()

    def run() -> None:
        try:
            anyio.run(serve)
        except Exception as error:
            if opened.done():
                raise
            opened.set_exception(error)

    # anyio's `start_blocking_portal` would hang in a forked child, waiting for a thread that does not exist there.
    opened: Future[BlockingPortal] = Future()
    process, thread = this_process(), threading.Thread(target=run, name="totemd election", daemon=True)
    thread.start()
    portal = opened.result()
    try:
        task, entered = portal.start_task(hold)
        yield portal, entered
        if process is this_process() and task.done():
            task.result()
    finally:
        if process is this_process():
            portal.call(portal.stop, True)
            thread.join()
