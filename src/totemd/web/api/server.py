"""Serves API requests: routing, rate limits, authentication, and the encoding of results and event streams."""

import json
import os
import re
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import cache, partial
from hashlib import sha256
from typing import Any, BinaryIO, Final

import trio
from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from totemd.admin.session import Observer
from totemd.client import open_client
from totemd.client._background import in_background
from totemd.client.errors import ConnectionLost, Refused, TotemdClientError
from totemd.ha.status import Overview
from totemd.presentation.render import jsonable
from totemd.web.api import configuration, derived, files, limits, monitoring, services, tasks
from totemd.web.api.arguments import read_arguments
from totemd.web.api.errors import error_response
from totemd.web.api.openapi import STALE, openapi_document
from totemd.web.api.operation import PREFIX, Call, Download, EventStream, Operation
from totemd.web.callers import CLIENT_NAME, Caller, bearer_token
from totemd.web.http.conditions import Conditions
from totemd.web.logins import Logins
from totemd.web.remote.sessions import Sessions
from totemd.web.source import REPLY_TIMEOUT_S, Source

_WRITTEN: Final = (
    *monitoring.OPERATIONS,
    *configuration.OPERATIONS,
    *files.OPERATIONS,
    *services.OPERATIONS,
    tasks.GET_TASK,
)
OPERATIONS: Final = (*_WRITTEN, *derived.endpoints(_WRITTEN))


@cache
def _pattern(path: str) -> re.Pattern[str]:
    """Compile a path template. {name} matches one segment, and {name*} the rest of the path."""
    path = re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", path)
    return re.compile(PREFIX + re.sub(r"\{(\w+)\*\}", r"(?P<\1>.+)", path), re.DOTALL)


def _find(scope: Scope) -> tuple[Operation, re.Match[str]] | None:
    method = "GET" if scope["method"] == "HEAD" else scope["method"]
    matches = ((each, _pattern(each.path).fullmatch(scope["path"])) for each in OPERATIONS if each.method == method)
    return next(((each, match) for each, match in matches if match), None)


def _wants_document(scope: Scope) -> bool:
    return scope["method"] in ("GET", "HEAD") and scope["path"] == f"{PREFIX}/openapi.json"


@cache
def _document() -> str:
    return json.dumps(openapi_document(OPERATIONS))


