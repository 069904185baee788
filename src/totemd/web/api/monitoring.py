"""API operations that report the state of the cluster: status, nodes, health, history and the support report."""

from collections import deque
from typing import Annotated, Final

import trio
from msgspec import Meta

from totemd.admin.monitoring import report
from totemd.admin.secrets import masked_event
from totemd.client.records import HistoryEvent, LinkMeasurement, Node, Status
from totemd.diagnosis.hindsight import revisions
from totemd.presentation.findings import Explanation, HealthReport, explanations, health_report
from totemd.presentation.report import about, pack, report_name
from totemd.record import record
from totemd.services.history.event import TIME_MAX
from totemd.web.api.derived import by_hand, perform
from totemd.web.api.operation import Call, Download, EventStream, NodeNumber, Operation
from totemd.web.charts import Sample
from totemd.web.incidents import Incident, group_by_incident
from totemd.web.source import EVENTS_MAX

_Time = Annotated[float, Meta(ge=0, le=TIME_MAX, description="Seconds since 1970.")]
_Position = Annotated[
    str, Meta(pattern=r"^h(,[0-9]{1,10}:[0-9]{1,20})*$", max_length=8000, description="The id of an event.")
]


@record
class Identity:
    """The response that tells an HTTP API caller the name and role of its API token."""

    name: str
    role: str


async def whoami(call: Call) -> Identity:
    """Get the name and role of the request's token."""
    return Identity(call.caller.name, call.caller.role)


async def get_status(call: Call) -> Status:
    """Get the membership and quorum as this node sees them."""
    return await (await call.daemon()).status()


async def list_nodes(call: Call) -> tuple[Node, ...]:
    """List all nodes, including those that are not in the ring."""
    return await (await call.daemon()).nodes()


async def get_health(call: Call) -> HealthReport:
    """Get the overall health and the result of each health check."""
    return health_report((await call.source.seen()).results)


async def get_diagnosis(call: Call) -> tuple[Explanation, ...]:
    """Get the causes of the current problems, as `totemctl why` reports them."""
    return explanations((await call.source.seen()).found)


async def list_links(call: Call) -> tuple[LinkMeasurement, ...]:
    """Get the round-trip time and packet loss between each pair of members."""
    return await call.source.link_matrix.get()


async def list_samples(call: Call) -> tuple[Sample, ...]:
    """Get the last hour of the measurements that the web UI charts, such as latency and packet loss."""
    return call.source.samples.latest()


async def list_events(
    call: Call,
    since: _Time = 0,
    until: _Time = TIME_MAX,
    node: NodeNumber = 0,
    kind: Annotated[str, Meta(pattern="^[a-z_]{1,40}$", description="A kind of event, such as token_write.")] = "",
    limit: Annotated[int, Meta(ge=1, le=EVENTS_MAX)] = 100,
) -> tuple[HistoryEvent, ...]:
    """List the latest matching events of the cluster's history, oldest first."""
    return tuple(map(masked_event, await (await call.daemon()).history(since, node or (), kind or (), limit, until)))


async def list_incidents(call: Call) -> tuple[Incident, ...]:
    """List the latest events grouped by incident, newest incident first."""
    seen = await call.source.seen()
    return group_by_incident(seen.events, seen.nodes, revisions(seen.status, seen.nodes, seen.events))


async def stream_events(call: Call, last_event_id: _Position = "") -> EventStream:
    """Follow the cluster's history.

    Each event's data is a HistoryEvent. A client that reconnects with the Last-Event-ID header first receives the
    events that it missed. Only the latest 1000 events can be replayed.
    """
    daemon = await call.daemon()
    live = await call.resources.enter_async_context(daemon.history_track())
    stored = sorted(await daemon.history(limit=EVENTS_MAX), key=lambda event: (event.node, event.number))
    # Each node numbers its own events, so a position has one number per node.
    sent = {event.node: event.number for event in stored}
    if last_event_id:
        sent = {int(node): int(number) for node, number in (pair.split(":") for pair in last_event_id.split(",")[1:])}
    missed = deque(event for event in stored if event.number > sent.get(event.node, -1))

    def position() -> str:
        return ",".join(["h", *(f"{node}:{number}" for node, number in sent.items())])

    async def next_event() -> tuple[str, object]:
        event: object = missed.popleft() if missed else None
        while not isinstance(event, HistoryEvent):
            arrived = await live.next_event()
            event = None if arrived in stored else arrived
        sent[event.node] = max(event.number, sent.get(event.node, 0))
        return position(), masked_event(event)

    return EventStream(position(), next_event)


async def download_report(call: Call) -> Download:
    """Download a support report (tar.gz) with this node's state, history and replicated configuration.

    It contains no keys. Unlike `totemctl report`, it omits the host's log, which the web service may not read.
    """
    seen = await call.source.seen()
    collected, _ = await perform(call, report.download_report)
    parts = {"why.json": explanations(seen.found), "health.json": health_report(seen.results), "about.txt": about()}
    name = report_name(collected.nodeid)
    call.set_filename(f"{name}.tar.gz")
    return Download(await trio.to_thread.run_sync(pack, name, collected.parts | parts))


OPERATIONS: Final = (
    Operation("GET", "/whoami", "status", whoami),
    Operation("GET", "/status", "status", get_status),
    Operation("GET", "/nodes", "status", list_nodes),
    Operation("GET", "/health", "status", get_health),
    Operation("GET", "/diagnosis", "status", get_diagnosis),
    Operation("GET", "/links", "status", list_links),
    Operation("GET", "/samples", "status", list_samples),
    Operation("GET", "/history", "status", list_events),
    Operation("GET", "/history/incidents", "status", list_incidents),
    Operation("GET", "/history/stream", "status", stream_events),
    by_hand(report.download_report, download_report),
)
