"""History events and the reasons for membership changes as text."""

import re
from collections.abc import Mapping
from typing import Final

from totemd.client.records import HistoryEvent
from totemd.diagnosis.names import with_names
from totemd.presentation.times import moment

_LISTS: Final = re.compile(r"(?<=: )[0-9]+(?:, [0-9]+)*(?=;|$)")
"""Matches a list of node ids in the reason for a membership change, as in "joined: 2, 3"."""


_REPEATED_NODE: Final = re.compile(
    r"^(node ([0-9]+) (?:joins|left|crashed)\b[^;]*); (?:joined|left with a goodbye|crashed): \2(?=;|$)"
)
"""The pattern for a membership change reason that names the same node twice, as in "node 2 joins; joined: 2"."""


def line(event: HistoryEvent, names: Mapping[int, str]) -> str:
    """Format a history event as one line: its timestamp, the node that recorded it, and its description."""
    return f"{moment(event.time)}  {names.get(event.node) or event.node}: {with_names(event.text, names)}"


def reason_text(reason: str, names: Mapping[int, str]) -> str:
    """Format the reason for a membership change, with node names."""
    return with_names(_LISTS.sub(r"node \g<0>", _REPEATED_NODE.sub(r"\1", reason)), names)
