"""The pages of the web UI. Each view function returns a template name and the template's context.

All information on these pages is also available from `totemctl`.
"""

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from totemd.admin.monitoring.doctor import examine, known_names
from totemd.admin.session import Session
from totemd.client import Client
from totemd.client.api_tokens import token_list
from totemd.client.errors import TotemdClientError
from totemd.client.records import HistoryEvent, Node, as_map
from totemd.client.requests import Request
from totemd.diagnosis.changes import is_about_services
from totemd.diagnosis.doctor.report import PROBLEM, ReportLine, line_of, summary
from totemd.diagnosis.explanation import grouped
from totemd.diagnosis.health.registry import FAILOVER, SERVICES
from totemd.diagnosis.hindsight import revisions
from totemd.diagnosis.names import names_of
from totemd.ha.forecast.results import Forecast, QuorumForecast
from totemd.host.configuration import DEFAULT_FILE
from totemd.presentation.findings import check_reports
from totemd.presentation.forecast import service_lines
from totemd.presentation.status import LOSS_PERCENT, change_lines, cluster_lines, detector_lines, quorum_lines
from totemd.web.callers import ANONYMOUS, Caller, daemon_as
from totemd.web.charts import draw_charts
from totemd.web.configuration_view import configuration
from totemd.web.dashboard import by_urgency, node_row, problem_cards, quorum_margin
from totemd.web.files_view import files, locks
from totemd.web.gauges import Gauge, gauges
from totemd.web.incidents import colour as colour
from totemd.web.incidents import group_by_incident
from totemd.web.manual import manual
from totemd.web.picture import draw
from totemd.web.service_table import service_table
from totemd.web.source import REPLY_TIMEOUT_S, ClusterSnapshot, QueryCache, Source
from totemd.web.view import Query, ViewResult, message_page, number

EVENTS_SHOWN: Final = 100
"""The number of incidents on one page of the history, and of events on a service's page."""

OF_NODE_SHOWN: Final = 20

DIAGNOSIS_KEPT_S: Final = 30.0

SLOW_MS: Final = 10
"""The round-trip time from which the network page highlights a link."""


