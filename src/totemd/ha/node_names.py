"""The names of the nodes, for the reasons that a runner records."""

from contextlib import suppress
from typing import Final

import anyio

from totemd.client import open_client
from totemd.client.errors import TotemdClientError
from totemd.ids import NodeId
from totemd.naming import node_name

REFRESH_S: Final = 30.0
"""A node can be renamed without a change of the membership."""


class NodeNames:
    """Keeps the names at hand, since a takeover must not wait for them."""

    def __init__(self, socket: str | None = None) -> None:
        self._socket = socket
        self._names: dict[NodeId, str] = {}
        self._due = anyio.Event()

    def label(self, nodeid: NodeId) -> str:
        """Return a node's name, or "node 5" if none is known."""
        return node_name(nodeid, self._names.get(nodeid))

    def refresh(self) -> None:
        """Have the names read again now."""
        self._due.set()

    async def run(self) -> None:
        """Ask the daemon from time to time."""
        while True:
            self._due = anyio.Event()
            with anyio.move_on_after(REFRESH_S):
                with suppress(TotemdClientError, OSError):
                    async with open_client(self._socket, name="services") as client:
                        self._names = {node.nodeid: node.name for node in await client.nodes()}
                await self._due.wait()
