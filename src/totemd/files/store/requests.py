"""Common code for client requests to totemd-files: the definition of a request type, and the handlers' base class."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final, TypeAlias

from totemd.files.core.entry import DIRECTORY, FILE, LINK
from totemd.files.core.operations import Operation
from totemd.files.core.rights import Caller
from totemd.files.core.state import Outcome
from totemd.files.store.arguments import (
    TEXT,
)
from totemd.files.store.store import FileStore
from totemd.ipc.native.arguments import Argument, Arguments
from totemd.record import record

KINDS: Final = {FILE: "file", DIRECTORY: "directory", LINK: "link"}

PART_BYTES: Final = 512 * 1024
"""The size of one page of a long reply. The client requests the pages one by one."""

PART_ENTRIES: Final = 1000
"""Maximum number of files or locks in one page of a listing. It limits how long building a page blocks other work."""

Answer: TypeAlias = Mapping[str, object]
Later: TypeAlias = Callable[[Callable[[], Awaitable[None]]], None]


@record
class Request:
    """The definition of one type of client request: its name, arguments and handler (see protocol/, chapter
    "Files").
    """

    name: str
    arguments: tuple[Argument, ...]
    handle: Callable[[Any, Arguments, int], Answer | Awaitable[Answer]]
    waits: bool = False
    """Whether the handler may have to wait, for example for other nodes. Later requests are then answered out of
    order.
    """
    for_root: bool = False


def optional(name: str, kind: Any, default: object = None) -> Argument:
    """Return the definition of an optional request argument, with its type and default value."""
    return Argument(name, kind, required=False, default=default)


AFTER: Final = optional("after", TEXT, "")


class Handler:
    """Base class for the request handlers of totemd-files. An instance serves one client connection."""

    def __init__(
        self, store: FileStore, caller: Caller, session: int, spawn: Later, limiter: AbstractAsyncContextManager[object]
    ) -> None:
        self._store = store
        self._caller = caller
        self._session = session
        self._spawn = spawn
        self._limiter = limiter

    async def _commit(self, operation: Operation, timeout_s: float) -> tuple[int, Outcome]:
        """Send a client's file or lock operation to all replicas, and wait until a majority has it on disk.

        Return the operation's sequence number and result. Unprivileged clients share a limit on concurrent operations,
        and first wait for a free slot.
        """
        async with self._limiter:
            self._check_quota(operation)
            return await self._store.do(operation, timeout_s)

    def _check_quota(self, operation: Operation) -> None:
        """Raise FileError if the operation would exceed a per-user quota. Subclasses override this; the default
        allows all.
        """
