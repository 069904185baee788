"""The events that are recorded in the cluster history, and their serialization."""

import re
from collections.abc import Mapping
from enum import StrEnum
from math import isfinite
from typing import Any, Final

import msgpack

from totemd import migrations
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import HISTORY_EVENT_BYTES_MAX, PROCESSOR_COUNT_MAX
from totemd.record import record

TEXT_MAX: Final = 1000
"""Maximum length of an event's text, in characters."""

TIME_MAX: Final = 2**36
"""Maximum timestamp, in seconds since 1970: beyond any real clock, yet safe for clients to format."""

DEPTH_MAX: Final = 6
"""Maximum nesting depth of an event's details."""

_DROP_REASON: Final = "bad event of the history"
_KIND: Final = re.compile(r"[a-z][a-z_]{0,39}")


class EventKind(StrEnum):
    """The kinds of event that are recorded in the cluster history.

    Clients and other nodes see the values: never change them.

    Later versions may add kinds.
    """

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
    TOKEN_ACTION = "token_action"
    TOKEN_WRITE = "token_write"
    USER_CHANGE = "user_change"
    SERVICE_STARTED = "service_started"
    SERVICE_STOPPED = "service_stopped"
    SERVICE_FAILED = "service_failed"
    SERVICE_BLOCKED = "service_blocked"
    WARNING = "warning"
    WARNING_OVER = "warning_over"


SERVICE_KINDS: Final = (
    EventKind.SERVICE_STARTED,
    EventKind.SERVICE_STOPPED,
    EventKind.SERVICE_FAILED,
    EventKind.SERVICE_BLOCKED,
)
"""The kinds of event about highly available services."""

CHANGE_KINDS: Final = (EventKind.USER_CHANGE, EventKind.TOKEN_ACTION, EventKind.TOKEN_WRITE)
"""The kinds of event that say who has changed something."""


@record
class HistoryEvent:
    """One event in the cluster history, identified by the recording `node` and that node's sequence `number`."""

    node: NodeId
    number: int
    time: float
    """Seconds since 1970, by the recording node's clock."""
    kind: str
    nodes: tuple[NodeId, ...]
    """The ids of the nodes that the event is about. Empty if it is about the whole ring."""
    text: str
    details: Mapping[str, object]
    """Machine-readable details of the event, such as its cause, as JSON-compatible data."""


def encode_event(event: HistoryEvent) -> bytes:
    """Serialize a history event, omitting its details if they are too large.

    The recording node's id and the event's sequence number are not included: the caller stores them.
    """
    head = [round(event.time, 3), event.kind, event.nodes, event.text[:TEXT_MAX]]
    data: bytes = msgpack.packb([*head, event.details])
    if len(data) > HISTORY_EVENT_BYTES_MAX:
        # The diagnosis needs the other details more than a reader needs names.
        data = msgpack.packb([*head, {key: value for key, value in event.details.items() if key != "mentions"}])
    return data if len(data) <= HISTORY_EVENT_BYTES_MAX else msgpack.packb([*head, {}])


def decode_event(node: NodeId, number: int, data: object) -> HistoryEvent:
    """Decode the result of `encode_event`. Raise BadPacket if it is invalid."""
    if type(data) is not bytes or len(data) > HISTORY_EVENT_BYTES_MAX:
        raise BadPacket(
            _DROP_REASON,
            text=f"invalid cluster history event: expected an encoded event of at most {HISTORY_EVENT_BYTES_MAX} bytes",
        )
    try:
        fields: Any = msgpack.unpackb(data, max_ext_len=0)
        time, kind, nodes, text, details = fields
        _check(time, kind, nodes, text, details)
    except BadPacket:
        raise
    except Exception as error:
        # msgpack raises many exception types, and missing or mistyped fields raise the usual built-in ones.
        raise BadPacket(
            _DROP_REASON,
            text=f"cannot decode a cluster history event: {type(error).__name__}: {error}"[:200],
        ) from None
    details = migrations.event_details(kind, text, details)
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
        and is_json_compatible(details, DEPTH_MAX)
    )
    if not good:
        raise BadPacket(_DROP_REASON, text=f"a cluster history event of kind {str(kind)[:50]!r} has an invalid field")


def is_json_compatible(value: Any, depth: int) -> bool:
    """Return whether the value is JSON-compatible and shallow enough for clients to parse safely."""
    if type(value) is dict:
        return depth > 0 and all(
            type(key) is str and is_json_compatible(item, depth - 1) for key, item in value.items()
        )
    if type(value) is list:
        return depth > 0 and all(is_json_compatible(item, depth - 1) for item in value)
    if type(value) is float:
        return isfinite(value)
    return value is None or type(value) in (str, int, bool)
