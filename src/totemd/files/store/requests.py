"""The parts that all requests to the store have in common: their description, and the state of a connection."""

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
"""The size of one part of a long answer. The client requests the parts one by one."""

PART_ENTRIES: Final = 1000
"""In such a part at most; so many are looked at without a pause."""

Answer: TypeAlias = Mapping[str, object]
Later: TypeAlias = Callable[[Callable[[], Awaitable[None]]], None]


@record
class Request:
    """One request of the chapter."""

    name: str
    arguments: tuple[Argument, ...]
    handle: Callable[[Any, Arguments, int], Answer | Awaitable[Answer]]
    waits: bool = False
    """Whether it may take long, and so gives its answer later: the program's next requests are answered meanwhile."""
    for_root: bool = False


def optional(name: str, kind: Any, default: object = None) -> Argument:
    """Describe an argument that may be left out."""
    return Argument(name, kind, required=False, default=default)


AFTER: Final = optional("after", TEXT, "")


class Handler:
    """Base of the classes that answer one client's requests."""

    def __init__(
        self, store: FileStore, caller: Caller, session: int, later: Later, share: AbstractAsyncContextManager[object]
    ) -> None:
        self._store = store
        self._caller = caller
        self._session = session
        self._later = later
        self._share = share

    async def _do(self, operation: Operation, timeout_s: float) -> tuple[int, Outcome]:
        """Commit an operation. Ordinary users get only a few operations under way at a time."""
        async with self._share:
            self._check_quota(operation)
            return await self._store.do(operation, timeout_s)

    def _check_quota(self, operation: Operation) -> None:
        """Raise FileError if the operation would exceed a limit of the caller."""
