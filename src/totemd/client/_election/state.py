"""Access to the state of a leader election: a shared file that names the leader, and one cpg group per candidate."""

import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Final
from zlib import crc32

import anyio

from totemd.client import requests
from totemd.client._address import address
from totemd.client._async import open_client
from totemd.client._contending import Socket
from totemd.client._files_async import AsyncFiles, files_async_at, open_files_async
from totemd.client._plans import ANSWER_S
from totemd.client.errors import CannotConnect, ConnectionLost, Refused, Rejected
from totemd.client.files import ELECTION_GROUPS, TOTEMD_FILES
from totemd.documents import InvalidDocument, decode
from totemd.ids import NodeId
from totemd.ownership.rules import OwnerRecord

CLIENT_NAME: Final = "election"


class ElectionState:
    """Read access to one leader election, whose current leader is recorded in the shared file `path`."""

    def __init__(self, path: str, socket: Socket, files_socket: Socket) -> None:
        # All spellings of a path must give the same prefix, or candidates would take a live leader for absent.
        # The store follows no links, and rejects "..". Elections that share a checksum do not disturb each other.
        self.path = "/" + "/".join(name for name in path.split("/") if name not in ("", "."))
        self.prefix = ELECTION_GROUPS + b"%08x/" % crc32(self.path.encode())
        """The common prefix of the candidates' cpg group names. Each candidate appends its own unique id."""
        self.socket = address(socket)
        self.files_socket = address(files_socket, TOTEMD_FILES)

    async def probe(self) -> tuple[NodeId, OwnerRecord | None, int]:
        """Check that this process can reach totemd and read the shared file that names the election's leader.

        Return (local node id, file content, file version). The content is None if the file does not exist.
        """
        with anyio.move_on_after(ANSWER_S):
            async with (
                open_client(self.socket, name=CLIENT_NAME) as client,
                files_async_at(self.files_socket, CLIENT_NAME) as store,
            ):
                await client._persist(requests.cpg_members(self.prefix))
                return client.welcome.nodeid, *await self.read(store)
        raise ConnectionLost(f"totemd or totemd-files did not answer within {ANSWER_S:g} s")

    def is_denied(self, error: Refused | CannotConnect) -> bool:
        """Return whether `probe` failed with `error` because this user lacks permission."""
        if isinstance(error, Refused):
            return error.code == "access"
        try:
            os.stat(self.socket)
        except OSError as failure:
            return isinstance(failure, PermissionError)
        return not os.access(self.socket, os.W_OK, effective_ids=True)

    async def probe_store(self) -> tuple[OwnerRecord | None, int]:
        """Read the election's file without asking the daemon."""
        async with files_async_at(self.files_socket, CLIENT_NAME) as store:
            return await self.read(store)

    async def why_stale(self, *, stale: bool) -> str:
        """Raise NotCurrent if this node may have missed an election. With `stale`, return the reason's code, or ""."""
        async with open_files_async(self.files_socket, name=CLIENT_NAME) as store:
            return (await store.stat("/", stale=stale)).stale

    async def read(self, store: AsyncFiles) -> tuple[OwnerRecord | None, int]:
        """Read the shared file that names the election's leader, and return (decoded content, file version).

        Return (None, 0) if the file does not exist. Raise Refused if the file cannot be decoded.
        """
        try:
            entry = await store.get(self.path)
        except Refused as error:
            if error.code == "not_found":
                return None, 0
            raise
        found, version = self.parse({self.path: (entry.version, entry.data or b"")})
        if found is None:
            raise self.foreign_file()
        return found, version

    def parse(self, files: Mapping[str, tuple[int, bytes]]) -> tuple[OwnerRecord | None, int]:
        """Decode the shared file that names the election's leader, and return (decoded content, file version).

        `files` maps paths to (version, bytes). The content is None if the file is missing or invalid.
        """
        version, data = files.get(self.path, (0, b""))
        with suppress(InvalidDocument):
            return decode(OwnerRecord, data), version
        return None, version

    def foreign_file(self) -> Refused:
        """Return the error to raise if the file that should name the election's leader contains something else."""
        return Rejected("invalid", f"{self.path} is not a leader election file: remove it, or choose another path")
