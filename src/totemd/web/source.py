"""The web UI's data source, which caches the daemon's replies so that all open pages share one query."""

import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Final

import trio

from totemd.admin.monitoring.state import store_socket
from totemd.admin.secrets import masked_event
from totemd.client import Client, open_client
from totemd.client.errors import ConnectionLost, TotemdClientError
from totemd.client.metrics import Metric
from totemd.client.protocol import socket_path
from totemd.client.records import DaemonRestarted, HistoryEvent, Node, Status
from totemd.diagnosis.finding import Finding
from totemd.diagnosis.health.measure import measure
from totemd.diagnosis.health.model import Measured, StoreStatus
from totemd.diagnosis.health.registry import Verdict, diagnose, evaluate, verdict
from totemd.diagnosis.store_startup import connection_fault
from totemd.elapsed import ClockSteps
from totemd.ha.core.model.public import public_definition
from totemd.ha.status import Overview, ServiceStatus
from totemd.record import record, replace
from totemd.web.charts import INTERVAL_S, Samples

EVENTS_MAX: Final = 1000
"""The number of recent cluster events that the web UI keeps. It equals the daemon's limit for one history query."""

CACHE_TTL_S: Final = 2.0
"""How long the web server caches the daemon's replies about status, nodes and metrics."""

REPLY_TIMEOUT_S: Final = 5.0
"""The timeout for one reply from the daemon."""

CHECK_TIMEOUT_S: Final = 3.0
"""The timeout in seconds for each query that collects data for the health checks."""

RECONNECT_S: Final = 2.0
"""The delay before reconnecting to the daemon."""


@record
class ClusterSnapshot:
    """A snapshot of the cluster for the web UI: the daemon's status, its nodes, the history and the diagnosis."""

    time: float
    """The wall-clock time of the snapshot."""
    status: Status
    nodes: tuple[Node, ...]
    events: tuple[HistoryEvent, ...]
    """The history events, oldest first."""
    found: tuple[Finding, ...]
    """The diagnosis that `totemctl why` would print: the current problems or, if there are none, the latest change."""
    verdict: Verdict = Verdict.UNKNOWN
    results: tuple[Finding, ...] = ()
    """The results of the health checks."""
    measured: Measured | None = None

    @property
    def store(self) -> StoreStatus | None:
        """The status of the shared files; None if the local totemd-files is not running or does not answer."""
        return None if self.measured is None else self.measured.store

    @property
    def services(self) -> Overview:
        """The state of the highly available services; empty if there are none, or if they could not be read."""
        found = None if self.measured is None else self.measured.services
        if found is None:
            return Overview((), False, (), {})
        # All sessions share this. The store withholds nothing from a web service that runs as its own user.
        return replace(found, services=tuple(map(_public, found.services)))


def _public(service: ServiceStatus) -> ServiceStatus:
    return replace(service, definition=service.definition and public_definition(service.definition))


class QueryCache[T]:
    """A cache that keeps the result or error of one query for a short time, so that concurrent callers share it."""

    def __init__(self, ask: Callable[[], Awaitable[T]], kept_s: float) -> None:
        self._ask = ask
        self._ttl_s = kept_s
        self._lock = trio.Lock()
        self._answers: list[T] = []
        """The cached result, as a list of at most one element."""
        self._failure: TotemdClientError | None = None
        self._expires_at = -inf

    async def get(self) -> T:
        """Return the cached query result, repeating the query first if the cache has expired.

        Raise TotemdClientError if the query failed.
        """
        async with self._lock:
            if trio.current_time() >= self._expires_at:
                self._failure = None
                try:
                    self._answers = [await self._ask()]
                except TotemdClientError as error:
                    self._failure = error
                self._expires_at = trio.current_time() + self._ttl_s
            if self._failure is not None:
                raise self._failure.with_traceback(None)
            return self._answers[0]

    async def expire(self) -> None:
        """Discard the cached result, also that of a query that is under way."""
        async with self._lock:
            self._expires_at = -inf


