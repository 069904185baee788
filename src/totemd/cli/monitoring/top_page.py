"""Layout of the `totemctl top` page from the daemon's replies. This module does no I/O."""

import textwrap
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from totemd.client.records import Node, Status
from totemd.diagnosis.detector_messages import lease_text, quorum_blocker
from totemd.diagnosis.finding import Finding
from totemd.diagnosis.health.registry import Verdict, verdict
from totemd.diagnosis.names import counted, names_of, node_label, with_names
from totemd.errors import printable, refusal_sentence
from totemd.presentation import render
from totemd.presentation.events import reason_text
from totemd.presentation.health_summary import problem_texts, service_texts, verdict_text
from totemd.presentation.status import LOSS_PERCENT, figures
from totemd.presentation.table import Table
from totemd.presentation.terminal.colours import Colour
from totemd.presentation.times import ago
from totemd.record import record

WIDTH: Final = 80
"""The width of the `totemctl top` display in columns, which is that of a standard terminal."""


type Line = list[tuple[str, Colour]]
"""One line of the `totemctl top` page, as pieces of text with their colours."""


@record
class Sample:
    """The daemon's status, node list and counters at one point in time."""

    time: float
    """Wall-clock time, for display."""
    clock: float
    """Monotonic time, for computing rates."""
    status: Status
    nodes: tuple[Node, ...]
    stats: Mapping[str, Any]
    results: tuple[Finding, ...] = ()
    """The results of the health checks."""


_RATES: Final = {
    "messages_delivered": ("groups", "messages_delivered"),
    "messages_sent": ("groups", "messages_sent"),
    "packets_asked_again": ("ring", "retransmits_requested"),
    "datagrams_dropped": ("dropped", None),
    "rotations": ("ring", "laps"),
}
"""The rates that `totemctl top` shows, each mapped to the (section, key) of its counter in the daemon's stats."""


def rates(now: Sample, before: Sample | None) -> dict[str, float] | None:
    """Return the per-second message, packet and token rates between two samples of the daemon's counters.

    Return None if there is no earlier sample, or if the daemon restarted between the two.
    """
    if before is None or before.status.incarnation != now.status.incarnation or now.clock <= before.clock:
        return None
    passed_s = now.clock - before.clock
    return {
        name: round((_count(now.stats, *place) - _count(before.stats, *place)) / passed_s, 1)
        for name, place in _RATES.items()
    }


def _count(stats: Mapping[str, Any], section: str, name: str | None) -> int:
    found = stats.get(section) or {}
    return sum(found.values()) if name is None else found.get(name, 0)


_NODES: Final = Table(
    {
        "NODE": "<16",
        "ID  ": ">8",
        "STATE": "<8",
        "VOTES": ">5",
        "LATENCY": ">11",
        "LOSS": ">6",
        "HEARD": ">8",
        "LACKED": ">8",
    },
    separator="",
)


def page(now: Sample, before: Sample | None) -> list[Line]:
    """Return the lines of the `totemctl top` screen: cluster summary, nodes, traffic and warnings.

    `now` is the latest sample of the daemon's state. The previous sample, `before`, is needed for the traffic rates.
    """
    status = now.status
    names = names_of(now.nodes)
    lines = [_heading(now), *_health(now.results), *_last_change(status, names), []]
    lines += [[(f"{_NODES.header()}  LINKS", Colour.HEADING)]]
    lines += [_row(node) for node in now.nodes]
    lines += [[], *_traffic(rates(now, before))]
    for warning in _warnings(status, now.results, names):
        wrapped = textwrap.wrap(printable(warning), WIDTH - 1, subsequent_indent="  ")
        lines += [[(text, Colour.CARE)] for text in wrapped]
    return lines


