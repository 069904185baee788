"""History events and the reasons for membership changes as text."""

from collections.abc import Mapping

from totemd.client.records import HistoryEvent
from totemd.diagnosis.names import with_names
from totemd.diagnosis.older import plain_reason
from totemd.presentation.times import moment


def line(event: HistoryEvent, names: Mapping[int, str]) -> str:
    """Format a history event as one line: its timestamp, the node that recorded it, and its description."""
    return f"{moment(event.time)}  {names.get(event.node) or event.node}: {with_names(event.text, names)}"


def reason_text(reason: str, names: Mapping[int, str], summary: str = "") -> str:
    """Format the reason for a membership change, with node names."""
    return with_names(summary or plain_reason(reason), names)
