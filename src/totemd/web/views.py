"""The web UI's views, each returning a template name and its context. `totemctl` can show all of this too."""

import time
from argparse import Namespace
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Final

import trio

from totemd.cli import render
from totemd.cli.cluster.status import change_lines, cluster_lines, detector_lines, quorum_lines
from totemd.cli.command import counted, names_of
from totemd.cli.ctl import build_parser
from totemd.cli.doctor.checks import may_fail
from totemd.cli.doctor.command import ask_daemon, examine
from totemd.cli.monitoring.top_page import LOSS_PERCENT, ago, figures
from totemd.client.errors import TotemdClientError
from totemd.client.records import HistoryEvent, Node, Status
from totemd.diagnosis.doctor.report import PROBLEM, Finding, summary
from totemd.diagnosis.health.registry import Verdict
from totemd.web import actions
from totemd.web.configuration_view import configuration
from totemd.web.files_view import files
from totemd.web.picture import draw
from totemd.web.source import ClusterSnapshot, QueryCache, Source
from totemd.web.view import Query, ViewResult, message_page, number

EVENTS_SHOWN: Final = 100
"""The number of events on one page of the history."""

OF_NODE_SHOWN: Final = 20

DIAGNOSIS_KEPT_S: Final = 30.0

_BAD: Final = frozenset(
    {"quorum_lost", "crashed", "configuration_refused", "link_down", "disk_failed", "stalled", "warning"}
)
"""The kinds of history event that the web UI highlights as bad news, such as lost quorum."""
_GOOD: Final = frozenset({"quorum_gained", "link_up", "disk_works", "warning_over"})
"""The kinds of history event that the web UI highlights as good news, such as regained quorum."""


class Views:
    """The pages of the web UI. `by_path` maps each URL path to the function that returns its template and context."""

    def __init__(self, source: Source, daemon_socket: str | None) -> None:
        self._source = source
        self._parser = build_parser()
        words = ["cluster", "doctor", *(("--socket", daemon_socket) if daemon_socket else ())]
        self._doctor_arguments = self._parser.parse_args(words)
        self._diagnosis = QueryCache(self._examine, DIAGNOSIS_KEPT_S)
        self.by_path: Final[Mapping[str, Callable[[Query], Awaitable[ViewResult]]]] = {
            "/": self.cluster,
            "/node": self.node,
            "/history": self.history,
            "/configuration": partial(configuration, source, self._doctor_arguments.config),
            "/files": files,
            "/doctor": self.doctor,
            "/commands": self.commands,
        }

    async def cluster(self, query: Query) -> ViewResult:
        """Build the cluster overview."""
        seen, problem = await self._latest_snapshot()
        if seen is None:
            return "away.html", {"problem": problem}
        status, names = seen.status, names_of(seen.nodes)
        return "cluster.html", {
            "seen": seen,
            "problem": problem,
            "state": _state(seen),
            "names": names,
            "picture": draw(seen.nodes, names),
            "facts": [
                *_grouped(cluster_lines(status, change_lines(None, quorate=status.quorate))),
                *_grouped(detector_lines(status)),
            ],
            "quorum": [
                *_grouped(quorum_lines(status)),
                *(("If nodes fail", text) for text in _fault_tolerance(status)),
            ],
            "nodes": [_row(node) for node in seen.nodes],
            "linked": any(node.links for node in seen.nodes),
        }

    async def _latest_snapshot(self) -> tuple[ClusterSnapshot | None, str]:
        """Return a snapshot of the cluster and an error message, which is empty if the daemon answered.

        If the daemon is unreachable, the snapshot is the last one that was fetched, or None.
        """
        try:
            return await self._source.seen(), ""
        except TotemdClientError as error:
            return self._source.last, str(error)

    async def node(self, query: Query) -> ViewResult:
        """Build the view of one node, with its links and the available actions."""
        seen, problem = await self._latest_snapshot()
        if seen is None:
            return "away.html", {"problem": problem}
        node = next((node for node in seen.nodes if str(node.nodeid) == query.get("id")), None)
        if node is None:
            return message_page("There is no such node.")
        about = [event for event in reversed(seen.events) if node.nodeid in (event.node, *event.nodes)]
        return "node.html", {
            "problem": problem,
            "names": names_of(seen.nodes),
            "row": _row(node),
            "found": [one for one in seen.found if node.nodeid in one.nodes],
            "events": about[:OF_NODE_SHOWN],
            "actions": actions.node_actions(self._parser, node, seen.status),
        }

    async def history(self, query: Query) -> ViewResult:
        """Build the history view, newest event first."""
        seen, problem = await self._latest_snapshot()
        if seen is None:
            return "away.html", {"problem": problem}
        kind, nodeid, first = query.get("kind", ""), query.get("node", ""), number(query.get("from"))
        wanted = [event for event in reversed(seen.events) if _is_wanted(event, kind, nodeid)]
        return "history.html", {
            "problem": problem,
            "names": names_of(seen.nodes),
            "nodes": seen.nodes,
            "kinds": sorted({event.kind for event in seen.events}),
            "kind": kind,
            "nodeid": nodeid,
            "events": wanted[first : first + EVENTS_SHOWN],
            "older": first + EVENTS_SHOWN if len(wanted) > first + EVENTS_SHOWN else None,
            "newer": max(0, first - EVENTS_SHOWN) if first else None,
        }

    async def doctor(self, query: Query) -> ViewResult:
        """Build the view of `totemctl cluster doctor`, without the checks that send packets to other nodes."""
        when, findings = await self._diagnosis.get()
        return "doctor.html", {
            "when": when,
            "findings": sorted(findings, key=lambda one: one.verdict != PROBLEM),
            "summary": summary(findings),
        }

    async def _examine(self) -> tuple[float, list[Finding]]:
        arguments = copy(self._doctor_arguments)
        with suppress(TotemdClientError):
            status = (await self._source.seen()).status
            arguments.node = str(status.nodeid)
            arguments.config = status.configuration.file if status.configuration else arguments.config
        return time.time(), await trio.to_thread.run_sync(_diagnose, arguments)

    async def commands(self, query: Query) -> ViewResult:
        """Build the page that lists the cluster-wide totemctl commands and their risks."""
        return "commands.html", {"actions": actions.cluster_actions(self._parser)}


