"""Handlers for the cmap requests that clients send over totemd's native socket.

The requests are cmap_get, cmap_set, cmap_delete, cmap_adjust, cmap_list and cmap_track.
"""

from typing import Final

from totemd.config.model import CmapEntry
from totemd.ipc.native.arguments import BOOLEAN, SCALAR, Argument, Arguments, choice, integer, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.events import CMAP_TYPES, entry_map
from totemd.ipc.native.services import Services
from totemd.ipc.native.subscriptions import CmapSubscription
from totemd.ipc.native.table import Request
from totemd.limits import CMAP_KEY_MAX
from totemd.services.cmap import Cmap, Statistics

# Allow one extra character, so that the service reports an overlong key in its own words.
_KEY = Argument("key", text(CMAP_KEY_MAX + 1))

_STATISTICS: Final = "stats"
_MAP = Argument("map", choice("icmap", _STATISTICS), False, "icmap")


def _requested_map(services: Services, given: Arguments) -> Cmap | Statistics:
    cmap = services.cmap
    return cmap.statistics if given["map"] == _STATISTICS else cmap


def _get(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {"key": given["key"], **entry_map(_requested_map(services, given).get(given["key"]))}


def _set(services: Services, client: Client, ident: int, given: Arguments) -> object:
    services.access.check_key(client.credentials, given["key"])
    if given["type"] is None:
        services.cmap.set_value(given["key"], given["value"])
    else:
        services.cmap.set(given["key"], CmapEntry(CMAP_TYPES[given["type"]], given["value"]))
    return {}


def _delete(services: Services, client: Client, ident: int, given: Arguments) -> object:
    services.access.check_key(client.credentials, given["key"])
    services.cmap.delete(given["key"])
    return {}


def _adjust(services: Services, client: Client, ident: int, given: Arguments) -> object:
    services.access.check_key(client.credentials, given["key"])
    services.cmap.adjust(given["key"], given["step"])
    return {}


def _list(services: Services, client: Client, ident: int, given: Arguments) -> object:
    entries = _requested_map(services, given).iterate(given["prefix"])
    return {"entries": [{"key": key, **entry_map(entry)} for key, entry in entries]}


def _track(services: Services, client: Client, ident: int, given: Arguments) -> object:
    client.check_subscription(ident)
    chosen = _requested_map(services, given)
    subscription = CmapSubscription(client, ident, chosen)
    chosen.track(subscription, given["prefix"], prefix=not given["exact"])
    client.subscriptions[ident] = subscription
    return {}


CMAP_REQUESTS = (
    Request("cmap_get", (_KEY, _MAP), _get),
    Request("cmap_set", (_KEY, Argument("value", SCALAR), Argument("type", choice(*CMAP_TYPES), False)), _set),
    Request("cmap_delete", (_KEY,), _delete),
    Request("cmap_adjust", (_KEY, Argument("step", integer(-(2**31), 2**31 - 1))), _adjust),
    Request("cmap_list", (Argument("prefix", text(CMAP_KEY_MAX, empty=True), False, ""), _MAP), _list),
    Request(
        "cmap_track",
        (Argument("prefix", text(CMAP_KEY_MAX, empty=True), False, ""), Argument("exact", BOOLEAN, False, False), _MAP),
        _track,
    ),
)
