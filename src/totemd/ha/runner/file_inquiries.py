"""Finds the questions in the shared files, and writes this runner's answers beside them.

Released programs ask this way: those of 0.3.0 always, and those of 0.4.0 if a member runs corosync.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from math import inf
from typing import Final

import anyio
from anyio.abc import TaskGroup

from totemd.client._files_async import AsyncFiles
from totemd.client.errors import Refused
from totemd.files.trust import root_only
from totemd.ha.core.model.paths import INQUIRIES, LOG_QUESTION, QUESTION
from totemd.ids import NodeId
from totemd.services.questions.topics import ASSESS, UNIT_LOG

EXPIRY_S: Final = 60.0
"""An inquiry that a runner has seen for this long was left by a killed command."""
RETRY_S: Final = 0.5


class FileInquiries:
    """`examine` returns the answer for a topic and a question, or b"" for none. `reporting` handles errors."""

    def __init__(
        self,
        nodeid: NodeId,
        examine: Callable[[str, bytes], Awaitable[bytes]],
        changed: Callable[[], object],
        reporting: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._nodeid = nodeid
        self._examine = examine
        self._changed = changed
        self._reporting = reporting
        self._expiries: dict[str, float] = {}
        """The time at which to remove each known inquiry, by its directory."""
        self._taken: set[str] = set()
        """The inquiries that this node has answered or is answering."""

    @property
    def busy(self) -> bool:
        """Whether an inquiry is open."""
        return bool(self._expiries)

    async def look(self, store: AsyncFiles, tasks: TaskGroup) -> float:
        """Start to answer new inquiries. Return when to look again, unless the directory changes before."""
        await self._take_inquiries(store, tasks)
        await self._remove_expired(store)
        return min(self._expiries.values(), default=inf)

    def disconnected(self) -> None:
        """Forget all inquiries."""
        self._expiries, self._taken = {}, set()
        self._changed()

    async def _take_inquiries(self, store: AsyncFiles, tasks: TaskGroup) -> None:
        entries = []
        with ignoring("not_found"):
            entries = [await store.stat(INQUIRIES), *await store.list(INQUIRIES, whole=True)]
        expiry = anyio.current_time() + EXPIRY_S
        directories = [one.path for one in entries if one.path.rpartition("/")[0] == INQUIRIES]
        was_busy, self._expiries = self.busy, {path: self._expiries.get(path, expiry) for path in directories}
        self._taken.intersection_update(directories)
        trusted = {one.path for one in root_only(entries) if one.kind == "file"}
        for directory in directories:
            for name, topic in ((QUESTION, ASSESS), (LOG_QUESTION, UNIT_LOG)):
                if f"{directory}/{name}" in trusted and directory not in self._taken:
                    self._taken.add(directory)
                    tasks.start_soon(self._answer, store, directory, name, topic)
        if was_busy != self.busy:
            self._changed()

    async def _remove_expired(self, store: AsyncFiles) -> None:
        for directory, expiry in self._expiries.items():
            if anyio.current_time() >= expiry:
                with ignoring("not_found", "not_empty"):
                    await store.remove(directory, whole=True)
                    await store.remove(INQUIRIES)

    async def _answer(self, store: AsyncFiles, directory: str, name: str, topic: str) -> None:
        answer = b""
        while directory in self._expiries:
            # A late answer leaves nothing behind, because its directory is gone.
            with self._reporting(), ignoring("not_found"):
                answer = answer or await self._examine(topic, (await store.get(f"{directory}/{name}")).data or b"")
                if answer:
                    await store.put(f"{directory}/{self._nodeid}", answer, mode=0o600)
                return
            await anyio.sleep(RETRY_S)


@contextmanager
def ignoring(*codes: str) -> Iterator[None]:
    """Suppress refusals with these codes."""
    try:
        yield
    except Refused as error:
        if error.code not in codes:
            raise