class Api:
    """The ASGI application that serves all paths under /api/."""

    def __init__(self, source: Source, logins: Logins) -> None:
        self._source = source
        self.sessions = Sessions(logins)
        self._by_address = limits.RateLimiter()
        self._by_secret = limits.RateLimiter()
        self._requests = trio.CapacityLimiter(limits.REQUESTS_MAX)
        self._tasks = tasks.Tasks(source.socket)
        self._keyed = trio.CapacityLimiter(limits.TASKS_MAX)
        self._streams = trio.CapacityLimiter(limits.STREAMS_MAX)
        self._verifications = trio.CapacityLimiter(limits.VERIFICATIONS_MAX)

    async def authenticate(self, request: Request, secret: str | None = None) -> Caller:
        """Identify the sender of an API request. Raise Refused for bad credentials or too many requests.

        `secret` is the API token or session secret. By default, it is read from the Authorization header.
        """
        secret = bearer_token(request.headers.get("authorization", "")) if secret is None else secret
        digest, now = sha256(secret.encode()).digest(), trio.current_time()
        # A secret that has been accepted has a limit of its own, so that others at the same address cannot use it up.
        known = self._by_secret.knows(digest)
        address = request.client.host if request.client else ""
        if not (self._by_secret.allows(digest, now) if known else self._by_address.allows(address, now)):
            raise Refused("rate_limited", f"too many requests: the limit is {limits.REQUESTS_PER_S} per second")
        async with self._verifications:
            caller = await self.sessions.identify(secret, self._source.socket)
        if not known:
            self._by_secret.allows(digest, now)
        return caller

    def has_route(self, scope: Scope) -> bool:
        """Return whether the API serves this method and path."""
        return _wants_document(scope) or _find(scope) is not None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        try:
            response = await self._route(Request(scope, receive), send)
        except TotemdClientError as error:
            response = error_response(error)
        if response is not None:
            await response(scope, receive, send)

    async def _route(self, request: Request, send: Send) -> Response | None:
        """Dispatch an HTTP request by method and path. Return the response, or None if it was already sent."""
        if _wants_document(request.scope):
            return Response(_document(), media_type="application/json")
        found = _find(request.scope)
        if found is None:
            raise Refused("not_found", f"unknown API path: see {PREFIX}/openapi.json")
        operation, match = found
        request.scope["path_params"] = match.groupdict()
        if operation is tasks.GET_TASK and (kept := self._tasks.unrecorded(request)):
            return kept
        caller = await self.authenticate(request)
        with _slot(self._streams if operation.waits else self._requests):
            return await self._run(operation, caller, request, send)

    async def _run(self, operation: Operation, caller: Caller, request: Request, send: Send) -> Response | None:
        conditions = _conditions(operation, caller, request)
        arguments = await read_arguments(operation, request)
        if operation.needs_if_match and "If-Match" not in conditions.names:
            raise Refused("bad_request", "the header If-Match is required: send the ETag on which the change is based")
        run = partial(self._handle, operation, caller, request, conditions, arguments, send)
        if operation.method == "GET" or tasks.KEY not in request.headers:
            return await run(None)
        with _slot(self._keyed):
            return await self._tasks.run_once(operation, caller, request, arguments, send, run)

    async def _handle(
        self,
        operation: Operation,
        caller: Caller,
        request: Request,
        conditions: Conditions,
        arguments: dict[str, Any],
        send: Send,
        observer: Observer | None,
        is_answered: bool = False,
    ) -> Response | None:
        if operation.is_conditional:
            arguments["conditions"] = conditions
        try:
            with trio.fail_after(operation.timeout_s) as timeout:
                async with AsyncExitStack() as resources:
                    if operation.waits:
                        until = partial(_wait_for_disconnect, request)
                        await resources.enter_async_context(in_background(trio.sleep_forever, until=until))
                    call = Call(caller, self._source, resources, observer)
                    if is_answered and "wait_s" not in arguments:
                        call.prolong = partial(_prolong, timeout, operation.timeout_s)
                    try:
                        result = await operation.handle(call, **arguments)
                        assert not (operation.is_conditional and conditions) or conditions.were_checked
                    except Refused as refusal:
                        result = error_response(await self._normalized(refusal))
                    if isinstance(result, Download) and not isinstance(result.data, bytes):
                        resources.enter_context(result.data)
                    marks = await self._staleness(call) if operation.method == "GET" else {}
                    call.headers |= marks
                    if isinstance(result, Response):
                        result.headers.update(marks)
                        return result
                    if isinstance(result, EventStream):
                        timeout.deadline = float("inf")
                        await self._stream(result, marks, send)
                    elif isinstance(result, Download) and not isinstance(result.data, bytes):
                        timeout.deadline = float("inf")
                        await _send_file(result.data, _download_headers(call), send)
                    elif isinstance(result, Overview):
                        # This can be megabytes, which would hold up the other requests.
                        return await trio.to_thread.run_sync(_encode, result, call)
                    else:
                        return _encode(result, call)
            return None
        except (trio.TooSlowError, ConnectionLost) as error:
            text = str(error) or f"no reply within {operation.timeout_s:g} s"
            if operation.method == "GET":
                raise Refused("unavailable", text) from None
            raise Refused("open", f"the outcome is unknown: {text}") from None

    async def _normalized(self, refusal: Refused) -> Refused:
        """Give a handler's error the code that it has in this API."""
        if refusal.code == "bad_request":
            # The request is well-formed here, so the daemon or the store has rejected one of its values.
            return Refused("invalid", refusal.message)
        # The daemon's protocol has corosync's error codes, of which none means "no quorum".
        if refusal.code in ("busy", "no_resources") and await self._lacks_quorum():
            return Refused("no_quorum", refusal.message)
        return refusal

    async def _lacks_quorum(self) -> bool:
        with trio.move_on_after(REPLY_TIMEOUT_S), suppress(TotemdClientError):
            async with open_client(self._source.socket, name=CLIENT_NAME) as daemon:
                return not (await daemon.status()).quorate
        return False

    async def _staleness(self, call: Call) -> dict[str, str]:
        """Return the header that marks a read while this node may be missing changes."""
        if call.connected_store is None:
            return {STALE: "no_quorum"} if await self._lacks_quorum() else {}
        status = await call.connected_store.status()
        return {} if status["writable"] else {STALE: status["reason"] or "behind"}

    async def _stream(self, stream: EventStream, marks: dict[str, str], send: Send) -> None:
        """Send server-sent events until an error occurs or STREAM_S has passed."""

        async def write(text: str) -> None:
            await send({"type": "http.response.body", "body": text.encode(), "more_body": bool(text)})

        await _start({"Content-Type": "text/event-stream", "X-Accel-Buffering": "no", **marks}, send)
        with trio.move_on_after(limits.STREAM_S):
            try:
                text = f"id: {stream.first_id}\n\n"
                while True:
                    await write(text)
                    text = ": keep-alive\n\n"
                    with trio.move_on_after(limits.KEEPALIVE_S):
                        ident, data = await stream.next_event()
                        text = f"id: {ident}\ndata: {json.dumps(jsonable(data))}\n\n"
            except TotemdClientError as error:
                await write(f"event: error\ndata: {bytes(error_response(error).body).decode()}\n\n")
        with trio.move_on_after(limits.KEEPALIVE_S):
            await write("")


