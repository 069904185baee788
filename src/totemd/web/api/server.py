"""Serves API requests: routing, rate limits, authentication, and the encoding of results and event streams."""

import json
import re
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from functools import cache, partial
from hashlib import sha256
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from totemd.client._background import in_background
from totemd.client.errors import ConnectionLost, Refused, TotemdClientError
from totemd.presentation.render import jsonable
from totemd.web.api import configuration, derived, files, limits, management, monitoring, services
from totemd.web.api.arguments import read_arguments
from totemd.web.api.errors import error_response
from totemd.web.api.openapi import openapi_document
from totemd.web.api.operation import PREFIX, Call, Download, EventStream, Operation
from totemd.web.callers import Caller, bearer_token, identify
from totemd.web.logins import Logins
from totemd.web.source import Source

_WRITTEN: Final = (
    *monitoring.OPERATIONS,
    *management.OPERATIONS,
    *configuration.OPERATIONS,
    *files.OPERATIONS,
    *services.OPERATIONS,
)
OPERATIONS: Final = (*_WRITTEN, *derived.endpoints(_WRITTEN))


@cache
def _pattern(path: str) -> re.Pattern[str]:
    """Compile a path template. {name} matches one segment, and {name*} the rest of the path."""
    path = re.sub(r"\{(\w+)\}", r"(?P<\1>[^/]+)", path)
    return re.compile(PREFIX + re.sub(r"\{(\w+)\*\}", r"(?P<\1>.+)", path), re.DOTALL)


@cache
def _document() -> str:
    return json.dumps(openapi_document(OPERATIONS))


class Api:
    """The ASGI application that serves all paths under /api/."""

    def __init__(self, source: Source, logins: Logins) -> None:
        self._source = source
        self._logins = logins
        self._by_address = limits.RateLimiter()
        self._by_secret = limits.RateLimiter()
        self._requests = trio.CapacityLimiter(limits.REQUESTS_MAX)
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
            caller = await identify(secret, self._logins, self._source.socket)
        if not known:
            self._by_secret.allows(digest, now)
        return caller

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
        path, method = request.scope["path"], "GET" if request.method == "HEAD" else request.method
        if (method, path) == ("GET", f"{PREFIX}/openapi.json"):
            return Response(_document(), media_type="application/json")
        matches = {each.method: (each, match) for each in OPERATIONS if (match := _pattern(each.path).fullmatch(path))}
        if not matches:
            raise Refused("not_found", f"unknown API path: see {PREFIX}/openapi.json")
        if method not in matches:
            allowed = ", ".join(matches)
            response = error_response(Refused("method_not_allowed", f"this path supports only {allowed}"))
            response.headers["Allow"] = allowed
            return response
        operation, match = matches[method]
        request.scope["path_params"] = match.groupdict()
        caller = await self.authenticate(request)
        with _slot(self._streams if operation.waits else self._requests):
            return await self._run(operation, caller, request, send)

    async def _run(self, operation: Operation, caller: Caller, request: Request, send: Send) -> Response | None:
        arguments = await read_arguments(operation, request)
        try:
            with trio.fail_after(limits.REQUEST_TIMEOUT_S) as timeout:
                async with AsyncExitStack() as resources:
                    if operation.waits:
                        until = partial(_wait_for_disconnect, request)
                        await resources.enter_async_context(in_background(trio.sleep_forever, until=until))
                    call = Call(caller, self._source, resources)
                    result = await operation.handle(call, **arguments)
                    if not isinstance(result, EventStream):
                        return _encode(result, call)
                    timeout.deadline = float("inf")
                    await self._stream(result, request, send)
            return None
        except Refused as refusal:
            # The request is well-formed here, so the daemon or the store has rejected one of its values.
            raise Refused("invalid" if refusal.code == "bad_request" else refusal.code, refusal.message) from None
        except (trio.TooSlowError, ConnectionLost) as error:
            text = str(error) or f"no reply within {limits.REQUEST_TIMEOUT_S:g} s"
            if operation.method == "GET":
                raise Refused("unavailable", text) from None
            raise Refused("open", f"the outcome is unknown: {text}") from None

    async def _stream(self, stream: EventStream, request: Request, send: Send) -> None:
        """Send server-sent events until an error occurs or STREAM_S has passed."""

        async def write(text: str) -> None:
            await send({"type": "http.response.body", "body": text.encode(), "more_body": bool(text)})

        headers = [(b"content-type", b"text/event-stream"), (b"x-accel-buffering", b"no")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        with trio.move_on_after(limits.STREAM_S):
            try:
                text = f"id: {stream.first_id}\n\n"
                while request.method != "HEAD":
                    await write(text)
                    text = ": keep-alive\n\n"
                    with trio.move_on_after(limits.KEEPALIVE_S):
                        ident, data = await stream.next_event()
                        text = f"id: {ident}\ndata: {json.dumps(jsonable(data))}\n\n"
            except TotemdClientError as error:
                await write(f"event: error\ndata: {bytes(error_response(error).body).decode()}\n\n")
        with trio.move_on_after(limits.KEEPALIVE_S):
            await write("")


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
        return Response(status_code=204)
    if isinstance(result, Download):
        headers = {"Content-Disposition": "attachment", **call.headers}
        return Response(result.data, headers=headers, media_type="application/octet-stream")
    return JSONResponse(jsonable(result), headers=call.headers)
