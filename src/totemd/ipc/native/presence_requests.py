"""Requests with which the local file store checks that the cluster still counts it as present: presence_watch and
presence_confirm."""

from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import Argument, Arguments, integer
from totemd.ipc.native.client import Client
from totemd.ipc.native.ports import PresencePort
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import Request

_TIMEOUT: Final = Argument("timeout_ms", integer(1, 3_600_000))


class _Watch:
    """A subscription that makes the node stop monitoring a file store process when that process's connection closes."""

    def __init__(self, presence: PresencePort, pid: int) -> None:
        self._presence = presence
        self._pid = pid

    def disconnect(self) -> None:
        self._presence.unwatch(self._pid)


def _presence(services: Services) -> PresencePort:
    if services.presence is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this node has no failure detector")
    return services.presence


def _watch(services: Services, client: Client, ident: int, given: Arguments) -> object:
    client.check_subscription(ident)
    presence, pid = _presence(services), client.credentials.pid
    if not presence.watch(
        pid, given["timeout_ms"] / 1000, lambda: client.close("the client sent no presence_confirm request in time")
    ):
        raise ServiceError(Code.EXIST, f"presence_watch is already active for process {pid}")
    client.subscriptions[ident] = _Watch(presence, pid)
    return {}


def _confirm(services: Services, client: Client, ident: int, given: Arguments) -> object:
    term, nodes = _presence(services).confirm(client.credentials.pid, given["timeout_ms"] / 1000)
    return {"term": term, "nodes": list(nodes)}


PRESENCE_REQUESTS = (
    Request("presence_watch", (_TIMEOUT,), _watch, administrative=True),
    Request("presence_confirm", (_TIMEOUT,), _confirm, administrative=True),
)