def _heading(now: Sample) -> Line:
    status, votes = now.status, now.status.votes
    ring = "no ring yet" if status.ring is None else f"ring {status.ring}"
    clock = time.strftime("%H:%M:%S", time.localtime(now.time))
    line: Line = [(_cut(printable(status.cluster_name), 20), Colour.HEADING), ("  ", Colour.PLAIN)]
    if status.provider is None:
        line.append(("no quorum provider", Colour.PLAIN))
    else:
        word, colour = ("quorate", Colour.GOOD) if status.quorate else ("NO QUORUM", Colour.BAD)
        line += [(word, colour), (f": {votes.total} of {counted(votes.expected, 'vote')}", Colour.PLAIN)]
        line.append((", no lease" if lease_text(status) else f", {votes.quorum} needed", Colour.PLAIN))
    line.append((f"  {ring}{', synchronizing' if status.syncing and status.ring else ''}", Colour.PLAIN))
    room = WIDTH - 1 - sum(len(text) for text, _ in line)
    line.append((f"{clock:>{max(room, len(clock) + 2)}}", Colour.PLAIN))
    return line


def _health(results: Sequence[Finding]) -> Iterator[Line]:
    if results:
        colour = {Verdict.OK: Colour.GOOD, Verdict.CRITICAL: Colour.BAD}.get(verdict(results), Colour.CARE)
        yield [(_cut(f"health {verdict_text(results)}", WIDTH - 1), colour)]
    for text in service_texts(results):
        yield [(_cut(f"services: {text}", WIDTH - 1), Colour.PLAIN)]


def _last_change(status: Status, names: Mapping[int, str]) -> Iterator[Line]:
    change = status.last_change
    if change is not None and change.reason:
        text = f"{ago(change.time_ago_s)} ago: {reason_text(change.reason, names, change.summary, change.mentions)}"
        yield from ([(line, Colour.PLAIN)] for line in textwrap.wrap(text, WIDTH - 1, subsequent_indent="  "))


def _row(node: Node) -> Line:
    """Format the row of one node, highlighting links that are down."""
    is_member = node.state == "member"
    state = "here" if node.local else "absent" if node.state in ("dead", "never") else node.state
    latency_ms, loss_percent, heard_ago_s = figures(node)
    name, nodeid, state, votes, latency, loss, heard, lacked = _NODES.cells(
        _cut(printable(node.name or node.address), 15),
        f"{node.nodeid}  ",
        state,
        node.votes,
        "-" if latency_ms is None else render.latency_text(latency_ms),
        "-" if loss_percent is None else render.loss_text(loss_percent),
        "-" if heard_ago_s is None else f"{heard_ago_s:.1f} s",
        "-" if node.hearing is None else node.hearing.asked_again,
    )
    line: Line = [
        (name + nodeid, Colour.PLAIN),
        (state, Colour.PLAIN if is_member else Colour.BAD),
        (votes + latency, Colour.PLAIN),
        (loss, Colour.BAD if (loss_percent or 0.0) >= LOSS_PERCENT else Colour.PLAIN),
        (f"{heard}{lacked}  ", Colour.PLAIN),
    ]
    if node.links and not node.local:
        up = sum(link.up for link in node.links)
        line.append((f"{up}/{len(node.links)}", Colour.BAD if is_member and up < len(node.links) else Colour.PLAIN))
    return line


def _cut(text: str, width: int) -> str:
    return text if len(text) <= width else f"{text[: width - 1]}\N{HORIZONTAL ELLIPSIS}"


def _traffic(found: Mapping[str, float] | None) -> Iterator[Line]:
    if found is None:
        return
    yield [("PER SECOND, ON THIS NODE", Colour.HEADING)]
    for names in (("messages_delivered", "messages_sent", "rotations"), ("packets_asked_again", "datagrams_dropped")):
        yield [(f"{name.replace('_', ' ')} {found[name]:,.0f}   ".replace(",", " "), Colour.PLAIN) for name in names]


def _warnings(status: Status, results: Sequence[Finding], names: Mapping[int, str]) -> Sequence[str]:
    found = [with_names(text, names) for text in (quorum_blocker(status), *problem_texts(status, results)) if text]
    found += render.exclusion_lines(status.kept_out)
    found += [
        f"refused by {node_label(refusal.nodeid, names)}: {refusal_sentence('this node', refusal.text)}"
        for refusal in status.refused_by
    ]
    return found
