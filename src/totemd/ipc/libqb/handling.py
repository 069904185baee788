"""Helpers shared by the handlers of libqb requests, for reading request fields and for responding later."""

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
    """Unpack the fields of a libqb request. Raise ServiceError (INVALID_PARAM) if the request is too short.

    `message` includes the request header, so the struct `layout` must skip the header with pad bytes ("x").
    """
    demand_size(message, layout.size)
    return layout.unpack_from(message)


def c_string(field: bytes) -> bytes:
    """Return the C string in a fixed-size field. Raise ServiceError (INVALID_PARAM) if it is not NUL-terminated."""
    text, end, _ = field.partition(b"\0")
    if not end:
        raise ServiceError(Code.INVALID_PARAM, "invalid name in a libqb request: it is not NUL-terminated")
    return text


class DeferredResponse:
    """A placeholder for the response to a libqb request whose operation may finish either at once or later.

    If it finishes before the request's handler returns, the handler returns the response. Otherwise the response is
    sent to the client when it is ready.
    """

    def __init__(self, port: Port) -> None:
        self._port = port
        self._open = False
        self._answer: bytes | None = None

    def give(self, message: bytes) -> None:
        """Supply `message` as the response to the client's libqb request.

        Call this once, when the operation has finished.
        """
        # If the request's handler has already returned, the response is sent now. Otherwise it is stored for the
        # handler to return.
        if self._open:
            self._port.respond(message)
        else:
            self._answer = message

    def result_or_defer(self) -> bytes | None:
        """Return the response to a libqb request if it is ready, or None if it will be sent to the client later.

        A request handler must call this last and return the result.
        """
        self._open = True
        return self._answer
