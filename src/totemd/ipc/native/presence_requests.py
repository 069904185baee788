"""Requests with which the local file store checks that the cluster still counts it as present: presence_watch and
presence_confirm."""

from typing import TYPE_CHECKING, Final

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import Argument, Arguments, integer
from totemd.ipc.native.ports import PresencePort
from totemd.ipc.native.table import Request

if TYPE_CHECKING:
    from totemd.ipc.native.session import Session

_TIMEOUT: Final = Argument("timeout_ms", integer(1, 3_600_000))


class _Watch:
    """A subscription that makes the node stop monitoring a file store process when that process's connection closes."""

    def __init__(self, presence: PresencePort, pid: int) -> None:
        self._presence = presence
        self._pid = pid

    def disconnect(self) -> None:
        self._presence.unwatch(self._pid)


def _presence(session: "Session") -> PresencePort:
    if session.services.presence is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this node has no failure detector")
    return session.services.presence


def _watch(session: "Session", ident: int, given: Arguments) -> object:
    session.check_subscription(ident)
    presence, pid = _presence(session), session.credentials.pid
    if not presence.watch(pid, given["timeout_ms"] / 1000, lambda: session.close("presence_confirm was overdue")):
        raise ServiceError(Code.EXIST, f"process {pid} is watched already")
    session.subscriptions[ident] = _Watch(presence, pid)
    return {}


def _confirm(session: "Session", ident: int, given: Arguments) -> object:
    term, nodes = _presence(session).confirm(session.credentials.pid, given["timeout_ms"] / 1000)
    return {"term": term, "nodes": list(nodes)}


PRESENCE_REQUESTS = (
    Request("presence_watch", (_TIMEOUT,), _watch, administrative=True),
    Request("presence_confirm", (_TIMEOUT,), _confirm, administrative=True),
)
