"""The async client for asyncio and trio.

    async with open_client() as client:
        print(await client.status())
        async with client.join(b"group") as group:
            await group.multicast(b"hello", safe=True)
            async for event in group:
                print(event)

Each subscription's queue is bounded (see totemd.client._connection).

With `reconnect=True`, the client retries a lost connection indefinitely. After reconnecting, it rejoins its groups and
renews its subscriptions. Every subscription receives a `DaemonRestarted` event. Requests that were in flight raise
ConnectionLost, because only the caller knows whether they are safe to retry.

The client uses anyio to support both event loops, so trio's rules apply: an `async with` block must be exited by the
task that entered it. Under asyncio, another task may exit the block once the first has finished, as in a fixture of
pytest-asyncio.
"""

import os
import threading
from collections import deque
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from typing import Any, Self

import anyio
from anyio.lowlevel import checkpoint

from totemd.client import api_tokens, requests
from totemd.client._address import address
from totemd.client._background import in_background
from totemd.client._connection import Backlog, Connection, open_connection
from totemd.client._methods import awaited
from totemd.client.errors import CannotConnect, ConnectionLost, ProtocolError, Refused, TotemdClientError
from totemd.client.protocol import EVENT_COST_BYTES, TOTEMD, ServerInfo, events_at_disconnect, inherited
from totemd.client.records import (
    CmapEvent,
    DaemonRestarted,
    GroupEvent,
    GroupMember,
    MembersChanged,
    TrackEvent,
    WatchEvent,
    Welcome,
)
from totemd.client.requests import Request
from totemd.client.sockets import this_process

RECONNECT_DELAY_MIN_S = 0.1
RECONNECT_DELAY_MAX_S = 5.0
"""The upper limit, in seconds, of the exponential backoff between attempts to reconnect to the daemon."""

UNSUBSCRIBE_TIMEOUT_S = 2.0
"""Timeout for leaving a group at the end of its `async with` block."""


class Subscription[E]:
    """An ordered stream of events. Iterate over it, or call `await next_event()`.

    Both raise an exception if the connection is lost. Iteration ends with the subscription's `async with` block.
    """

    def __init__(self, backlog: Backlog, begin: Request[Any], end: Request[None] | None = None) -> None:
        self._id = 0
        self._begin = begin
        self._ending = end
        self._backlog = backlog
        self._queue: deque[tuple[Any, int]] = deque()
        self._wakeup = anyio.Event()
        self._failure: TotemdClientError | None = None
        self._callback: Callable[[E], object] | None = None
        self._process = this_process()
        self._is_closed = False

    def _attach(self, client: BaseClient) -> None:
        """Move a subscription that has not begun to another client."""
        self._backlog = client._backlog

    def _check_own(self) -> None:
        if self._process is not this_process():
            raise inherited()

    @property
    def _end(self) -> Request[None]:
        """The request to send to the daemon in order to unsubscribe."""
        return self._ending or requests.untrack(self._id)

    def _begun(self, value: object) -> None:
        """Queue the subscription's initial events, such as the current membership.

        They are decoded from `value`, the daemon's reply to the subscribe request.
        """
        for event in self._begin.decode(value) or ():
            self._put(event, EVENT_COST_BYTES)

    def _put(self, event: Any, cost_bytes: int) -> None:
        """Queue a received event for the application, or pass the event to a callback set with `listen`.

        A queued event counts as `cost_bytes` towards the connection's memory limit.
        """
        if self._callback is not None:
            self._callback(event)
            return
        if isinstance(event, DaemonRestarted) and self._queue and isinstance(self._queue[-1][0], DaemonRestarted):
            # No event arrived between two connection losses, so report them as one.
            _, merged_bytes = self._queue.pop()
            self._backlog.remove(merged_bytes)
        self._queue.append((event, cost_bytes))
        self._backlog.add(cost_bytes)
        self._wakeup.set()

    def listen(self, hear: Callable[[E], object]) -> None:
        """Pass each event to the callback `hear` as it arrives, instead of queueing it.

        Events that are already queued are passed first. An exception from the callback terminates the client.
        """
        while self._queue:
            event, cost_bytes = self._queue.popleft()
            self._backlog.remove(cost_bytes)
            hear(event)
        self._callback = hear

    def _fail(self, failure: TotemdClientError) -> None:
        """End the subscription: its reader gets the events that are already queued, and then the exception
        `failure`.
        """
        self._failure = failure
        self._wakeup.set()

    def _drop(self) -> None:
        """Discard the unread events, so that they no longer count towards the connection's memory limit."""
        self._backlog.remove(sum(cost_bytes for _, cost_bytes in self._queue))
        self._queue.clear()

    async def next_event(self) -> E:
        """Wait for the next event and return it.

        If the connection has ended and the queue is empty, raise the exception that ended the connection.
        """
        self._check_own()
        await checkpoint()
        while not self._queue:
            if self._failure is not None:
                raise self._failure
            if self._wakeup.is_set():
                # Never replace an unset event: another task may be waiting on it.
                self._wakeup = anyio.Event()
            await self._wakeup.wait()
        event, cost_bytes = self._queue.popleft()
        self._backlog.remove(cost_bytes)
        self._on_event_taken(event)
        return event  # type: ignore[no-any-return]

    def _on_event_taken(self, event: object) -> None:
        """A hook that is called with each event as the application reads it from this subscription.

        It does nothing here. Subclasses override it to track state, such as a process group's current members.
        """

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> E:
        try:
            return await self.next_event()
        except ConnectionLost:
            if self._is_closed:
                raise StopAsyncIteration from None
            raise


