"""Serves one HTTP connection, without carrying out a request that can no longer be answered.

Clients take the close of a reused connection to mean that nothing was done, and send their request again.
"""

from math import inf
from typing import Any, Final, cast

import trio
from hypercorn.events import Closed
from hypercorn.trio.tcp_server import TCPServer

RESPONSE_S: Final = 1.0
"""How long a change counts as unanswered while its response is being sent to a client that does not read."""

CONNECTIONS: Final[dict[int, Connection]] = {}
"""This process's open connections, by file descriptor."""


class Connection(TCPServer):
    """Hypercorn's connection, which would still start a request that it has read while it was being closed."""

    def __init__(self, app: Any, *others: Any) -> None:
        self.is_closing = False
        """Set this before closing the connection, so that no further request is started."""
        self._changing_until = -inf

        async def unless_closing(scope: Any, receive: Any, send: Any, *_: Any) -> None:
            async def receive_request() -> Any:
                message = await receive()
                if self.is_closing:
                    return {"type": "http.disconnect"}
                # A change begins when its body is complete, so a slow sender does not count.
                if (
                    message["type"] == "http.request"
                    and not message["more_body"]
                    and scope["method"] not in ("GET", "HEAD")
                ):
                    self._changing_until = inf
                return message

            async def respond(message: Any) -> None:
                self._changing_until = min(self._changing_until, trio.current_time() + RESPONSE_S)
                await send(message)

            # Hypercorn stops the idle timer before it gets here, so the connection cannot be closed as idle later.
            if not self.is_closing:
                try:
                    await app(scope, receive_request, respond)
                finally:
                    self._changing_until = -inf

        super().__init__(cast(Any, unless_closing), *others)

    @property
    def is_changing(self) -> bool:
        """Whether a request that may change something still waits for its response."""
        return trio.current_time() < self._changing_until

    async def run(self) -> None:
        """Serve requests until the connection ends."""
        plain: Any = getattr(self.stream, "transport_stream", self.stream)
        descriptor = plain.socket.fileno()
        CONNECTIONS[descriptor] = self
        try:
            await super().run()
        finally:
            if CONNECTIONS.get(descriptor) is self:
                del CONNECTIONS[descriptor]

    async def _initiate_server_close(self) -> None:
        self.is_closing = True
        await super()._initiate_server_close()

    async def _read_data(self) -> None:
        await super()._read_data()
        # Hypercorn 0.19 would wait for the response, which a stream of events never ends.
        await self.protocol.handle(Closed())
        # Before 0.19, a connection that the client has closed would keep its descriptor until the idle timer expires.
        await self.idle_task.stop()
