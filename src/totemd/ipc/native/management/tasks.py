"""Handlers for the requests that claim the id of a change, and store or look up its result."""

from typing import Final

from totemd.errors import Code, ServiceError
from totemd.ipc.native.arguments import BOOLEAN, Argument, Arguments, BadRequest, Kind, choice, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.cluster_requests import deferred_answer
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.limits import TASK_PROGRESS_MAX, TASK_RESULT_BYTES_MAX
from totemd.record import record, replace
from totemd.services.tasks import NAME_BYTES_MAX, Found, Row, Tasks

_ATTEMPT: Final = -10
"""The key in `Client.subscriptions` of the client's `_Attempt`."""


@record
class _Attempt:
    tasks: Tasks
    row: Row

    def disconnect(self) -> None:
        self.tasks.abandon(self.row)


def _tasks(services: Services) -> Tasks:
    if services.tasks is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this daemon does not remember changes")
    return services.tasks


def _owner(client: Client) -> bytes:
    return client.token_digest or str(client.credentials.uid).encode()


def _reply_later(client: Client, ident: int) -> Found:
    answer = deferred_answer(client, ident)

    def found(row: Row | ServiceError | None) -> None:
        if isinstance(row, Row):
            answer({name: getattr(row, name) for name in ("state", "request", "nodeid", "progress", "result")})
        else:
            answer(row or {})

    return found


def _begin(services: Services, client: Client, ident: int, given: Arguments) -> object:
    if _ATTEMPT in client.subscriptions:
        raise BadRequest("this connection has begun a task already")
    row = Row(_owner(client), given["key"], given["request"], given["attempt"], services.node.nodeid, given["fresh"])
    attempt, reply = _Attempt(_tasks(services), row), _reply_later(client, ident)

    def found(earlier: Row | ServiceError | None) -> None:
        if earlier is not None and client.subscriptions.get(_ATTEMPT) is attempt:
            del client.subscriptions[_ATTEMPT]
        reply(earlier)

    client.subscriptions[_ATTEMPT] = attempt
    attempt.tasks.begin(row, found)
    return LATER


def _update(services: Services, client: Client, ident: int, given: Arguments) -> object:
    attempt = client.subscriptions.get(_ATTEMPT)
    if not isinstance(attempt, _Attempt):
        raise ServiceError(Code.NOT_EXIST, "this connection has no running task")
    if given["state"] == "running":
        attempt.tasks.report(attempt.row, given["progress"])
    else:
        attempt.tasks.record(replace(attempt.row, state=given["state"], result=given["result"]))
        if given["state"] != "promised":
            del client.subscriptions[_ATTEMPT]
    return {}


def _get(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _tasks(services).find(_owner(client), given["key"], _reply_later(client, ident))
    return LATER


def _binary(most: int) -> Kind:
    def convert(value: object) -> bytes:
        if type(value) is not bytes or len(value) > most:
            raise ValueError
        return value

    return Kind(f"up to {most} bytes", convert)


_KEY, _REQUEST, _NONCE = (Argument(name, _binary(NAME_BYTES_MAX)) for name in ("key", "request", "attempt"))

TASK_REQUESTS = (
    Request("task_begin", (_KEY, _REQUEST, _NONCE, Argument("fresh", BOOLEAN, False, False)), _begin),
    Request(
        "task_update",
        (
            Argument("state", choice("running", "promised", "done", "void")),
            Argument("progress", text(TASK_PROGRESS_MAX, empty=True), False, ""),
            Argument("result", _binary(TASK_RESULT_BYTES_MAX), False, b""),
        ),
        _update,
    ),
    Request("task_get", (_KEY,), _get),
)
