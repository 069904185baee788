"""Messages about nodes excluded for bad links (quarantine) and about a lapsed quorum lease, shared by `status`,
`top`, `doctor` and `why`.
"""

from collections.abc import Iterator
from math import ceil
from typing import Final

from totemd.client.records import QuarantinedNode, Status
from totemd.services.history.event_texts import listed

QUARANTINE: Final = "quarantine"
"""The warning kind for a quarantined node. `Status.quarantined` has the same information in more detail."""


def quarantine_text(node: QuarantinedNode) -> str:
    """Return a sentence that says which node is quarantined, on what evidence, and when it may try to rejoin."""
    return f"node {node.nodeid} is quarantined: {node.evidence}; {next_attempt_text(node)}"


def next_attempt_text(node: QuarantinedNode) -> str:
    """Say when a quarantined node may return."""
    if node.state == "waiting":
        return f"next attempt in {ceil(node.next_attempt_in_s)} s"
    return f"it is on probation, and returns when its links have been clean for {node.probation_s:g} s"


def exclusion_text(status: Status) -> str:
    """Return a sentence naming the nodes that have quarantined the local node, or "" if there are none."""
    if not status.excluded_by:
        return ""
    return f"node {status.nodeid} is quarantined by {listed(status.excluded_by)}"


def lease_text(status: Status) -> str:
    """Return why this node has no quorum although enough votes are present (their leases are not valid), or ""."""
    return "" if status.lease is None else status.lease.blocks_quorum


def warning_texts(status: Status) -> Iterator[str]:
    """Yield the texts of the daemon's warnings, replacing its brief quarantine warnings with detailed ones."""
    yield from (warning.text for warning in status.warnings if warning.kind != QUARANTINE)
    yield from map(quarantine_text, status.quarantined)
    if status.excluded_by:
        yield f"{exclusion_text(status)}; totemctl why there shows the evidence and the next attempt"