class Source:
    """The web server's source of cluster data: a connection to the daemon that reconnects automatically."""

    def __init__(self, socket: str | None) -> None:
        self.socket = socket
        self._client: Client | None = None
        self._problem = "the daemon has not been queried yet"
        self._events: dict[tuple[int, int], HistoryEvent] = {}
        self._snapshot = QueryCache(self._fetch_snapshot, CACHE_TTL_S)
        self._metrics = QueryCache(self._fetch_metrics, CACHE_TTL_S)
        self.last: ClusterSnapshot | None = None
        """The last snapshot of the cluster's state that was fetched successfully from the daemon."""
        self.link_matrix = QueryCache(lambda: self.ask(lambda client: client.link_matrix()), CACHE_TTL_S)
        self.samples = Samples()
        self._steps = ClockSteps()
        self._are_dates_stale = False
        """Whether the clock has stepped since the daemon dated the events."""
        self.starts: dict[int, HistoryEvent] = {}
        """The history event that records the latest start of each node's daemon, by node id."""

    async def run(self) -> None:
        """Keep a connection to the daemon open and collect its history events, until cancelled."""
        while True:
            try:
                async with (
                    open_client(self.socket, name="totemctl web") as client,
                    client.history_track() as subscription,
                ):
                    await self._load_events(client)
                    self._client = client
                    async for event in subscription:
                        if not isinstance(event, DaemonRestarted):
                            self._add_events([event])
            except TotemdClientError as error:
                self._problem = connection_fault(socket_path(self.socket), error)
            finally:
                self._client = None
            await trio.sleep(RECONNECT_S)

    async def collect_samples(self) -> None:
        """Record the measurements for the charts, until cancelled."""
        await trio.sleep(RECONNECT_S)
        while True:
            with suppress(TotemdClientError):
                status = await self.ask(lambda client: client.status())
                nodes = await self.ask(lambda client: client.nodes())
                stats = await self.ask(lambda client: client.stats())
                self.samples.add(time.monotonic(), status, nodes, stats.get("groups", {}).get("messages_delivered", 0))
            await trio.sleep(INTERVAL_S)

    async def _load_events(self, client: Client) -> None:
        self._add_events(await client.history(kinds="started", limit=EVENTS_MAX))
        self._events.clear()
        self._add_events(await client.history(limit=EVENTS_MAX))

    def _watch_clock(self) -> None:
        if self._steps.observe(time.time(), time.monotonic()):
            self._are_dates_stale = True

    def _add_events(self, events: Iterable[HistoryEvent]) -> None:
        self._watch_clock()
        for event in events:
            self._events[event.node, event.number] = masked_event(event)
            if event.kind == "started" and event.number >= self.starts.get(event.node, event).number:
                self.starts[event.node] = event
        if len(self._events) > 2 * EVENTS_MAX:
            self._events = {(event.node, event.number): event for event in self._latest()}

    def _latest(self) -> tuple[HistoryEvent, ...]:
        """Return the latest EVENTS_MAX events of the cluster's history, oldest first."""
        # Events can arrive out of order: a node that rejoins delivers those that it recorded while it was absent.
        return tuple(
            sorted(self._events.values(), key=lambda event: (event.time, event.node, event.number))[-EVENTS_MAX:]
        )

    async def seen(self) -> ClusterSnapshot:
        """Return a current snapshot of the cluster. Raise TotemdClientError if the daemon does not answer."""
        return await self._snapshot.get()

    async def expire_snapshot(self) -> None:
        """Make the next snapshot a new one."""
        await self._snapshot.expire()

    async def metrics(self) -> tuple[Metric, ...]:
        """Return the daemon's metrics. Raise TotemdClientError if it does not answer."""
        return await self._metrics.get()

    async def ask[T](self, question: Callable[[Client], Awaitable[T]]) -> T:
        """Run an uncached query against the daemon. Raise TotemdClientError on failure or timeout."""
        if self._client is None:
            raise ConnectionLost(self._problem)
        with trio.move_on_after(REPLY_TIMEOUT_S):
            return await question(self._client)
        raise ConnectionLost(f"the daemon has not answered within {REPLY_TIMEOUT_S:g} s")

    async def _fetch_snapshot(self) -> ClusterSnapshot:
        self._watch_clock()
        if self._are_dates_stale:
            stepped_s = self._steps.total_s
            await self.ask(self._load_events)
            self._are_dates_stale = self._steps.total_s != stepped_s
        now, status = time.time(), await self.ask(lambda client: client.status())
        nodes, events = await self.ask(lambda client: client.nodes()), self._latest()
        before = self.last.measured if self.last else None
        # An open page refreshes continuously, so it sends no test messages or writes.
        state = await trio.to_thread.run_sync(
            lambda: measure(
                status,
                nodes,
                events,
                daemon_socket=self.socket,
                store_socket=store_socket(self.socket),
                probe=False,
                routine=True,
                service_files=before.service_files if before else None,
                timeout_s=CHECK_TIMEOUT_S,
            ),
            abandon_on_cancel=True,
        )
        results = evaluate(state)
        found = diagnose(state, results)
        self.last = ClusterSnapshot(now, status, nodes, events, found, verdict(results), results, state)
        return self.last

    async def _fetch_metrics(self) -> tuple[Metric, ...]:
        return await self.ask(lambda client: client.metrics())
