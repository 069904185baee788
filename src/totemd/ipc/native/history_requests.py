"""Handlers for the client requests that query, follow and append to the log of cluster events (the history)."""

import json
from typing import Final

import msgpack

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import NODE_ID, Argument, Arguments, Kind, choice, integer, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.events import history_map
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import Request
from totemd.limits import PROCESSOR_COUNT_MAX
from totemd.naming import mention, say
from totemd.services.history.event import (
    CHANGE_KINDS,
    DEPTH_MAX,
    SERVICE_KINDS,
    TEXT_MAX,
    TIME_MAX,
    EventKind,
    HistoryEvent,
    is_json_compatible,
)
from totemd.services.history.service import History

EVENTS_MAX: Final = 1000
"""The maximum number of cluster history events that a client can fetch with one request."""

_CLIENT_KINDS: Final = (EventKind.FILE_RESCUED, *CHANGE_KINDS, *SERVICE_KINDS)
"""The kinds of event that clients may add to the cluster history.

Other kinds are rejected, so that a client cannot forge the events on which fault diagnosis relies.
"""

_LIST_CHARACTERS_MAX: Final = 11 * PROCESSOR_COUNT_MAX
_DETAILS_CHARACTERS_MAX: Final = 8000
_OWN_DETAILS: Final = frozenset({"mentions", "ring_seq", "recorded_time"})


def _history(services: Services) -> History:
    """Return the service that records cluster events. Raise ServiceError (NOT_SUPPORTED) if this node has none."""
    if services.history is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this node keeps no history of cluster events")
    return services.history


def _find(services: Services, client: Client, ident: int, given: Arguments) -> object:
    events = _history(services).find(
        since=given["since"], until=given["until"], nodes=given["nodes"], kinds=given["kinds"], limit=given["limit"]
    )
    return {"events": [history_map(event) for event in events]}


class HistorySubscription:
    """A client's subscription to the cluster history, the log of events such as membership changes."""

    def __init__(self, client: Client, ident: int, history: History) -> None:
        self._client = client
        self._ident = ident
        self._history = history
        history.watch(self)

    def push(self, event: object) -> None:
        """Queue a cluster history event for the subscribed client."""
        if isinstance(event, HistoryEvent):
            self._client.event(self._ident, "history", history_map(event))

    def disconnect(self) -> None:
        """End the subscription."""
        self._history.forget(self)


def _track(services: Services, client: Client, ident: int, given: Arguments) -> object:
    client.check_subscription(ident)
    client.subscriptions[ident] = HistorySubscription(client, ident, _history(services))
    return {}


def _note(services: Services, client: Client, ident: int, given: Arguments) -> object:
    history = _history(services)
    details = dict(given["details"] or {})
    if given["service"]:
        details["service"] = given["service"]
    history.note(given["kind"], say("{} {}", mention(history.own.node), given["text"]), (history.own.node,), details)
    return {}


def _details(value: object) -> dict[str, object]:
    """Decode a JSON object. The client protocol allows no maps in requests ([NAT-1])."""
    try:
        details = json.loads(text(_DETAILS_CHARACTERS_MAX).convert(value))
        msgpack.packb(details)
    except RecursionError, OverflowError:
        raise ValueError from None
    if type(details) is not dict or not is_json_compatible(details, DEPTH_MAX) or _OWN_DETAILS & details.keys():
        raise ValueError
    return details


def _time(value: object) -> float:
    if type(value) not in (int, float):
        raise ValueError
    assert isinstance(value, int | float)
    if not 0 <= value <= TIME_MAX:
        raise ValueError
    return float(value)


def _words(value: object) -> tuple[str, ...]:
    """Split a comma-separated request argument into its items."""
    # The client protocol allows no lists in requests ([NAT-1]).
    return tuple(text(_LIST_CHARACTERS_MAX, empty=True).convert(value).replace(",", " ").split())


def _nodes(value: object) -> tuple[int, ...]:
    return tuple(NODE_ID.convert(int(word)) for word in _words(value))


_TIME: Final = Kind("seconds since 1970", _time)

HISTORY_REQUESTS = (
    Request(
        "history",
        (
            Argument("since", _TIME, False),
            Argument("until", _TIME, False),
            Argument("nodes", Kind("comma-separated node ids", _nodes), False, ()),
            Argument("kinds", Kind("comma-separated event kinds", _words), False, ()),
            Argument("limit", integer(1, EVENTS_MAX), False, 100),
        ),
        _find,
        for_readers=True,
    ),
    Request("history_track", (), _track, for_readers=True),
    Request(
        "history_note",
        (
            Argument("kind", choice(*map(str, _CLIENT_KINDS))),
            Argument("text", text(TEXT_MAX)),
            Argument("service", text(255, empty=True), False, ""),
            Argument("details", Kind("a small JSON object", _details), False),
        ),
        _note,
        administrative=True,
    ),
)