class Views:
    """The pages of the web UI. `by_path` maps each URL path to the function that returns its template and context."""

    def __init__(self, source: Source, daemon_socket: str | None) -> None:
        self._source = source
        self._diagnosis = QueryCache(self._examine, DIAGNOSIS_KEPT_S)
        self.by_path: Final[Mapping[str, Callable[[Query, Caller], Awaitable[ViewResult]]]] = {
            "/": self.cluster,
            "/nodes": self.nodes,
            "/node": self.node,
            "/services": self.services,
            "/history": self.history,
            "/configuration": partial(configuration, source, DEFAULT_FILE),
            "/files": files,
            "/locks": locks,
            "/network": self.network,
            "/doctor": self.doctor,
            "/commands": self.commands,
            "/manual": manual,
        }

    async def cluster(self, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
        """Build the cluster overview."""
        seen, problem = await self._latest_snapshot()
        if seen is None:
            return "away.html", {"problem": problem}
        status, names = seen.status, names_of(seen.nodes)
        rows = [node_row(node, seen, self._source.starts) for node in seen.nodes]
        usage = _gauges(seen)
        return "cluster.html", {
            "seen": seen,
            "problem": problem,
            "verdict": "unknown" if problem else seen.verdict.name.lower(),
            "cards": problem_cards(seen),
            "checks": check_reports(grouped(seen.results)),
            "gauges": usage,
            "margin": quorum_margin(status, seen.measured.voters if seen.measured else None),
            "charts": draw_charts(self._source.samples.latest(), time.monotonic()),
            "names": names,
            "picture": draw(seen.nodes, names),
            "facts": [
                *_grouped(quorum_lines(status)),
                *_grouped(cluster_lines(status, change_lines(None, quorate=status.quorate))),
                *_grouped(detector_lines(status)),
            ],
            "nodes": rows,
            "urgent_nodes": by_urgency(rows, seen.services.drained, usage),
            "states": Counter(service.state for service in seen.services.services),
            "unavailable": _why_no_services(seen),
        }

    async def _latest_snapshot(self) -> tuple[ClusterSnapshot | None, str]:
        """Return a snapshot of the cluster and an error message, which is empty if the daemon answered.

        If the daemon is unreachable, the snapshot is the last one that was fetched, or None.
        """
        try:
            return await self._source.seen(), ""
        except TotemdClientError as error:
            return self._source.last, str(error)

    async def nodes(self, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
        """Build the list of nodes and the witness. Admins also see the members' join tickets."""
        seen, problem = await self._latest_snapshot()
        if seen is None:
            return "away.html", {"problem": problem}
        issued = await self._ask_as_admin(caller, partial(_tickets, seen))
        return "nodes.html", {
            "seen": seen,
            "problem": problem,
            "names": names_of(seen.nodes),
            "nodes": [node_row(node, seen, self._source.starts) for node in seen.nodes],
            "gauges": _gauges(seen),
            "tickets": issued or (),
        }

    async def _ask_as_admin[T](self, caller: Caller, question: Callable[[Client], Awaitable[T]]) -> T | None:
        """Query the daemon with the caller's token. Return None for other roles, or if there is no answer."""
        if caller.has_role("admin"):
            with suppress(TotemdClientError), trio.move_on_after(REPLY_TIMEOUT_S):
                async with daemon_as(caller, self._source.socket) as client:
                    return await question(client)
        return None

    async def node(self, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
        """Build the view of one node, with its host figures, services, links and actions."""
        seen, problem = await self._latest_snapshot()
        if seen is None:
            return "away.html", {"problem": problem}
        node = next((node for node in seen.nodes if str(node.nodeid) == query.get("id")), None)
        if node is None:
            return message_page("There is no such node.")
        about = [event for event in reversed(seen.events) if node.nodeid in (event.node, *event.nodes)]
        quorum, forecast = (None, None) if problem else _after_failure(seen, node)
        return "node.html", {
            "quorum": quorum,
            "forecast": forecast,
            "fates": service_lines(forecast) if forecast else (),
            "problem": problem,
            "names": names_of(seen.nodes),
            "row": node_row(node, seen, self._source.starts),
            "cards": [card for card in problem_cards(seen) if node.nodeid in card.problem.nodes],
            "events": about[:OF_NODE_SHOWN],
            "seen": seen,
            "gauges": _gauges(seen).get(node.nodeid, ()),
        }

    async def services(self, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
        """Build the page of the service `name`, or else the list of services, maintenance mode and the drained nodes.

        A list with a single match also shows that service.
        """
        seen, problem = await self._latest_snapshot()
        if seen is None or seen.measured is None:
            return "away.html", {"problem": problem}
        services = seen.services.services
        table = service_table(services, query.get("q", ""), number(query.get("from")))
        named = next((service for service in services if service.name == query.get("name")), None)
        service = named or (table.rows[0] if table.matches == 1 else None)
        cards = problem_cards(seen, service.name if service else "")
        events = [event for event in reversed(seen.events) if service and is_about_services(event, service.name)]
        return "services.html", {
            "table": table,
            "service": service,
            "is_alone": named is not None,
            "events": events[:EVENTS_SHOWN],
            "states": Counter(service.state for service in services),
            "seen": seen,
            "problem": problem,
            "names": names_of(seen.nodes),
            "overview": seen.services,
            "unavailable": _why_no_services(seen),
            "cards": [card for card in cards if card.check in (SERVICES.id, FAILOVER.id)],
        }

    async def history(self, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
        """Build the history view, newest incident first."""
        seen, problem = await self._latest_snapshot()
        if seen is None:
            return "away.html", {"problem": problem}
        kind, nodeid, first = query.get("kind", ""), query.get("node", ""), number(query.get("from"))
        removed = seen.status.configuration.removed if seen.status.configuration else ()
        incidents = group_by_incident(seen.events, seen.nodes, revisions(seen.status, seen.nodes, seen.events))
        wanted = [each for each in incidents if any(_is_wanted(event, kind, nodeid) for event in each.events)]
        return "history.html", {
            "problem": problem,
            "names": {node.nodeid: node.name for node in removed} | names_of(seen.nodes),
            "nodes": seen.nodes,
            "kinds": sorted({event.kind for event in seen.events}),
            "kind": kind,
            "nodeid": nodeid,
            "incidents": wanted[first : first + EVENTS_SHOWN],
            "older": first + EVENTS_SHOWN if len(wanted) > first + EVENTS_SHOWN else None,
            "newer": max(0, first - EVENTS_SHOWN) if first else None,
        }

    async def doctor(self, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
        """Build the view of `totemctl doctor`, without the checks that send packets to other nodes."""
        when, findings = await self._diagnosis.get()
        return "doctor.html", {
            "when": when,
            "findings": sorted(findings, key=lambda one: one.verdict != PROBLEM),
            "summary": summary(findings),
        }

    async def _examine(self) -> tuple[float, list[ReportLine]]:
        return time.time(), await trio.to_thread.run_sync(_diagnose, self._source.socket)

    async def commands(self, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
        """Build the page with the cluster-wide actions. Admins also see the API tokens."""
        return "commands.html", {"tokens": await self._ask_as_admin(caller, lambda client: client.call(token_list()))}

    async def network(self, query: Query, caller: Caller = ANONYMOUS) -> ViewResult:
        """Build the matrix of latency and packet loss between all nodes."""
        seen = await self._source.seen()
        measured = await self._source.link_matrix.get()
        return "network.html", {
            "nodes": seen.nodes,
            "names": names_of(seen.nodes),
            "links": {(link.sender, link.receiver): link for link in measured},
            "lossy_percent": LOSS_PERCENT,
            "slow_ms": SLOW_MS,
        }


def _after_failure(seen: ClusterSnapshot, node: Node) -> tuple[QuorumForecast | None, Forecast | None]:
    """Return what follows from a member's failure. A cluster without services has only the part about quorum."""
    measured = seen.measured
    if measured is None or seen.status.provider is None or not seen.status.quorate or node.state != "member":
        return None, None
    if measured.view is None:
        return measured.voters.quorum_without([node.nodeid]), None
    forecast = measured.view.forecast(node.nodeid)
    return forecast.quorum, forecast


def _why_no_services(seen: ClusterSnapshot) -> str:
    """Return why the services could not be read, or ""."""
    measured = seen.measured
    if measured is None:
        return "they have not been read yet"
    return measured.services_error if measured.store else measured.store_reply.sentence


def _gauges(seen: ClusterSnapshot) -> dict[int, list[Gauge]]:
    reports = (seen.measured and seen.measured.hosts) or ()
    return {report.nodeid: list(gauges(report.host)) for report in reports if report.silent_s is None}


def _grouped(lines: Iterable[tuple[str, str]]) -> Iterable[tuple[str, str]]:
    """Merge (label, text) status lines for display: a line without a label is appended to the line before it."""
    found: list[tuple[str, str]] = []
    for name, text in lines:
        if name or not found:
            found.append((name, text))
        else:
            found[-1] = (found[-1][0], f"{found[-1][1]}; {text}")
    return found


def _is_wanted(event: HistoryEvent, kind: str, nodeid: str) -> bool:
    return (not kind or event.kind == kind) and (not nodeid or nodeid in map(str, (event.node, *event.nodes)))


def _diagnose(socket: str | None) -> list[ReportLine]:
    with Session(socket, token=None) as session:
        names = known_names(session)
        return [line_of(each, names=names) for each in examine(session)]


async def _tickets(seen: ClusterSnapshot, client: Client) -> list[dict[str, object]]:
    """Return the tickets of the members that answer in time, each with its `issuer`."""
    issued: dict[int, list[dict[str, object]]] = {}
    # The daemon limits a connection's pending requests.
    at_once = trio.CapacityLimiter(8)

    async def ask(node: Node) -> None:
        with suppress(TotemdClientError), trio.move_on_after(REPLY_TIMEOUT_S / 2):
            async with at_once:
                reply = await client.call(Request("cluster_tickets", {"on": node.nodeid}, as_map))
            issued[node.nodeid] = [{**ticket, "issuer": node} for ticket in reply["tickets"]]

    async with trio.open_nursery() as nursery:
        for node in seen.nodes:
            nursery.start_soon(ask, node)
    return [ticket for nodeid in sorted(issued) for ticket in issued[nodeid]]
