"""The HTTP layer without a cluster: ranges over streamed content, dates, and the default for new routes."""

import email
import io
import tracemalloc
from functools import partial
from types import SimpleNamespace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from starlette.datastructures import Headers

from totemd.client.errors import Refused
from totemd.web.api import limits, server
from totemd.web.api.operation import Call, Download, Operation
from totemd.web.callers import Caller
from totemd.web.http.conditions import Conditions, Validator, parse_date
from totemd.web.http.ranges import Selection, parse_ranges
from totemd.web.http.semantics import Semantics

pytestmark = pytest.mark.realtime


@given(st.lists(st.binary(max_size=9)), st.lists(st.integers(0, 60), min_size=2, max_size=8, unique=True))
def test_ranges_do_not_depend_on_how_the_content_is_split(pieces, edges):
    content, edges = b"".join(pieces), sorted(edges)
    pairs = list(zip(edges[::2], edges[1::2], strict=False))
    listed = ",".join(f"{start}-{stop - 1}" for start, stop in pairs)
    expected = [content[start:stop] for start, stop in pairs if start < len(content)]
    if not expected:
        with pytest.raises(Refused):
            parse_ranges(listed, len(content))
        return
    selection = Selection(parse_ranges(listed, len(content)), len(content), "application/octet-stream")
    body = b"".join(selection.take(piece) for piece in pieces if not selection.is_complete)
    assert len(body) == int(selection.headers["Content-Length"])
    parts = [body]
    if len(expected) > 1:
        message = email.message_from_bytes(f"Content-Type: {selection.headers['Content-Type']}\r\n\r\n".encode() + body)
        pieces = body.split(f"\r\n--{message.get_boundary()}".encode())[1:-1]
        parts = [piece.partition(b"\r\n\r\n")[2] for piece in pieces]
    assert parts == expected


def test_all_three_date_formats_are_understood():
    for text in ("Sun, 06 Nov 1994 08:49:37 GMT", "Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994"):
        assert parse_date(text) == 784111777
        assert parse_date(f"{text}, {text}") is None


@given(
    st.sampled_from(["If-Match", "If-Unmodified-Since"]),
    st.text('W/"*, \t-012\xb2\xff') | st.text(st.characters(max_codepoint=255)),
)
def test_an_arbitrary_precondition_never_permits_a_change(name, value):
    if value != "*":
        with pytest.raises(Refused):
            Conditions(Headers({name: value})).check(Validator(987654, 10**18))


class Zeros(io.RawIOBase):
    """A large file that takes no space, and counts what is read."""

    def __init__(self, size):
        self.size, self.position = size, 0

    def seek(self, offset, whence=0):
        self.position = self.size if whence else offset
        return self.position

    def read(self, most):
        piece = bytes(min(most, self.size - self.position))
        self.position += len(piece)
        return piece


def ask(monkeypatch, operation, method, **headers):
    """Send a request to an API that has only `operation`. Return the status, the headers and the body's length."""
    api, reply = server.Api(SimpleNamespace(socket="/nonexistent"), None), SimpleNamespace(size=0, is_complete=False)

    async def authenticate(request):
        return Caller("ci", "admin", "secret")

    async def receive():
        return {"type": "http.request"}

    async def send(message):
        assert not reply.is_complete
        if "status" in message:
            reply.status, reply.headers = message["status"], Headers(raw=message["headers"])
        else:
            reply.size, reply.is_complete = reply.size + len(message.get("body", b"")), not message.get("more_body")

    monkeypatch.setattr(server, "OPERATIONS", [operation])
    monkeypatch.setattr(api, "authenticate", authenticate)
    raw = Headers({name.replace("_", "-"): value for name, value in headers.items()}).raw
    scope = {
        "type": "http",
        "method": method,
        "path": "/api/v1/x",
        "raw_path": b"",
        "query_string": b"",
        "headers": raw,
    }
    trio.run(partial(Semantics(api, api.has_route, checks_changes=True), scope, receive, send))
    assert reply.is_complete
    return reply


def test_a_large_download_needs_little_memory_and_is_read_only_as_far_as_needed(monkeypatch):
    files, size = [], 100 * 2**20

    async def download(call: Call) -> Download:
        files.append(Zeros(size))
        call.set_etag(7)
        return Download(files[-1])

    operation = Operation("GET", "/x", "status", download)
    for method, headers, status, length in (
        ("HEAD", {}, 200, 0),
        ("GET", {"Range": "bytes=5-14"}, 206, 10),
        ("GET", {"If_None_Match": '"7"'}, 304, 0),
    ):
        reply = ask(monkeypatch, operation, method, **headers)
        assert (reply.status, reply.size, files[-1].position) == (status, length, limits.PIECE_BYTES)
    tracemalloc.start()
    try:
        reply = ask(monkeypatch, operation, "GET")
        assert tracemalloc.get_traced_memory()[1] < 8 * limits.PIECE_BYTES
    finally:
        tracemalloc.stop()
    assert (reply.size, reply.headers["Content-Length"]) == (size, str(size))
    assert all(file.closed for file in files)


@pytest.mark.parametrize("headers", [{"If_Match": "*"}, {"If_None_Match": "*"}, {"Content_Range": "bytes 0-0/1"}])
def test_a_handler_that_knows_no_preconditions_is_not_called(monkeypatch, headers):
    calls = []

    async def change(call: Call) -> None:
        calls.append(call)

    operation = Operation("PUT", "/x", "status", change)
    assert (ask(monkeypatch, operation, "PUT", **headers).status in (400, 412), calls) == (True, [])
    assert (ask(monkeypatch, operation, "PUT").status, len(calls)) == (204, 1)
