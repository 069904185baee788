"""The TCP and HTTP health checks that totemd-services runs on highly available services."""

import os
import re
from typing import Final
from urllib.parse import urlsplit

import trio

TIMEOUT_S: Final = 3.0

_STATUS_BYTES: Final = len("HTTP/1.1 200")


async def check(url: str) -> str:
    """Run a service's health check on a tcp:// or http:// URL. Return an error message, or "" if it passes.

    A TCP check passes if the port accepts a connection. An HTTP check needs a status from 200 to 399.
    """
    cause = f"no reply within {TIMEOUT_S:g} s"
    with trio.move_on_after(TIMEOUT_S):
        try:
            cause = await _request(url)
        except (OSError, trio.BrokenResourceError) as error:
            cause = _describe(error)
    return cause and f"the check of {url} failed: {cause}"


def _describe(error: BaseException) -> str:
    if inner := error.exceptions[0] if isinstance(error, BaseExceptionGroup) else error.__cause__:
        return _describe(inner)
    number = getattr(error, "errno", None) or 0
    return os.strerror(number) if number > 0 else str(error)


async def _request(url: str) -> str:
    parts = urlsplit(url)
    async with await trio.open_tcp_stream((parts.hostname or "").encode(), parts.port or 80) as stream:
        if parts.scheme == "tcp":
            return ""
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        headers = f"Host: {parts.netloc}\r\nUser-Agent: totemd-services\r\nConnection: close\r\n"
        await stream.send_all(f"GET {target} HTTP/1.1\r\n{headers}\r\n".encode())
        reply = b""
        while len(reply) < _STATUS_BYTES and (data := await stream.receive_some()):
            reply += data
    status = re.match(rb"HTTP/1\.\d (\d{3})", reply)
    if status is None:
        return "the reply to the health check is not an HTTP/1.x response"
    return "" if 200 <= int(status[1]) < 400 else f"HTTP status {int(status[1])}"
