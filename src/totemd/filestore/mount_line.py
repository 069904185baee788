"""One of the mount's connections to the store: a request, and its answer.

The client's own connection can do much more, and is not compiled.
"""

import select
import time
from typing import Final, TypeVar

from totemd.client._blocking_connection import open_socket
from totemd.client.errors import CannotConnect, ConnectionLost, ProtocolError, TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import ClientProtocol, Incoming, Reply
from totemd.client.requests import Request

T = TypeVar("T")

_RECEIVE_BYTES: Final = 120 * 1024
"""For more the C library would ask the kernel for memory each time."""


class Line:
    """For one thread at a time. After any error but a refusal it has to be closed."""

    def __init__(self, where: str, timeout_s: float) -> None:
        """CannotConnect."""
        self._socket = open_socket(where, TOTEMD_FILES, timeout_s)
        self._socket.setblocking(False)
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)
        self._protocol = ClientProtocol("mount", TOTEMD_FILES)
        try:
            self._exchange(self._protocol.hello(), timeout_s)
        except TotemdClientError as error:
            self.close()
            raise CannotConnect(where, f"the store at {where} did not let us in: {error}") from None

    def call(self, request: Request[T], timeout_s: float) -> T:
        """Its answer. TotemdClientError."""
        ident, frame = self._protocol.request(request)
        reply = self._exchange(frame, timeout_s)
        if not isinstance(reply, Reply) or reply.id != ident:
            raise ProtocolError("the store says what nobody has asked for")
        if reply.error is not None:
            raise reply.error
        return request.decode(reply.value)

    def _exchange(self, frame: bytes, timeout_s: float) -> Incoming:
        deadline = time.monotonic() + timeout_s
        try:
            self._send(frame, deadline)
            while (incoming := self._protocol.take()) is None:
                self._wait(deadline)
                data = self._socket.recv(_RECEIVE_BYTES)
                if not data:
                    raise self._protocol.ended()
                self._protocol.append(data)
        except OSError as error:
            raise self._protocol.ended(error.strerror or str(error)) from None
        return incoming

    def _send(self, frame: bytes, deadline: float) -> None:
        # Nothing waits in the socket, for all that was sent before has been answered.
        sent = self._socket.send(frame)
        if sent < len(frame):
            self._socket.settimeout(max(deadline - time.monotonic(), 1e-3))
            self._socket.sendall(memoryview(frame)[sent:])
            self._socket.setblocking(False)

    def _wait(self, deadline: float) -> None:
        if not self._poll.poll(max(0.0, deadline - time.monotonic()) * 1000):
            raise ConnectionLost("the store does not answer")

    def close(self) -> None:
        """End it."""
        self._socket.close()
