"""The faults that a node has now and that only it can see, for its report to the other members.

Each has the form of the history event that announces such a fault, but is made from the present state.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, cast

from totemd.ids import NodeId
from totemd.naming import mentions_of
from totemd.node.reporting.path_report import UNICAST
from totemd.node.reporting.reporter import Note, Reporter, link_note
from totemd.node.reporting.status import StatusSources
from totemd.services.history.event import EventKind

# A host report may take 16 KiB.
CONDITIONS_MAX: Final = 6
TEXT_CHARS_MAX: Final = 500


def conditions(node: StatusSources, reporter: Reporter) -> list[dict[str, object]]:
    """Return `totemd.client.HostFacts.conditions`."""
    found: list[dict[str, object]] = []
    for kind, text, nodes, details in islice(_notes(node, reporter), CONDITIONS_MAX):
        short = {key: value[:TEXT_CHARS_MAX] if isinstance(value, str) else value for key, value in details.items()}
        short["mentions"] = mentions_of(text)
        origin = {"node": node.nodeid, "number": 0, "time": reporter.history.unix_time()}
        found.append({**origin, "kind": kind.value, "nodes": nodes, "text": text[:TEXT_CHARS_MAX], "details": short})
    return found


def _notes(node: StatusSources, reporter: Reporter) -> Iterator[Note]:
    yield from reporter.standing.values()
    down: dict[tuple[int, str], list[NodeId]] = {}
    for peer in node.context.members:
        if node.links is not None and peer != node.nodeid:
            links = cast("list[dict[str, Any]]", node.links.report(peer))
            for link in links:
                if not link["up"] and any(other["up"] for other in links):
                    down.setdefault((link["number"], link["reason"]), []).append(peer)
    for (number, reason), peers in down.items():
        yield link_note(EventKind.LINK_DOWN, node.nodeid, peers, number, reason)
    for warning in node.paths.warnings(node.beats.cuts()):
        if warning.kind == UNICAST:
            details = {"warning": UNICAST, "problem": warning.problem, "remedy": warning.remedy}
            yield EventKind.WARNING, warning.text, warning.nodes, details
