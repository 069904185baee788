"""Handlers for the requests that read the member records, and add to this node's."""

from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ha.core.marks import ORDER_ENTRY, STEPS
from totemd.ipc.native.arguments import BYTES, Argument, Arguments, choice, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.services.client_entries import NAME_MAX, ClientEntries

_ENTRIES: Final = -2
"""The key in `Client.subscriptions` of the client's `_Owner`. No request has a negative id."""


class _Owner:
    """Removes a client's entries when it disconnects."""

    def __init__(self, entries: ClientEntries) -> None:
        self._entries = entries

    def disconnect(self) -> None:
        self._entries.forget(self)


def _entries(services: Services) -> ClientEntries:
    if services.entries is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this daemon keeps no member records")
    return services.entries


def _member_records(services: Services, client: Client, ident: int, given: Arguments) -> object:
    return {
        "members": [
            {"nodeid": nodeid, "capabilities": sorted(member.capabilities), "entries": member.entries}
            for nodeid, member in _entries(services).records.members.items()
        ]
    }


def _set_entry(services: Services, client: Client, ident: int, given: Arguments) -> object:
    entries = _entries(services)
    owner = client.subscriptions.setdefault(_ENTRIES, _Owner(entries))
    client.begin_later(ident)
    entries.put(owner, given["name"], given["value"], lambda: client.answer_later(ident, {}))
    return LATER


def _order_shutdown(services: Services, client: Client, ident: int, given: Arguments) -> object:
    if given["step"] == "stop" and (ordering := _entries(services).records.values(ORDER_ENTRY)):
        raise ServiceError(Code.EXIST, f"`totemctl cluster shutdown` is already running on node {min(ordering)}")
    return _set_entry(services, client, ident, {"name": ORDER_ENTRY, "value": bytes([STEPS[given["step"]]])})


RECORD_REQUESTS = (
    Request("cluster_shutdown", (Argument("step", choice(*STEPS)),), _order_shutdown, administrative=True),
    Request("member_records", (), _member_records, for_readers=True),
    Request(
        "member_entry_set",
        (Argument("name", text(NAME_MAX)), Argument("value", BYTES, required=False)),
        _set_entry,
        administrative=True,
    ),
)