class Group(Subscription[GroupEvent]):
    """A process group that this client has joined.

    `members` is the membership as of the last event taken from the queue.
    """

    def __init__(self, client: Client, name: bytes, backlog: Backlog) -> None:
        super().__init__(backlog, requests.cpg_join(name), requests.cpg_leave(name))
        self._client = client
        self.name = name
        self.members: tuple[GroupMember, ...] = ()

    def _attach(self, client: BaseClient) -> None:
        assert isinstance(client, Client)
        super()._attach(client)
        self._client = client

    async def multicast(self, data: bytes, *, safe: bool = False) -> None:
        """Send `data` to all group members in total order.

        With `safe`, a client gets the message only when the nodes of all members have received it. If a member's node
        is lost before it confirms that, a `MembersChanged` without that member comes first. Clients of libcpg or of a
        daemon with release 0.6.0 do not get that event, and corosync delivers the message without waiting.

        Returns when the daemon has queued the message. The call waits while the daemon's queue is full, so give it a
        deadline (asyncio.timeout, trio.fail_after). If the call is cancelled, the message may still be sent.
        """
        self._check_own()
        await self._client._persist(requests.cpg_multicast(self.name, data, safe=safe))

    async def post(self, data: bytes, *, safe: bool = False) -> None:
        """Send `data` to all group members in total order, without waiting for the daemon to confirm that it is queued.

        This gives much higher throughput than `multicast`. Messages are sent in order, ahead of any later request. The
        call waits only while the daemon cannot accept more data. For `safe`, see `multicast`.

        Raises Refused if the daemon rejected an earlier `post`. If the connection fails, unconfirmed messages may be
        lost. Call `Client.settle` to confirm that the daemon has accepted all messages.
        """
        self._check_own()
        await self._client._post(self, data, safe)

    def post_now(self, data: bytes, *, only: int | None = None) -> bool:
        """Multicast `data` to the group if that is possible without waiting. Return False if nothing was sent.

        Pass a node id as `only` to send to just the group members on that node. They receive the message promptly as a
        `Whispered` event, outside the total order, and delivery is not guaranteed. If that node runs corosync, the
        whole group receives an ordinary multicast instead.
        """
        self._check_own()
        return self._client._post_now(self, data, only)

    def track(self) -> AbstractAsyncContextManager[Subscription[TrackEvent]]:
        """Add ring membership and quorum events to this process group's event stream, in order with its messages.

        These are the events of `Client.track`. Use as `async with group.track()`.
        """
        return self._client._subscribed(MergedSubscription[TrackEvent](self._client._backlog, requests.track(), self))

    def _on_event_taken(self, event: object) -> None:
        if isinstance(event, MembersChanged):
            self.members = event.members


class MergedSubscription[E](Subscription[E]):
    """A subscription that shares another subscription's queue, so that their events form one ordered stream."""

    def __init__(self, backlog: Backlog, begin: Request[Any], other: Subscription[Any]) -> None:
        super().__init__(backlog, begin)
        self._other = other

    def _put(self, event: Any, cost_bytes: int) -> None:
        self._other._put(event, cost_bytes)


Tracker = Subscription[TrackEvent]
"""A subscription to ring membership and quorum changes.

It yields Membership, QuorumStatus, ExpectedVotes, Synchronized and, when reconnecting, DaemonRestarted.
"""


