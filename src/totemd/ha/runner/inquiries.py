"""Answers administrators' inquiries about proposed services and units' logs, and publishes the logs of failures."""

import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

import anyio
from anyio.abc import TaskGroup

from totemd.client import requests
from totemd.client._async import Client, connected, open_client
from totemd.client._contending import Socket
from totemd.client._files_async import AsyncFiles
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import socket_path
from totemd.client.versions import version_in
from totemd.documents import InvalidDocument, decode, encode
from totemd.files.exposed_ring import is_exposed
from totemd.files.reserved import RUNNER_ROLE
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.inquiries import Assessment, Inquiry, LogAnswer, LogInquiry
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.model.templates import AGENTS_S, time_for_agents_s
from totemd.ha.logs import bounded, encode_log, log_steps
from totemd.ha.runner.guests.qemu.orders import Order, Reply, Verdict
from totemd.ids import NodeId
from totemd.record import replace
from totemd.redaction import masked_log
from totemd.releases import ClusterVersion
from totemd.services.questions.topics import (
    ASSESS,
    RECEIVER,
    START_RUNNER,
    TRY_GUESTS,
    UNIT_LOG,
    WANTED_FLAG,
    Caller,
    TakenQuestion,
)

ASSESS_S: Final = 25.0
ASSESSMENTS_MAX: Final = 16
"""The number of inquiries of one topic that are examined at once."""
QUEUED_S: Final = 60.0 + AGENTS_S
"""No command waits longer for an answer."""
RETRY_S: Final = 0.5


class Inquiries:
    """A runner's side of the inquiries and failure logs. It has its own connections, so it delays no failover."""

    def __init__(
        self,
        daemon_socket: Socket,
        socket: Socket,
        nodeid: NodeId,
        assess: Callable[[Inquiry], Awaitable[Assessment]],
        stored: Callable[[str], Definition],
        read_log: Callable[[LogInquiry], Awaitable[LogAnswer]],
        failed: Callable[[TotemdClientError], object],
        obey: Callable[[Order], Awaitable[Reply]],
    ) -> None:
        """`failed` is called after an error of the shared files."""
        self._socket = socket_path(socket, TOTEMD_FILES)
        self._daemon_socket = daemon_socket
        self._nodeid = nodeid
        self._stored = stored
        self._assess = assess
        self._read_log = read_log
        self._failed = failed
        self._obey = obey
        self._logs: dict[str, bytes] = {}
        self._due = anyio.Event()
        self._slots = {topic: anyio.Semaphore(ASSESSMENTS_MAX) for topic in (ASSESS, TRY_GUESTS, UNIT_LOG)}

    @property
    def busy(self) -> bool:
        """Whether the daemon has an open inquiry, or expects another."""
        return os.access(Path(socket_path(self._daemon_socket)).with_name(WANTED_FLAG), os.F_OK)

    async def cluster_version(self) -> ClusterVersion:
        """Ask the daemon, which also knows the nodes whose runners have yet to start. Raises TotemdClientError."""
        async with open_client(self._daemon_socket, name="inquiries") as daemon:
            return version_in(await daemon.status())

    def publish_log(self, name: str, lines: Sequence[str]) -> None:
        """Store the log lines of a failure of the service `name`, in the background."""
        # On-call tokens can read the file itself, so masking it for each reader would not do.
        self._logs[name] = encode_log(masked_log(bounded(lines)))
        self._due.set()

    async def run(self) -> None:
        """Serve until cancelled, reconnecting as needed."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._follow_daemon)
            tasks.start_soon(self._publish_logs)

    async def _follow_daemon(self) -> NoReturn:
        while True:
            # The lease's poll reports a missing daemon.
            with suppress(TotemdClientError):
                async with (
                    open_client(self._daemon_socket, name="inquiries") as daemon,
                    anyio.create_task_group() as tasks,
                ):
                    with suppress(TotemdClientError):
                        await self._take_questions(daemon, tasks)
                    tasks.cancel_scope.cancel()
            await anyio.sleep(RETRY_S)

    async def _take_questions(self, daemon: Client, tasks: TaskGroup) -> NoReturn:
        while True:
            question = await daemon.call(requests.question_take([*self._slots, START_RUNNER, RECEIVER]))
            tasks.start_soon(self._answer, daemon, question)

    async def _answer(self, daemon: Client, question: TakenQuestion) -> None:
        with anyio.move_on_after(QUEUED_S), suppress(TotemdClientError):
            # The ring may have lost its encryption since the start. A forged question could run a command as root.
            if is_exposed(await daemon.status()):
                return
            if question.topic == START_RUNNER:
                data = b""
            elif question.topic == RECEIVER:
                data = encode(await self._carry_out(question))
            else:
                data = await self._examine(question)
            await daemon.call(requests.question_answer(question.ident, data))

    async def _carry_out(self, question: TakenQuestion) -> Reply:
        try:
            return await self._obey(replace(decode(Order, question.data), asker=question.caller.nodeid))
        except Exception as error:
            # A question must never end the runner.
            return Reply(Verdict.FAILED, str(error) or repr(error))

    async def _publish_logs(self) -> NoReturn:
        while True:
            await self._due.wait()
            self._due = anyio.Event()
            try:
                files = AsyncFiles(self._socket, "inquiries", reconnect=False, role=RUNNER_ROLE)
                async with connected(files) as store:
                    await self._write_logs(store)
            except TotemdClientError as error:
                self._failed(error)
                self._due.set()
                await anyio.sleep(RETRY_S)

    async def _examine(self, question: TakenQuestion) -> bytes:
        async with self._slots[question.topic]:
            if question.topic == UNIT_LOG:
                return await self._look_up_log(question.data)
            return await self._try_service(question)

    async def _try_service(self, question: TakenQuestion) -> bytes:
        try:
            if question.topic == TRY_GUESTS:
                name = question.data.decode()
                inquiry = Inquiry(name, self._stored(name))
            else:
                # Only the daemon knows who asks, whatever the question says.
                is_from_root = question.caller == Caller(question.caller.nodeid)
                inquiry = replace(decode(Inquiry, question.data), is_from_root=is_from_root)
            limit_s = ASSESS_S + time_for_agents_s(inquiry.definition.resources.units)
            cause = f"it took more than {limit_s:g} s"
            with anyio.move_on_after(limit_s):
                return encode(await self._assess(inquiry))
        except Exception as error:
            # A question must never end the runner.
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
            try:
                # A removed service gets no log.
                await store.stat(f"{DEFINITIONS}/{name}")
                await store.change(log_steps(name, self._nodeid, data))
            except Refused as error:
                if error.code not in ("not_found", "full", "too_big"):
                    raise
            if self._logs[name] is data:
                del self._logs[name]
