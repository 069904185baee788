"""The adapter for older daemons and stored events, which give some facts only as part of a sentence.

Each function prefers the field that a current daemon sends. No other module takes totemd's sentences apart.
"""

import errno
import os
import re
from collections.abc import Sequence
from typing import Any, Final

from totemd.client.records import ClusterWarning, HistoryEvent
from totemd.diagnosis.finding import found
from totemd.ids import NodeId
from totemd.naming import excerpt, mention, phrase, say

_NO_REMEDY: Final = {
    "options": "start the nodes that have not confirmed, with the same nodelist and quorum options as this node",
    "quarantine": "check the cables, switches and firewalls between the nodes",
}
"""The remedies for the warnings that have none."""
_ONSETS: Final = ("disk_failed", "configuration_refused", "link_down", "warning")
_WITH_COLON: Final = ("loss", "processor", "deaf", "unheard")


def warning_facts(warning: ClusterWarning) -> dict[str, Any]:
    """Return the two parts of a warning, as the facts `problem` and `advice`."""
    problem, remedy = warning.problem or warning.text, warning.remedy
    if not warning.problem and warning.kind not in _NO_REMEDY:
        before, _, after = problem.rpartition(": " if warning.kind in _WITH_COLON else "; ")
        problem, remedy = (before, after) if before else (problem, "")
    whole = phrase(warning.text, warning.mentions)
    problem, remedy = excerpt(whole, problem), excerpt(whole, remedy)
    return {"problem": problem, "advice": remedy or _NO_REMEDY.get(warning.kind) or found("step.log")}


def recorded_conditions(nodeid: NodeId, events: Sequence[HistoryEvent]) -> list[HistoryEvent]:
    """Derive `HostFacts.conditions` for a member that reports none, from the events of its running daemon."""
    latest: dict[object, HistoryEvent] = {}
    for event in (each for each in events if each.node == nodeid):
        if event.kind == "started":
            latest.clear()
        elif event.kind in ("disk_failed", "disk_works", "configuration_refused", "configuration"):
            latest[event.kind.partition("_")[0]] = event
        elif event.kind in ("link_down", "link_up"):
            latest |= {(str(event.details.get("link")), peer): event for peer in event.nodes if peer != nodeid}
        elif event.details.get("warning") == "unicast":
            latest[event.nodes] = event
    return [each for each in latest.values() if each.kind in _ONSETS]


def failed_write(event: HistoryEvent) -> tuple[str, str]:
    """Return the error, such as "EROFS", and the directory of a "disk_failed" event. Both are empty if unknown."""
    if "errno" in event.details:
        return str(event.details["errno"]), str(event.details.get("directory", ""))
    match = re.search(r"cannot write (/.+)/[^/:]+: ([^;]+)", event.text)
    names = {os.strerror(number): name for number, name in errno.errorcode.items()}
    return (names.get(match[2], ""), match[1]) if match else ("", "")


def unwritable_database(error: str, fault: str, directory: str) -> str | None:
    """Return the directory of a replica whose `error` may come from an immutable file: to SQLite, an I/O error."""
    if directory:
        return directory if fault in ("io_error", "unwritable") else None
    match = re.match(r"(/.+)/[^/]+: disk I/O error", error)
    return match[1] if match else None


def service_of(event: HistoryEvent) -> str | None:
    """Return the service that a "service_*" event is about."""
    if "service" in event.details:
        return str(event.details["service"])
    match = re.search(r" service ([^\s:]+)", event.text)
    return match[1] if match else None


def plain_reason(reason: str) -> str:
    """Derive the `summary` of a membership change from its `reason`."""
    repeated = r"^(node ([0-9]+) (?:joins|left|crashed)\b[^;]*); (?:joined|left with a goodbye|crashed): \2(?=;|$)"
    return re.sub(r"(?<=: )[0-9]+(?:, [0-9]+)*(?=;|$)", r"node \g<0>", re.sub(repeated, r"\1", reason))


def author(who: str) -> str:
    """Mark the node in the `who` of a configuration change. The daemon ends that field with its own id."""
    match = re.fullmatch(r"(.* o[nf] |)node ([0-9]{1,10})", who)
    return say("{}{}", match[1], mention(int(match[2]))) if match else who


def unreachable_ports(text: str) -> list[int] | None:
    """Return the ports that a runner's warning `unreachable` names."""
    ports = re.search(r"TCP port (\d{1,5}(?:, \d{1,5})*)", text)
    return [int(port) for port in ports[1].split(", ")] if ports else None