class BaseClient:
    """Connection handling shared by the async clients of totemd and totemd-files. Rejected requests raise Refused."""

    _server: ServerInfo = TOTEMD

    def __init__(self, path: str | os.PathLike[str], name: str, *, reconnect: bool) -> None:
        self._path = path
        self._name = name
        self._reconnect = reconnect
        self._process, self._thread = this_process(), threading.get_ident()
        self._backlog = Backlog()
        self._connection: Connection | None = None
        self._posted_on: Connection | None = None
        """The connection that carried the oldest multicast that the daemon has not confirmed; None if there is none.

        `post` multicasts without waiting for a reply. `settle` later checks this connection, because such messages may
        have been lost if it has failed.
        """
        self._connection_changed = anyio.Event()
        self._failure: TotemdClientError | None = None
        self._subscriptions: set[Subscription[Any]] = set()
        self.welcome: Welcome
        """The daemon's handshake reply: its version, node id, cluster name, and an id that changes at each restart."""

    async def call[T](self, request: Request[T]) -> T:
        """Internal: send a request and return its reply. While reconnecting, wait for the connection first."""
        if self._is_inherited():
            async with self._own() as own:
                return await own.call(request)
        return await (await self._connected()).call(request)

    async def _persist[T](self, request: Request[T]) -> T:
        """Send a request and return its reply, retrying for as long as the daemon is busy (error code try_again)."""
        if self._is_inherited():
            async with self._own() as own:
                return await own._persist(request)
        return await (await self._connected()).persist(request)

    def _is_inherited(self) -> bool:
        """Return whether this is a forked child. Raise RuntimeError in another thread of the process itself."""
        if self._process is not this_process():
            return True
        if self._thread != threading.get_ident():
            raise RuntimeError(
                "an async totemd client works only in the thread that opened it: open another client in this thread"
            )
        return False

    def _own(self) -> AbstractAsyncContextManager[Self]:
        """Open a client for one call or subscription of a forked child, which lacks this one's background task."""
        return connected(type(self)(self._path, self._name, reconnect=self._reconnect))

    async def _connected(self) -> Connection:
        while self._connection is None or self._connection.failure is not None:
            if self._failure is not None:
                raise self._failure
            await self._connection_changed.wait()
        return self._connection

    @asynccontextmanager
    async def _subscribed[S: Subscription[Any]](self, subscription: S) -> AsyncIterator[S]:
        if self._is_inherited():
            async with self._own() as own:
                subscription._attach(own)
                async with own._subscribed(subscription):
                    yield subscription
            return
        connection = await self._connected()
        # Register before the reply arrives, so that a reconnect right after it renews the subscription.
        self._subscriptions.add(subscription)
        try:
            try:
                await connection.persist(subscription._begin, subscription)
            except anyio.get_cancelled_exc_class():
                # The daemon may already have accepted the subscription.
                connection.sinks[subscription._id] = subscription
                raise
            yield subscription
        finally:
            self._subscriptions.discard(subscription)
            try:
                if self._connection is not None and self._process is this_process():
                    await self._unsubscribe(self._connection, subscription)
            finally:
                subscription._drop()
                subscription._is_closed = True
                subscription._fail(ConnectionLost("this subscription was closed"))

    async def _unsubscribe(self, connection: Connection, subscription: Subscription[Any]) -> None:
        if connection.sinks.get(subscription._id) is not subscription:
            return
        try:
            with anyio.move_on_after(UNSUBSCRIBE_TIMEOUT_S, shield=True), suppress(TotemdClientError):
                await connection.call(subscription._end, at_once=True)
        finally:
            connection.sinks.pop(subscription._id, None)

    async def _run(self, connection: Connection) -> None:
        """Run the connection's IO, reconnecting if that is enabled, until the client is closed or fails permanently."""
        failure: TotemdClientError = ConnectionLost("this client was closed")
        try:
            while True:
                failure = await self._serve(connection)
                if not self._reconnect or isinstance(failure, ProtocolError) or self._process is not this_process():
                    break
                self._report_disconnect(connection)
                connection = await self._reopen(connection.welcome, failure)
        except TotemdClientError as error:
            failure = error
        finally:
            self._failure = failure
            self._set_connection(None)
            for subscription in self._subscriptions:
                subscription._fail(failure)

    def _report_disconnect(self, connection: Connection) -> None:
        """Queue a "quorum lost" event in each quorum subscription (`track`) active on the lost `connection`."""
        for subscription in self._subscriptions:
            if connection.sinks.get(subscription._id) is subscription:
                for event in events_at_disconnect(subscription._begin):
                    subscription._put(event, EVENT_COST_BYTES)

    async def _serve(self, connection: Connection) -> TotemdClientError:
        try:
            async with anyio.create_task_group() as tasks:
                # The first connection is already in use and started without subscriptions.
                if connection is not self._connection:
                    tasks.start_soon(self._resubscribe, connection)
                failure = await connection.run()
                self._set_connection(None)
                tasks.cancel_scope.cancel()
            return failure
        finally:
            connection.close()

    async def _resubscribe(self, connection: Connection) -> None:
        """Renew all subscriptions after a reconnect, then make the new connection available to waiting requests."""
        for subscription in tuple(self._subscriptions):
            try:
                await connection.persist(subscription._begin, subscription)
            except Refused as refusal:
                subscription._fail(refusal)
            except TotemdClientError:
                return
        while ended := [each for each in connection.sinks.values() if each not in self._subscriptions]:
            # These subscriptions were closed while the others were being renewed.
            for sink in ended:
                assert isinstance(sink, Subscription)
                await self._unsubscribe(connection, sink)
                sink._drop()
        self._set_connection(connection)

    async def _reopen(self, previous: Welcome, failure: TotemdClientError) -> Connection:
        """Reconnect, retrying indefinitely, and send DaemonRestarted to all subscriptions."""
        delay_s = RECONNECT_DELAY_MIN_S
        while True:
            await anyio.sleep(delay_s)
            if self._process is not this_process():
                raise inherited()
            delay_s = min(2 * delay_s, RECONNECT_DELAY_MAX_S)
            try:
                connection = await open_connection(os.fspath(self._path), self._name, self._backlog, self._server)
                break
            except CannotConnect:
                pass
            except Refused as refusal:
                if refusal.code != "no_resources":
                    raise
        self.welcome = connection.welcome
        restarted = DaemonRestarted(connection.welcome.incarnation, previous.incarnation, str(failure))
        for subscription in self._subscriptions:
            subscription._put(restarted, EVENT_COST_BYTES)
        return connection

    def _set_connection(self, connection: Connection | None) -> None:
        self._connection = connection
        self._connection_changed.set()
        self._connection_changed = anyio.Event()


