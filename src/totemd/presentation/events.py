"""History events and the reasons for membership changes as text."""

from collections.abc import Mapping

from totemd.client.records import HistoryEvent
from totemd.diagnosis.names import event_text, node_label, with_names
from totemd.naming import Mentions, phrase
from totemd.presentation.times import moment


def line(event: HistoryEvent, names: Mapping[int, str]) -> str:
    """Format a history event as one line: its timestamp, the node that recorded it, and its description."""
    return f"{moment(event.time)}  {node_label(event.node, names)}: {with_names(event_text(event), names)}"


def reason_text(reason: str, names: Mapping[int, str], summary: str = "", mentions: Mentions = ()) -> str:
    """Format the reason for a membership change, with node names."""
    return with_names(phrase(summary, mentions) or reason, names)
