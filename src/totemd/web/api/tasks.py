"""Requests with an Idempotency-Key: each runs once, may be answered before it runs, and leaves its response."""

import json
import re
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from hashlib import sha256
from typing import Annotated, Any, Final

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Send

from totemd.admin.session import Observer, Session
from totemd.admin.tasks import ID_PATTERN, POLL_S, Earlier, Task
from totemd.client.errors import Refused, TotemdClientError
from totemd.record import record
from totemd.web.api import limits
from totemd.web.api.errors import error_response
from totemd.web.api.operation import PREFIX, Call, Operation
from totemd.web.callers import Caller

KEY: Final = "Idempotency-Key"

_CONDITIONS: Final = ("If-Match", "If-None-Match", "If-Unmodified-Since")


@record
class RunningTask:
    """A change that has not ended yet, and the step that it has reached."""

    id: str
    progress: str


@asynccontextmanager
async def _opened(caller: Caller, socket: str | None, ident: str) -> AsyncIterator[Task]:
    with Session(socket, token=caller.secret()) as session:
        yield await trio.to_thread.run_sync(lambda: Task(session.daemon, ident, caller.secret()))


def _stored(response: Response) -> object:
    return [response.status_code, dict(response.headers), bytes(response.body).decode("latin-1")]


def _accepted(task: Task, progress: str) -> Response:
    body = msgspec.to_builtins(RunningTask(task.ident, progress))
    return JSONResponse(body, 202, {"Location": f"{PREFIX}/tasks/{task.ident}"})


async def _response(task: Task, earlier: Earlier) -> Response:
    if earlier.state == "running":
        return _accepted(task, earlier.progress)
    status, headers, body = await trio.to_thread.run_sync(task.result_of, earlier)
    return Response(body.encode("latin-1"), status, headers | {"Idempotent-Replayed": "true"})


class _Reports:
    """The `Observer` of a request's operation."""

    def __init__(self, task: Task) -> None:
        self._task = task

    def changing(self) -> None:
        """Do nothing: the id has been claimed before."""

    def report(self, progress: str) -> None:
        self._task.report(progress)

    def exiting(self, result: object, warnings: list[str]) -> None:
        headers = {"Totemd-Warnings": json.dumps(warnings)} if warnings else {}
        self._task.promise(_stored(Response(status_code=204, headers=headers)))


class Tasks:
    """Runs the requests that have a key."""

    def __init__(self, socket: str | None) -> None:
        self._socket = socket
        self._unrecorded: deque[bytes] = deque(maxlen=limits.TASKS_MAX)

    def unrecorded(self, request: Request) -> Response | None:
        """Return the response to GET /tasks/ID if the change has ended this node's daemon."""
        return Response(status_code=204) if _address(request, request.url.path) in self._unrecorded else None

    async def run_once(
        self,
        operation: Operation,
        caller: Caller,
        request: Request,
        arguments: dict[str, Any],
        send: Send,
        run: Callable[[Observer, bool], Awaitable[Response | None]],
    ) -> Response | None:
        """Call `run` unless the request is a repeat. Return the response, or None if one was sent in advance.

        The second argument of `run` says which.
        """
        caller.require_role(operation.role)
        # The IETF's draft puts the key in quotes, and most clients do not.
        ident = re.sub(r'^"(.*)"$', r"\1", ", ".join(request.headers.getlist(KEY)))
        answers_first = "respond-async" in str(request.headers.getlist("Prefer")).lower() and not operation.waits
        conditions = [request.headers.getlist(name) for name in _CONDITIONS]
        wanted = [operation.method, operation.path, msgspec.to_builtins(arguments), conditions]
        deadline = trio.current_time() + operation.timeout_s
        async with _opened(caller, self._socket, ident) as task:
            while earlier := await trio.to_thread.run_sync(task.begin, wanted):
                if earlier.state != "running" or answers_first:
                    return await _response(task, earlier)
                if trio.current_time() > deadline:
                    raise Refused("open", f"the first request with the key {ident} is still running")
                await trio.sleep(POLL_S)
            if answers_first:
                accepted = _accepted(task, "")
                # The change may take this connection's address away.
                accepted.headers["Connection"] = "close"
                await accepted(request.scope, request.receive, send)
            try:
                with task.acting():
                    response = await run(_Reports(task), answers_first)
            except TotemdClientError as error:
                response = error_response(error)
            if response is not None:
                is_void = response.status_code in (429, 503)
                if is_void and task.may_have_acted():
                    cause = json.loads(bytes(response.body))["error"]
                    response = error_response(Refused("open", f"the outcome is unknown: a later step failed: {cause}"))
                stored = _stored(response)
                is_recorded = await trio.to_thread.run_sync(lambda: task.finish(stored, is_void=is_void))
                # Without the daemon no token can be verified, so nothing with content is kept.
                if not is_recorded and response.status_code == 204:
                    self._unrecorded.append(_address(request, f"{PREFIX}/tasks/{ident}"))
        return None if answers_first else response


def _address(request: Request, path: str) -> bytes:
    return sha256(f"{request.headers.get('authorization')} {path}".encode(errors="replace")).digest()


async def get_task(call: Call, key: Annotated[str, msgspec.Meta(pattern=f"^{ID_PATTERN}$")]) -> Any:
    """Get the response to this token's change with the given Idempotency-Key, or 202 while that change runs."""
    async with _opened(call.caller, call.source.socket, key) as task:
        return await _response(task, await trio.to_thread.run_sync(task.find))


GET_TASK: Final = Operation("GET", "/tasks/{key}", "task_get", get_task)