class Client(BaseClient):
    """A connection to the local daemon, created by `open_client`. Rejected requests raise Refused."""

    async def _post(self, group: Group, data: bytes, safe: bool) -> None:
        """Multicast `data` to `group` without waiting for the daemon to confirm that it is queued.

        This method implements `Group.post`.
        """
        if self._is_inherited():
            raise inherited()
        connection = await self._connected()
        self._posted_on = self._posted_on or connection
        await connection.post(requests.cpg_post(group.name, data, safe=safe))

    def _post_now(self, group: Group, data: bytes, only: int | None) -> bool:
        """Send `data` to `group` without waiting. Return False if nothing could be sent.

        If `only` is a node id, the message goes only to the group members on that node.
        """
        connection = self._connection
        if self._is_inherited() or connection is None:
            return False
        self._posted_on = self._posted_on or connection
        if only is not None:
            return connection.post_now(requests.cpg_whisper(group.name, data, only))
        return connection.post_now(requests.cpg_post(group.name, data, safe=False))

    async def settle(self) -> None:
        """Wait until the daemon has queued all messages that were sent with `Group.post`.

        Raises Refused if the daemon rejected any of them. Raises ConnectionLost if the connection failed before all of
        them were confirmed.
        """
        if self._is_inherited():
            return
        connection, self._posted_on = self._posted_on, None
        if connection is None:
            return
        try:
            await connection.call(requests.ping())
        except anyio.get_cancelled_exc_class():
            self._posted_on = connection
            raise
        connection.raise_rejected_post()

    async def ping(self) -> float:
        """Ping the daemon and return the time on its internal clock, in seconds."""
        return float((await self.call(requests.ping())).get("time", 0.0))

    # These methods take their signatures and docstrings from `requests`.
    status = awaited(requests.status)
    nodes = awaited(requests.nodes)
    stats = awaited(requests.stats)
    metrics = awaited(requests.metrics)
    link_matrix = awaited(requests.link_matrix)
    member_records = awaited(requests.member_records)
    member_entry_set = awaited(requests.member_entry_set)
    hosts = awaited(requests.hosts)
    flight_record = awaited(requests.flight_record)
    renew_session = awaited(requests.renew_session)
    expected = awaited(requests.expected)
    force_expected = awaited(requests.force_expected)
    set_votes = awaited(requests.set_votes)
    cancel_wait_for_all = awaited(requests.cancel_wait_for_all)
    cpg_members = awaited(requests.cpg_members)
    cpg_groups = awaited(requests.cpg_groups)
    cmap_get = awaited(requests.cmap_get)
    cmap_set = awaited(requests.cmap_set)
    cmap_delete = awaited(requests.cmap_delete)
    cmap_adjust = awaited(requests.cmap_adjust)
    cmap_list = awaited(requests.cmap_list)
    kill = awaited(requests.kill)
    shutdown = awaited(requests.shutdown)
    pause = awaited(requests.pause)
    readmit = awaited(requests.readmit)
    reload = awaited(requests.reload)
    cluster_invite = awaited(requests.cluster_invite)
    cluster_invite_replacement = awaited(requests.cluster_invite_replacement)
    cluster_invite_witness = awaited(requests.cluster_invite_witness)
    cluster_remove_witness = awaited(requests.cluster_remove_witness)
    cluster_witness_takeover = awaited(requests.cluster_witness_takeover)
    cluster_tickets = awaited(requests.cluster_tickets)
    cluster_revoke = awaited(requests.cluster_revoke)
    cluster_remove = awaited(requests.cluster_remove)
    cluster_leave = awaited(requests.cluster_leave)
    cluster_set_node = awaited(requests.cluster_set_node)
    cluster_add_link = awaited(requests.cluster_add_link)
    cluster_remove_link = awaited(requests.cluster_remove_link)
    config_show = awaited(requests.config_show)
    config_history = awaited(requests.config_history)
    config_validate = awaited(requests.config_validate)
    config_propose = awaited(requests.config_propose)
    config_rollback = awaited(requests.config_rollback)
    config_rotate_key = awaited(requests.config_rotate_key)
    history = awaited(requests.history)
    token_create = awaited(api_tokens.token_create)
    token_list = awaited(api_tokens.token_list)
    token_revoke = awaited(api_tokens.token_revoke)

    def track(self) -> AbstractAsyncContextManager[Tracker]:
        """Subscribe to membership and quorum changes. The current state is delivered first.

        Use as `async with client.track() as tracker`.
        """
        return self._subscribed(Subscription[TrackEvent](self._backlog, requests.track()))

    def join(self, group: str | bytes) -> AbstractAsyncContextManager[Group]:
        """Join a process group for the duration of the block: `async with client.join(b"name") as group`."""
        name = group.encode() if isinstance(group, str) else group
        return self._subscribed(Group(self, name, self._backlog))

    def cmap_track(
        self, prefix: str, *, exact: bool = False, map_name: str = "icmap"
    ) -> AbstractAsyncContextManager[Subscription[CmapEvent]]:
        """Subscribe to changes of the cmap keys that start with `prefix`, or of that one key if `exact` is set.

        Use as `async with client.cmap_track("nodelist.") as changes`.
        """
        begin = requests.cmap_track(prefix, exact=exact, map_name=map_name)
        return self._subscribed(Subscription[CmapEvent](self._backlog, begin))

    def history_track(self) -> AbstractAsyncContextManager[Subscription[WatchEvent]]:
        """Subscribe to new events in the cluster history: `async with client.history_track() as events`.

        A node that rejoins contributes the events it recorded while it was away, so timestamps do not always increase.
        """
        return self._subscribed(Subscription[WatchEvent](self._backlog, requests.history_track()))


