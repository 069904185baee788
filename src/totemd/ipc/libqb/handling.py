"""Helpers shared by the libqb front ends: reading request fields, and deferred responses."""

from struct import Struct
from typing import Any

from totemd.errors import Code, ServiceError
from totemd.ipc.libqb.api import Port


def demand_size(message: bytes, size: int) -> None:
    """Raise ServiceError (INVALID_PARAM) if the request is shorter than `size` bytes."""
    if len(message) < size:
        raise ServiceError(
            Code.INVALID_PARAM, f"truncated libqb request: {len(message)} bytes, expected at least {size}"
        )


def fields(layout: Struct, message: bytes) -> tuple[Any, ...]:
    """Unpack a request with a `layout` that skips the header. ServiceError: INVALID_PARAM (too short)."""
    demand_size(message, layout.size)
    return layout.unpack_from(message)


def c_string(field: bytes) -> bytes:
    """Return a field's bytes up to the first NUL. ServiceError: INVALID_PARAM (there is no NUL)."""
    text, end, _ = field.partition(b"\0")
    if not end:
        raise ServiceError(Code.INVALID_PARAM, "invalid name in a libqb request: it is not NUL-terminated")
    return text


class DeferredResponse:
    """A response that may be produced while its request is being handled, or at any later time."""

    def __init__(self, port: Port) -> None:
        self._port = port
        self._open = False
        self._answer: bytes | None = None

    def give(self, message: bytes) -> None:
        """Supply the response to a libqb request. Call this once.

        If the request's handler has already returned, the response is sent now; otherwise the handler returns it.
        """
        if self._open:
            self._port.respond(message)
        else:
            self._answer = message

    def result_or_defer(self) -> bytes | None:
        """Return the response if it is already available. Otherwise return None, and let `give` send it to the client
        later.

        A request handler calls this last and returns the result.
        """
        self._open = True
        return self._answer