def _prolong(timeout: trio.CancelScope, seconds: float) -> None:
    timeout.deadline = trio.current_time() + seconds


def _conditions(operation: Operation, caller: Caller, request: Request) -> Conditions:
    """Return the request's preconditions. Raise Refused if a change would ignore one."""
    conditions = Conditions(request.headers)
    if operation.method != "GET" and conditions:
        # The daemon enforces the role, but 403 takes precedence over 412.
        caller.require_role(operation.role)
        if not operation.is_conditional:
            conditions.refuse()
    return conditions


async def _start(headers: dict[str, str], send: Send) -> None:
    await send({"type": "http.response.start", "status": 200, "headers": Headers(headers).raw})


async def _send_file(file: BinaryIO, headers: dict[str, str], send: Send) -> None:
    size = file.seek(0, os.SEEK_END)
    file.seek(0)
    await _start({**headers, "Content-Length": str(size)}, send)
    with trio.move_on_after(limits.STREAM_S):
        while piece := await trio.to_thread.run_sync(file.read, limits.PIECE_BYTES):
            await send({"type": "http.response.body", "body": piece, "more_body": True})
        await send({"type": "http.response.body"})


def _download_headers(call: Call) -> dict[str, str]:
    # Content without a version is made anew for each request, so ranges of it would not fit together.
    ranges = "bytes" if "ETag" in call.headers else "none"
    kind = {"Content-Type": "application/octet-stream", "Content-Disposition": "attachment", "Accept-Ranges": ranges}
    return kind | call.headers


async def _wait_for_disconnect(request: Request) -> None:
    while (await request.receive())["type"] != "http.disconnect":
        pass


@contextmanager
def _slot(limiter: trio.CapacityLimiter) -> Iterator[None]:
    try:
        limiter.acquire_nowait()
    except trio.WouldBlock:
        raise Refused(
            "rate_limited", f"too many API requests are in progress: the limit is {limiter.total_tokens}"
        ) from None
    try:
        yield
    finally:
        limiter.release()


def _encode(result: object, call: Call) -> Response:
    if result is None:
        return Response(status_code=204, headers=call.headers)
    if isinstance(result, Download):
        return Response(result.data, headers=_download_headers(call))
    return JSONResponse(jsonable(result), headers=call.headers)
