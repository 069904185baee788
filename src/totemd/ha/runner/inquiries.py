"""Answers administrators' inquiries about proposed services and units' logs, and publishes the logs of failures."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from math import inf
from typing import Final, NoReturn

import anyio
from anyio.abc import TaskGroup

from totemd.client._async import connected
from totemd.client._contending import Socket
from totemd.client._files_async import AsyncFiles
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import socket_path
from totemd.files.reserved import RUNNER_ROLE
from totemd.ha.core.documents import InvalidDocument, decode, encode
from totemd.ha.core.model import (
    DEFINITIONS,
    INQUIRIES,
    LOG_QUESTION,
    QUESTION,
    Assessment,
    Definition,
    Inquiry,
    LogAnswer,
    LogInquiry,
)
from totemd.ha.logs import encode_log, log_steps
from totemd.ha.trust import root_only
from totemd.ids import NodeId

ASSESS_S: Final = 25.0
ASSESSMENTS_MAX: Final = 16
"""The number of inquiries that are examined at once."""
EXPIRY_S: Final = 60.0
"""An inquiry that a runner has seen for this long was left by a killed command."""
RETRY_S: Final = 0.5


class Inquiries:
    """A runner's side of the inquiries and failure logs. It has its own connection, so it delays no failover."""

    def __init__(
        self,
        socket: Socket,
        nodeid: NodeId,
        assess: Callable[[str, Definition], Awaitable[Assessment]],
        read_log: Callable[[LogInquiry], Awaitable[LogAnswer]],
        changed: Callable[[], object],
        failed: Callable[[TotemdClientError], object],
    ) -> None:
        """`changed` is called when `busy` may have changed, and `failed` after an error of the shared files."""
        self._socket = socket_path(socket, TOTEMD_FILES)
        self._nodeid = nodeid
        self._assess = assess
        self._read_log = read_log
        self._changed = changed
        self._failed = failed
        self._expiries: dict[str, float] = {}
        """The time at which to remove each known inquiry, by its directory."""
        self._taken: set[str] = set()
        """The inquiries that this node has answered or is answering."""
        self._logs: dict[str, bytes] = {}
        self._due = anyio.Event()
        self._slots = anyio.Semaphore(ASSESSMENTS_MAX)

    @property
    def busy(self) -> bool:
        """Whether an inquiry is open."""
        return bool(self._expiries)

    def publish_log(self, name: str, lines: Sequence[str]) -> None:
        """Store the log lines of a failure of the service `name`, in the background."""
        self._logs[name] = encode_log(lines)
        self._due.set()

    async def run(self) -> NoReturn:
        """Serve until cancelled, reconnecting as needed."""
        while True:
            with self._reporting():
                async with (
                    connected(AsyncFiles(self._socket, "inquiries", reconnect=False, role=RUNNER_ROLE)) as store,
                    store.watch(INQUIRIES) as changes,
                    anyio.create_task_group() as tasks,
                ):
                    changes.listen(lambda _: self._due.set())
                    tasks.start_soon(self._serve, store, tasks)
                    # With a listener, this only waits for the end of the connection.
                    with self._reporting():
                        await changes.next_event()
                    tasks.cancel_scope.cancel()
            self._expiries, self._taken = {}, set()
            self._changed()
            await anyio.sleep(RETRY_S)

    @contextmanager
    def _reporting(self) -> Iterator[None]:
        try:
            yield
        except TotemdClientError as error:
            self._failed(error)

    async def _serve(self, store: AsyncFiles, tasks: TaskGroup) -> None:
        while True:
            self._due, next_at = anyio.Event(), anyio.current_time() + RETRY_S
            with self._reporting():
                await self._take_inquiries(store, tasks)
                await self._remove_expired(store)
                await self._write_logs(store)
                next_at = min(self._expiries.values(), default=inf)
            with anyio.CancelScope(deadline=next_at):
                await self._due.wait()

    async def _take_inquiries(self, store: AsyncFiles, tasks: TaskGroup) -> None:
        entries = []
        with _ignoring("not_found"):
            entries = [await store.stat(INQUIRIES), *await store.list(INQUIRIES, whole=True)]
        expiry = anyio.current_time() + EXPIRY_S
        directories = [one.path for one in entries if one.path.rpartition("/")[0] == INQUIRIES]
        was_busy, self._expiries = self.busy, {path: self._expiries.get(path, expiry) for path in directories}
        self._taken.intersection_update(directories)
        trusted = {one.path for one in root_only(entries) if one.kind == "file"}
        for directory in directories:
            for name, examine in ((QUESTION, self._examine), (LOG_QUESTION, self._look_up_log)):
                if f"{directory}/{name}" in trusted and directory not in self._taken:
                    self._taken.add(directory)
                    tasks.start_soon(self._answer, store, directory, name, examine)
        if was_busy != self.busy:
            self._changed()

    async def _remove_expired(self, store: AsyncFiles) -> None:
        for directory, expiry in self._expiries.items():
            if anyio.current_time() >= expiry:
                with _ignoring("not_found", "not_empty"):
                    await store.remove(directory, whole=True)
                    await store.remove(INQUIRIES)

    async def _answer(
        self, store: AsyncFiles, directory: str, name: str, examine: Callable[[bytes], Awaitable[bytes]]
    ) -> None:
        answer = b""
        while directory in self._expiries:
            # A late answer leaves nothing behind, because its directory is gone.
            with self._reporting(), _ignoring("not_found"):
                async with self._slots:
                    answer = answer or await examine((await store.get(f"{directory}/{name}")).data or b"")
                    if answer:
                        await store.put(f"{directory}/{self._nodeid}", answer, mode=0o600)
                return
            await anyio.sleep(RETRY_S)

    async def _examine(self, question: bytes) -> bytes:
        cause = f"it took more than {ASSESS_S:g} s"
        try:
            inquiry = decode(Inquiry, question)
            with anyio.move_on_after(ASSESS_S):
                return encode(await self._assess(inquiry.name, inquiry.definition))
        except Exception as error:
            # A question must never end the runner, whose services would be killed.
            cause = str(error) or repr(error)
        return encode(Assessment(problem=f"the service could not be examined: {cause}"))

    async def _look_up_log(self, question: bytes) -> bytes:
        """Return the answer, or b"" if the question is invalid or for another node."""
        try:
            inquiry = decode(LogInquiry, question)
        except InvalidDocument:
            return b""
        return encode(await self._read_log(inquiry)) if inquiry.nodeid == self._nodeid else b""

    async def _write_logs(self, store: AsyncFiles) -> None:
        for name, data in list(self._logs.items()):
            with _ignoring("not_found", "full", "too_big"):
                # A removed service gets no log.
                await store.stat(f"{DEFINITIONS}/{name}")
                await store.change(log_steps(name, self._nodeid, data))
            if self._logs[name] is data:
                del self._logs[name]


@contextmanager
def _ignoring(*codes: str) -> Iterator[None]:
    try:
        yield
    except Refused as error:
        if error.code not in codes:
            raise