@asynccontextmanager
async def open_client(
    path: str | os.PathLike[str] | None = None, *, name: str = "python", reconnect: bool = False
) -> AsyncIterator[Client]:
    """Connect to the local daemon: `async with open_client() as client`.

    `path` defaults to TOTEMD_SOCKET or /run/totemd/totemd.sock. `name` identifies this client in the daemon's
    statistics.

    The first connection is attempted once and may raise CannotConnect, ProtocolError or Refused ("access"). With
    `reconnect`, a connection lost later is re-established and reported as a DaemonRestarted event. Without it, every
    call after the loss raises ConnectionLost.

    A reconnecting client reports the loss of its connection at once to each `track` subscription, as an inquorate
    QuorumStatus without nodes. Every client reports a frozen daemon in that way after a timeout, and delivers the real
    state when the daemon resumes.
    """
    async with connected(Client(address(path), name, reconnect=reconnect)) as client:
        yield client


@asynccontextmanager
async def connected[C: BaseClient](client: C) -> AsyncIterator[C]:
    """Connect the client, and run its socket IO in a background task until the `async with` block ends."""
    connection = await open_connection(os.fspath(client._path), client._name, client._backlog, client._server)
    client.welcome = connection.welcome
    client._set_connection(connection)
    async with in_background(lambda: client._run(connection)):
        yield client
