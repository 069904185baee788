"""Serves one HTTP connection, without carrying out a request that can no longer be answered."""

from typing import Any, cast

from hypercorn.trio.tcp_server import TCPServer


class Connection(TCPServer):
    """Hypercorn's connection, which would still start a request that it has read while closing for idleness.

    Clients take such a close to mean that nothing was done, and send the request again.
    """

    def __init__(self, app: Any, *others: Any) -> None:
        self._is_closing = False

        async def unless_closing(*request: Any) -> None:
            # Hypercorn stops the idle timer before it gets here, so the connection cannot be closed as idle later.
            if not self._is_closing:
                await app(*request)

        super().__init__(cast(Any, unless_closing), *others)

    async def _initiate_server_close(self) -> None:
        self._is_closing = True
        await super()._initiate_server_close()
