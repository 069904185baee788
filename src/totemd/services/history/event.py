"""An event of the history, and its bytes."""

import re
from collections.abc import Mapping
from enum import StrEnum
from math import isfinite
from typing import Any, Final

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import HISTORY_EVENT_BYTES_MAX, PROCESSOR_COUNT_MAX
from totemd.record import record

TEXT_MAX: Final = 1000
"""Characters of the sentence for people."""

TIME_MAX: Final = 2**36
"""Seconds since 1970: no clock shows that, and programs that print it must not stumble."""

DEPTH_MAX: Final = 6
"""Of details within details."""

_KIND: Final = re.compile(r"[a-z][a-z_]{0,39}")


class EventKind(StrEnum):
    """What this version notes. Clients and other nodes are given the values: they stay, and more may come."""

    STARTED = "started"
    STOPPED = "stopped"
    CRASHED = "crashed"
    MEMBERSHIP = "membership"
    QUORUM_GAINED = "quorum_gained"
    QUORUM_LOST = "quorum_lost"
    CONFIGURATION = "configuration"
    CONFIGURATION_REFUSED = "configuration_refused"
    LINK_DOWN = "link_down"
    LINK_UP = "link_up"
    STALLED = "stalled"
    PAUSE = "pause"
    DISK_FAILED = "disk_failed"
    DISK_WORKS = "disk_works"
    FILE_RESCUED = "file_rescued"
    WARNING = "warning"
    WARNING_OVER = "warning_over"


@record
class HistoryEvent:
    """What `node` has noted as its `number`-th event."""

    node: NodeId
    number: int
    time: float
    """Seconds since 1970 by the clock of that node."""
    kind: str
    nodes: tuple[NodeId, ...]
    """Whom it is about; empty: the whole ring."""
    text: str
    details: Mapping[str, object]
    """The cause as data: what JSON can say."""


def encode_event(event: HistoryEvent) -> bytes:
    """All but node and number, which stand beside it wherever it is. Details that would make it too long are left
    out."""
    head = [round(event.time, 3), event.kind, event.nodes, event.text[:TEXT_MAX]]
    data: bytes = msgpack.packb([*head, event.details])
    return data if len(data) <= HISTORY_EVENT_BYTES_MAX else msgpack.packb([*head, {}])


def decode_event(node: NodeId, number: int, data: object) -> HistoryEvent:
    """What `encode_event` has made. BadPacket if it is not valid."""
    if type(data) is not bytes or len(data) > HISTORY_EVENT_BYTES_MAX:
        raise BadPacket("bad event of the history", "no bytes, or too many")
    try:
        fields: Any = msgpack.unpackb(data, max_ext_len=0)
        time, kind, nodes, text, details = fields
        _check(time, kind, nodes, text, details)
    except BadPacket:
        raise
    except Exception as error:
        # msgpack raises half a dozen kinds, and reading the usual ones for what is missing or of another type.
        raise BadPacket("bad event of the history", f"{type(error).__name__}: {error}"[:200]) from None
    return HistoryEvent(node, number, float(time), kind, tuple(nodes), text, details)


def _check(time: Any, kind: Any, nodes: Any, text: Any, details: Any) -> None:
    good = (
        type(time) in (int, float)
        and 0 <= time <= TIME_MAX
        and type(kind) is str
        and _KIND.fullmatch(kind)
        and type(nodes) is list
        and len(nodes) <= 2 * PROCESSOR_COUNT_MAX
        and all(type(nodeid) is int and 0 < nodeid < 2**32 for nodeid in nodes)
        and type(text) is str
        and len(text) <= TEXT_MAX
        and type(details) is dict
        and _is_plain(details, DEPTH_MAX)
    )
    if not good:
        raise BadPacket("bad event of the history", f"kind {str(kind)[:50]!r}")


def _is_plain(value: Any, depth: int) -> bool:
    """Whether JSON can say it, and people's programs can read it without falling down."""
    if type(value) is dict:
        return depth > 0 and all(type(key) is str and _is_plain(item, depth - 1) for key, item in value.items())
    if type(value) is list:
        return depth > 0 and all(_is_plain(item, depth - 1) for item in value)
    if type(value) is float:
        return isfinite(value)
    return value is None or type(value) in (str, int, bool)
