"""The ASGI layer that applies HTTP's rules to every route, so that no route can ignore a precondition or a range."""

from collections.abc import Callable, Collection
from typing import Final

import trio
from starlette.applications import Starlette
from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import Response
from starlette.routing import Match
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from totemd.client.errors import Refused
from totemd.web.api.errors import error_response
from totemd.web.api.limits import DISCARD_BYTES_MAX, DISCARD_S
from totemd.web.guard import PROBES
from totemd.web.http.conditions import Conditions, digest, field, parse_date
from totemd.web.http.ranges import Selection, parse_ranges

READS: Final = ("GET", "HEAD")
_METHODS: Final = (*READS, "PUT", "PATCH", "POST", "DELETE")


class Semantics:
    """Answers OPTIONS and unknown methods, evaluates conditional and range reads, and refuses what nobody would honour.

    `has_route` tells whether `app` serves a scope's method and path. A conditional change must be atomic, so only `app`
    can evaluate it. Unless `checks_changes` promises that, it is refused.
    """

    def __init__(self, app: ASGIApp, has_route: Callable[[Scope], bool], *, checks_changes: bool = False) -> None:
        self._app = app
        self._has_route = has_route
        self._checks_changes = checks_changes

    @classmethod
    def around(cls, app: Starlette) -> Semantics:
        """Wrap the routes of a Starlette application."""
        return cls(app, lambda scope: any(route.matches(scope)[0] is Match.FULL for route in app.routes))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        receive, send = _reading_whole_body(receive, send)
        if not self._has_route(scope):
            await self._answer_other_method(scope, receive, send)
        else:
            headers = Headers(scope=scope)
            try:
                _check_headers(scope["method"], headers)
                conditions = Conditions(headers)
                if scope["method"] not in READS and not self._checks_changes:
                    conditions.refuse()
            except Refused as refusal:
                await error_response(refusal)(scope, receive, send)
                return
            if scope["method"] in READS:
                with trio.CancelScope() as unneeded:
                    await self._app(scope, receive, _Read(scope, conditions, send, unneeded.cancel).send)
            else:
                await self._app(scope, receive, send)

    async def _answer_other_method(self, scope: Scope, receive: Receive, send: Send) -> None:
        is_options, app = scope["method"] == "OPTIONS", self._app
        methods: Collection[str] = [one for one in _METHODS if self._has_route({**scope, "method": one})]
        if is_options and scope["path"] == "*":
            methods = _METHODS
        allowed = ", ".join([*methods, "OPTIONS"])

        async def send_with_allow(message: Message) -> None:
            if methods and message["type"] == "http.response.start":
                MutableHeaders(scope=message)["Allow"] = allowed
            await send(message)

        if is_options and scope["path"] in PROBES:
            # HAProxy checks with OPTIONS by default, so the status must be the verdict.
            scope = {**scope, "method": "GET"}
        elif methods and is_options:
            app = Response(status_code=204)
        elif methods:
            app = error_response(Refused("method_not_allowed", f"this path supports only {allowed}"))
        await app(scope, receive, send_with_allow)


def _reading_whole_body(receive: Receive, send: Send) -> tuple[Receive, Send]:
    """Wrap both, so that the unread rest of the request's body is discarded before the response starts.

    Otherwise the server would close the connection, and a client that is still sending would not see the refusal.
    """
    has_more = True

    async def receive_noting() -> Message:
        nonlocal has_more
        message = await receive()
        has_more = bool(message.get("more_body"))
        return message

    async def send_after_body(message: Message) -> None:
        if has_more and message["type"] == "http.response.start":
            with trio.move_on_after(DISCARD_S):
                discarded = 0
                while has_more and discarded <= DISCARD_BYTES_MAX:
                    discarded += len((await receive_noting()).get("body", b""))
        await send(message)

    return receive_noting, send_after_body