def colour(event: HistoryEvent) -> str:
    """Return the CSS class of an event: "good", "bad", or "" if it is neutral."""
    if event.kind in _BAD or (event.kind == "membership" and event.details.get("left")):
        return "bad"
    return "good" if event.kind in _GOOD else ""


def _state(seen: ClusterSnapshot) -> str:
    """Return the style of the cluster's overall health: "good", "care" (warning or unknown) or "bad" (critical)."""
    return {Verdict.OK: "good", Verdict.CRITICAL: "bad"}.get(seen.verdict, "care")


def _grouped(lines: Iterable[tuple[str, str]]) -> Iterable[tuple[str, str]]:
    """Merge (label, text) status lines for display: a line without a label is appended to the line before it."""
    found: list[tuple[str, str]] = []
    for name, text in lines:
        if name or not found:
            found.append((name, text))
        else:
            found[-1] = (found[-1][0], f"{found[-1][1]}; {text}")
    return found


def _fault_tolerance(status: Status) -> Iterable[str]:
    """Yield a sentence on how many nodes may fail before quorum is lost."""
    if status.provider is None or not status.quorate:
        return
    if "2Node" in status.flags:
        yield "one of the two nodes continues without the other"
        return
    count = may_fail((member.votes for member in status.members), status.votes.total - status.votes.quorum)
    if count:
        yield f"any {counted(count, 'node')} may fail; one more may cost quorum"
    else:
        yield "the next node failure may cost quorum"


def _row(node: Node) -> dict[str, Any]:
    """Return a node's table row, with the figures that `totemctl top` shows."""
    latency_ms, loss_percent, heard_ago_s = figures(node)
    return {
        "node": node,
        "state": "absent" if node.state in ("dead", "never") else node.state,
        "latency": "" if latency_ms is None else render.latency_text(latency_ms),
        "loss": "" if loss_percent is None else render.loss_text(loss_percent),
        "loses": (loss_percent or 0.0) >= LOSS_PERCENT,
        "heard": "" if heard_ago_s is None else ago(heard_ago_s),
        "up": sum(link.up for link in node.links),
    }


def _is_wanted(event: HistoryEvent, kind: str, nodeid: str) -> bool:
    return (not kind or event.kind == kind) and (not nodeid or nodeid in map(str, (event.node, *event.nodes)))


def _diagnose(arguments: Namespace) -> list[Finding]:
    replies = ask_daemon(arguments)
    networks = render.by_network((node, link) for node in replies.nodes for link in node.links)
    return list(examine(arguments, replies, networks, sends=False))