def _check_headers(method: str, headers: Headers) -> None:
    """Raise Refused for a header that gives the request a meaning which no route implements."""
    if "Content-Range" in headers:
        raise Refused("bad_request", "Content-Range is not supported: an upload cannot be resumed, so send all of it")
    if (field(headers, "Content-Encoding") or "identity").lower() != "identity":
        raise Refused("unsupported_encoding", "Content-Encoding is not supported: send the body uncompressed")
    if (field(headers, "Expect") or "100-continue").lower() != "100-continue":
        raise Refused("expectation_failed", "the only supported value of Expect is 100-continue")
    for name in () if method in READS else ("Range", "If-Range", "If-Modified-Since"):
        if name in headers:
            raise Refused("bad_request", f"nothing was changed, because {name} applies only to GET: omit the header")


class _Read:
    """Turns a route's 200 response to GET or HEAD into what the request's preconditions and Range call for.

    The content passes through piece by piece. `stop` cancels the route once the rest is not needed.
    """

    def __init__(self, scope: Scope, conditions: Conditions, send: Send, stop: Callable[[], None]) -> None:
        self._scope = scope
        self._conditions = conditions
        self._send = send
        self._stop = stop
        self._start: Message | None = None
        self._selection: Selection | None = None
        self._is_done = False

    async def send(self, message: Message) -> None:
        """Take the route's next ASGI message."""
        if message["type"] == "http.response.start" and message["status"] == 200:
            self._start = message
            return
        if message["type"] != "http.response.body":
            await self._send(message)
            return
        piece, is_last = message.get("body", b""), not message.get("more_body")
        if self._start is not None:
            start, self._start = self._start, None
            await self._begin(start, piece if is_last else None)
        if not self._is_done:
            selection = self._selection
            piece = selection.take(piece) if selection else piece
            if self._scope["method"] == "HEAD":
                await self._send_body(b"", True)
            else:
                await self._send_body(piece, is_last or bool(selection and selection.is_complete))
        if self._is_done and not is_last:
            self._stop()

    async def _send_body(self, piece: bytes, is_last: bool) -> None:
        self._is_done = is_last
        await self._send({"type": "http.response.body", "body": piece, "more_body": not is_last})

    async def _begin(self, start: Message, whole: bytes | None) -> None:
        headers = MutableHeaders(scope=start)
        if whole is not None and "Content-Length" in headers:
            headers.setdefault("ETag", f'"{digest(whole)}"')
        headers.setdefault("Accept-Ranges", "bytes" if "ETag" in headers and "Content-Length" in headers else "none")
        try:
            if self._conditions.is_not_modified(headers.get("ETag"), parse_date(headers.get("Last-Modified"))):
                kept = [(name, value) for name, value in headers.raw if not name.startswith(b"content-")]
                await self._send({**start, "status": 304, "headers": kept})
                await self._send_body(b"", True)
                return
            self._selection = self._select(headers)
        except Refused as refusal:
            error = error_response(refusal)
            if error.status_code == 416:
                error.headers["Content-Range"] = f"bytes */{headers['Content-Length']}"
            await self._send({**start, "status": error.status_code, "headers": error.raw_headers})
            await self._send_body(bytes(error.body), True)
            return
        if self._selection:
            start["status"] = 206
            headers.update(self._selection.headers)
        await self._send(start)

    def _select(self, headers: MutableHeaders) -> Selection | None:
        request = Headers(scope=self._scope)
        unit, _, listed = (field(request, "Range") or "").partition("=")
        # For an unknown unit the RFC demands the whole content, and the status 200 tells the client so.
        if unit.lower() != "bytes" or self._scope["method"] != "GET":
            return None
        # A date in If-Range never matches, because the content can change twice within its second.
        if field(request, "If-Range") not in (None, headers.get("ETag")):
            return None
        if headers["Accept-Ranges"] != "bytes":
            # curl would take 416 to mean that its partial download is complete.
            raise Refused("bad_request", "Range is not supported here, because the content differs with each request")
        size = int(headers["Content-Length"])
        spans = parse_ranges(listed, size)
        return Selection(spans, size, headers.get("Content-Type", "application/octet-stream")) if spans else None
