"""The Unix socket server of totemd-files: accepts clients, identifies their users, and dispatches their requests."""

import os
import resource
import socket
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext, suppress
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Final, cast

import trio

from totemd.errors import BadFrame
from totemd.files.core.errors import FileError, NotCurrent, OutcomeUnknown
from totemd.files.core.operations import STEPS_MAX
from totemd.files.core.rights import Caller
from totemd.files.core.survey import Flood
from totemd.files.reserved import WEB_FEATURE
from totemd.files.store.admission import Hello, Hooks
from totemd.files.store.callers import caller_with, is_privileged, peer_credentials, peer_pid
from totemd.files.store.interface import CHANGE, READ_FEATURES, Interface, find_request
from totemd.files.store.locks.requests import ACQUIRE, LOCK_FEATURES, LOCK_REQUESTS, USER_LOCKS_MAX
from totemd.files.store.locks.users import LockUsers
from totemd.files.store.locks.waits import LockWaits
from totemd.files.store.outbox import Outbox
from totemd.files.store.readiness import Readiness
from totemd.files.store.receipts import Receipts
from totemd.files.store.requests import Answer, Request
from totemd.files.store.secrets.eraser import Eraser
from totemd.files.store.store import FileStore
from totemd.files.store.verification import Verification
from totemd.files.store.watching import RecentEvents, follow_with_stamps
from totemd.host.connection_holders import SPARE_CONNECTIONS, Holders
from totemd.host.listener import Listener
from totemd.host.shortage.sockets import accept
from totemd.host.shortage.threads import in_thread
from totemd.host.shortage.tracebacks import format_traceback
from totemd.ipc.native.arguments import BadRequest, shown
from totemd.ipc.native.frames import Frame, FrameBounds, FrameDecoder, encode_frame
from totemd.limits import FILES_BUFFER_BYTES
from totemd.measures import ConnectionUsage, LockUser
from totemd.record import replace

PROTOCOL: Final = 1
SOCKET_NAME: Final = "files.sock"

CONNECTIONS_MAX: Final = 900
"""Maximum number of connections of all unprivileged users. Only the descriptors limit those of root."""

DESCRIPTORS_WANTED: Final = 4096
DESCRIPTORS_RESERVED: Final = 64
"""The descriptors that clients may not use up, because the replica's files need them."""

USER_CONNECTIONS_MAX: Final = 300
"""Maximum number of connections per unprivileged user. Each worker of a blocking server takes three or more."""

REQUESTS_MAX: Final = 64
"""Maximum number of unanswered requests per client. Further requests wait.

Lock requests do not count, so that waiting ones never hold up a renewal. `LockWaits` limits them.
"""

LARGE_BYTES: Final = 16 * 1024
"""The size in bytes above which a request from an unprivileged client counts as large.

To limit memory use, nothing more is read from the client until its large request has been answered.
"""

REQUEST_BURST_MAX: Final = 16
"""Maximum number of one client's requests that are answered in a row before other clients get a turn."""

BURST_S: Final = 0.005
"""Ends such a row early, if the requests are expensive."""

HELLO_S: Final = 10.0
"""Seconds that a newly connected client has to send its handshake message."""

GOODBYE_S: Final = 0.2
"""How long to wait for a client's socket to accept the final error message before closing the connection."""

CHANGES_MAX: Final = 16
"""How many file changes and lock acquisitions may be in progress at once; further ones wait.

The limit applies to each unprivileged user.
"""

LARGE_CHANGES_MAX: Final = 8
"""How many large changes all such users together may have in progress. Small ones then still find a place."""

FLOOD_BYTES: Final = 4 * 1024 * 1024
"""A process floods the store if its changes that wait for their turn cost this much."""

PROGRAMS_NAMED_MAX: Final = 3
PROGRAM_CHARS_MAX: Final = 40

BOUNDS: Final = FrameBounds(array_entries_max=STEPS_MAX, map_entries_max=16)

_RECEIVE_BYTES: Final = 256 * 1024

_LOCK_REQUESTS: Final = frozenset(request.name for request in LOCK_REQUESTS)

Job = Callable[[], Awaitable[None]]


class Server:
    """The Unix socket server of totemd-files, which accepts local clients and answers their requests."""

    def __init__(self, store: FileStore, directory: Path, version: str, hooks: Hooks) -> None:
        """Bind the socket. Raise MachineError if it is already in use."""
        self._store = store
        self._listener = Listener(directory / SOCKET_NAME)
        self._version = version
        self._hooks = hooks
        self._incarnation = os.urandom(8).hex()
        self._recent = RecentEvents(store)
        follow_with_stamps(store, directory)
        self._verification = Verification(store)
        self._waits = LockWaits(store)
        self._receipts = Receipts(directory)
        self._connections: Counter[int] = Counter()
        """The number of connections, by uid."""
        self._holders = Holders(_room_for_connections())
        store.connection_usage = self._fullest_limit
        # It keeps such users from starving replication with many reads.
        self._read_lock = trio.Lock()
        """Shared by all unprivileged clients, so that only one of their read requests runs at a time."""
        self._changes: dict[int, trio.Semaphore] = defaultdict(lambda: trio.Semaphore(CHANGES_MAX))
        self._large_changes = trio.Semaphore(LARGE_CHANGES_MAX)
        self._processes: dict[int, tuple[int, int]] = {}
        """The pid and uid of each session."""
        store.flood = self._flood
        self._users: dict[int, str] = {}
        """The user of each unprivileged session."""
        self._lock_users = LockUsers()
        store.lock_users = self._users_near_lock_limit

    async def run(self) -> None:
        """Accept connections until cancelled."""
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._verification.run)
                nursery.start_soon(Eraser(self._store).run)
                await self._store.wait_until_readable()
                while True:
                    nursery.start_soon(self._serve, await accept(self._listener.socket), nursery.start_soon)
        finally:
            self._listener.close()

    async def _serve(self, client: socket.socket, spawn: Callable[[Job], None]) -> None:
        (uid, gid), pid = peer_credentials(client), peer_pid(client)
        refusal = f"refused a new one from uid {uid}" if self._is_at_user_limit(uid) else self._holders.admit(pid, uid)
        if refusal:
            error = {"code": "no_resources", "message": f"too many connections to totemd-files: {refusal}"}
            with client, suppress(OSError):
                client.send(encode_frame({"error": error}))
            return
        self._connections[uid] += 1
        # Receipts outlive this process, so the number is random. It stays below the tickets.
        session = int.from_bytes(os.urandom(8)) >> 3 | 1
        self._receipts.open_connections.add(session)
        self._processes[session] = pid, uid
        try:
            connection = _Connection(
                client,
                self._store.readiness,
                self._waits,
                None if is_privileged(uid) else self._read_lock,
                self._large_changes,
            )
            # Name lookups may go over the network, so they run in a thread.
            caller = await in_thread(caller_with, uid, gid, abandon_on_cancel=True)
            if await connection.handshake(self._welcome(caller, session)):
                self._holders.greeted(pid, uid, connection.client)
                if not caller.is_root:
                    self._users[session] = caller.user
                    self._lock_users.connected(caller.user)
                limiter: AbstractAsyncContextManager[object] = nullcontext() if caller.is_root else self._changes[uid]
                interface = Interface(
                    self._store,
                    caller,
                    session,
                    connection.outbox,
                    self._recent,
                    spawn,
                    limiter,
                    self._waits,
                    self._receipts,
                    self._hooks,
                    connection.hello,
                )
                await self._serve_requests(connection, interface, caller)
        except OSError:
            # The client has disconnected.
            pass
        finally:
            self._receipts.open_connections.discard(session)
            del self._processes[session]
            self._users.pop(session, None)
            self._holders.closed(pid, uid)
            self._connections[uid] -= 1
            if not self._connections[uid]:
                del self._connections[uid]
                self._changes.pop(uid, None)
            client.close()

    def _fullest_limit(self) -> ConnectionUsage:
        usages = [self._holders.usage()]
        if users := [uid for uid, _ in self._connections.most_common() if not is_privileged(uid)]:
            usages.append(self._holders.usage_by(f"uid {users[0]}", users[0].__eq__, USER_CONNECTIONS_MAX))
            usages.append(self._holders.usage_by("unprivileged users", set(users).__contains__, CONNECTIONS_MAX))
        return max(usages, key=lambda usage: usage.open / usage.limit)

    def _flood(self) -> Flood | None:
        waiting: Counter[tuple[int, int]] = Counter()
        if self._store.replica is not None:
            for session, process in self._processes.items():
                waiting[process] += self._store.replica.pending.turns.cost_of(session)
        (pid, uid), cost_bytes = max(waiting.items(), key=lambda pair: pair[1], default=((0, 0), 0))
        return Flood(pid, self._holders.name_of(pid, uid), cost_bytes) if cost_bytes >= FLOOD_BYTES else None

    def _users_near_lock_limit(self) -> tuple[LockUser, ...]:
        replica = self._store.replica
        if replica is None:
            return ()
        found = self._lock_users.near_limit(self._store.state.locks.all(), replica.identity.life, USER_LOCKS_MAX)
        return tuple(replace(each, programs=self._programs_of(each.user)) for each in found)

    def _programs_of(self, user: str) -> str:
        """Name the processes of a user that have the most connections, and among equals the oldest."""
        processes = Counter(self._processes[session] for session, owner in self._users.items() if owner == user)
        largest = [process for process, _ in processes.most_common(PROGRAMS_NAMED_MAX)]
        return ", ".join(f"{self._holders.name_of(pid, uid)[:PROGRAM_CHARS_MAX]} (pid {pid})" for pid, uid in largest)

    def _is_at_user_limit(self, uid: int) -> bool:
        unprivileged = sum(number for user, number in self._connections.items() if not is_privileged(user))
        return not is_privileged(uid) and (
            unprivileged >= CONNECTIONS_MAX or self._connections[uid] >= USER_CONNECTIONS_MAX
        )

    async def _serve_requests(self, connection: _Connection, interface: Interface, caller: Caller) -> None:
        try:
            await connection.run(interface)
        except* OSError:
            # The client has disconnected.
            pass
        except* Exception as errors:
            # A bug triggered by one client must not affect the others.
            text = format_traceback(errors)
            self._store.log("error", f"internal error in totemd, closed a connection of user {caller.user}: {text}")
        finally:
            interface.ended()

    def _welcome(self, caller: Caller, session: int) -> Frame:
        return {
            "hello": {
                "protocol": PROTOCOL,
                "server": "totemd-files",
                "version": self._version,
                "nodeid": self._store.nodeid,
                "cluster_name": "",
                "incarnation": self._incarnation,
                "features": [*READ_FEATURES, *LOCK_FEATURES, WEB_FEATURE],
                "user": caller.user,
                "session": self._receipts.session(session),
            }
        }


def _room_for_connections() -> int:
    """Raise the process's limit on descriptors if it is low, and return how many connections fit within it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < (wanted := min(hard, DESCRIPTORS_WANTED)):
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            soft = wanted
    return max(1, soft - DESCRIPTORS_RESERVED - SPARE_CONNECTIONS)


class _Connection:
    def __init__(
        self,
        client: socket.socket,
        readiness: Readiness,
        waits: LockWaits,
        read_lock: AbstractAsyncContextManager[object] | None,
        large_changes: trio.Semaphore,
    ) -> None:
        """Set up a client connection on the socket `client`.

        `read_lock` is the lock that serializes the read requests of unprivileged users; None for a privileged user.
        """
        self.outbox = Outbox()
        self.client = ""
        """The name in the client's hello."""
        self.hello = Hello()
        self._socket = client
        self._readiness = readiness
        self._waits = waits
        self._large_changes = large_changes
        self._is_trusted = read_lock is None
        self._read_lock = read_lock or nullcontext()
        self._frame_bytes = 0
        """The size in bytes of the last frame received from the client."""
        self._interface: Interface | None = None
        """The handler that answers a privileged client's requests as soon as they are read from the socket.

        This fast path avoids waking a trio task. None for unprivileged clients, whose requests always go through a
        task.
        """
        self._wakeup = trio.Event()
        """An event that wakes the connection's trio task when the socket's read callback has work for it."""
        self._postponed: Frame | None = None
        """A client request that the socket's read callback has decoded but could not answer at once; otherwise None.

        The trio task that serves this connection handles it next.
        """
        self._fault: Exception | None = None
        self._has_ended = False
        self._writing = trio.Lock()
        self._decoder = FrameDecoder(BOUNDS)
        self._unanswered = trio.Semaphore(REQUESTS_MAX)
        self._uncounted = 0
        """The number of replies under way whose requests have already given up their place in `_unanswered`."""
        self._is_gone = False
        self._between_frames = True
        self._nursery: trio.Nursery | None = None

    async def send_frame(self, frame: Frame) -> None:
        """Write a frame to the client directly, bypassing the output queue."""
        await self._write(encode_frame(frame))

    async def _write(self, data: bytes) -> None:
        async with self._writing:
            self._between_frames = False
            rest = memoryview(data)
            while rest := rest[self._send(rest) :]:
                await trio.lowlevel.wait_writable(self._socket)
            self._between_frames = True

    def _send(self, data: bytes | memoryview) -> int:
        """Send without blocking, and return the number of bytes accepted. May raise OSError."""
        try:
            return self._socket.send(data)
        except BlockingIOError:
            return 0

    async def handshake(self, welcome: Frame) -> bool:
        """Perform the handshake with a client. Return False if the client's hello is invalid or too late."""
        with trio.move_on_after(HELLO_S):
            while (frame := await self._receive()) is not None:
                hello = frame.get("hello")
                if isinstance(hello, dict) and hello.get("protocol") == PROTOCOL:
                    self.hello = Hello.parse(hello)
                    self.client = self.hello.client
                    await self.send_frame(welcome)
                    return True
                refusal = {
                    "code": "protocol",
                    "message": f"the first frame must be a hello with protocol version {PROTOCOL}",
                    "supported": [PROTOCOL],
                }
                await self.send_frame({"error": refusal})
                return False
        return False

    async def _receive(self) -> Frame | None:
        """Wait for the client's next message and return it; None when the connection ends.

        Requests that the socket's read callback has already answered are not returned.
        """
        while True:
            try:
                frame, self._postponed = self._postponed or self._take(), None
            except BadFrame as error:
                await self._send_final_frame({"error": {"code": "bad_frame", "message": str(error)}})
                return None
            if frame is not None:
                return frame
            if self._has_ended:
                return None
            self._wakeup = trio.Event()
            self._readiness.register(self._socket.fileno(), self._on_readable)
            try:
                await self._wakeup.wait()
            finally:
                self._readiness.unregister(self._socket.fileno())
            if self._fault is not None:
                raise self._fault

    def _take(self) -> Frame | None:
        """Return the next complete frame, or None. Raise BadFrame if it is malformed."""
        buffered = self._decoder.buffered_bytes
        frame = self._decoder.take()
        self._frame_bytes = buffered - self._decoder.buffered_bytes
        return frame

    def _on_readable(self) -> None:
        """Handle incoming data or a disconnect."""
        try:
            data = self._socket.recv(2 * FILES_BUFFER_BYTES if self._is_trusted else _RECEIVE_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        try:
            if not data:
                self._has_ended = True
            elif self._answer_on_fast_path(data):
                return
        except Exception as error:
            self._fault = error
        self._wakeup.set()

    def _answer_on_fast_path(self, data: bytes) -> bool:
        """Buffer `data` from the client, and answer its complete requests at once, without waking a trio task.

        Return False if some requests could not be answered this way and are left for the connection's task.
        """
        self._decoder.append(data)
        if self._interface is None:
            return not self._decoder.has_frame
        ends_at = monotonic() + BURST_S
        for _ in range(REQUEST_BURST_MAX):
            if not self._decoder.has_frame:
                return True
            if not self._unanswered.value or not self.outbox.has_room or monotonic() > ends_at:
                return False
            try:
                frame = self._take()
            except BadFrame:
                # The task gets the same error again and reports it.
                return False
            assert frame is not None
            self._unanswered.acquire_nowait()
            request = self._parse_request(frame)
            if request is not None and not self._answer_now(self._interface, *request):
                self._unanswered.release()
                self._postponed = frame
                return False
        return not self._decoder.has_frame

    async def run(self, interface: Interface) -> None:
        """Answer requests until the client disconnects."""
        self._interface = interface if self._is_trusted else None
        try:
            async with trio.open_nursery() as nursery:
                interface.tasks = self._nursery = nursery
                nursery.start_soon(self._write_answers)
                try:
                    await self._read_requests(interface, nursery)
                finally:
                    self._nursery = None
                nursery.cancel_scope.cancel()
        except* trio.Cancelled:
            await self._send_final_frame(
                {"event": "closing", "data": {"reason": "totemd-files is stopping or restarting"}}
            )
            raise

    async def _read_requests(self, interface: Interface, nursery: trio.Nursery) -> None:
        while (frame := await self._receive()) is not None:
            if self._decoder.has_frame or not self._unanswered.value:
                # Yield to other tasks.
                await self._unanswered.acquire()
            else:
                self._unanswered.acquire_nowait()
            await self.outbox.room()
            request = self._parse_request(frame)
            if request is not None:
                await self._dispatch(interface, *request, nursery)

    async def _send_final_frame(self, frame: Frame) -> None:
        with trio.move_on_after(GOODBYE_S, shield=True):
            async with self._writing:
                if not self._between_frames:
                    return
            await self.send_frame(frame)

    async def _write_answers(self) -> None:
        while True:
            data, is_answer = await self.outbox.take()
            await self._write(data)
            if is_answer:
                self._answered()

    def _answered(self) -> None:
        if self._uncounted:
            self._uncounted -= 1
        else:
            self._unanswered.release()

    def _parse_request(self, frame: Frame) -> tuple[int, Request, Mapping[object, object]] | None:
        """Return a frame's request id, request type and arguments.

        If the request is invalid, send the client an error and return None.
        """
        ident, given = frame.get("id"), frame.get("with")
        try:
            if type(ident) is not int:
                raise BadRequest(f'the request field "id" is {shown(ident)}; it must be an integer')
            if given is not None and not isinstance(given, dict):
                raise BadRequest(f'the request field "with" is {shown(given)}; it must be a map of arguments')
            return ident, find_request(frame.get("do")), given or {}
        except BadRequest as error:
            self._answer(ident if type(ident) is int else 0, error={"code": "bad_request", "message": str(error)})
            return None

    def _answer_now(self, interface: Interface, ident: int, request: Request, given: Mapping[object, object]) -> bool:
        """Try to handle a client's request at once, without starting a trio task.

        If the request needs a task, do nothing and return False.
        """
        if request.waits:
            return request.name == CHANGE and interface.change_on_fast_path(given, ident, partial(self._reply, ident))
        interface.answer_at_once(request, given, ident, partial(self._reply, ident), self._resume, self._start)
        return True

    def _start(self, job: Job) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(job)

    def _resume(self, read: Callable[[], None]) -> None:
        """Run a read that had to wait. Like any other, it needs room for its reply, and its turn."""

        async def in_turn() -> None:
            while True:
                await self.outbox.room()
                async with self._read_lock:
                    if self.outbox.has_room:
                        read()
                        return

        if self._is_trusted and self.outbox.has_room:
            read()
        else:
            self._start(in_turn)

    async def _dispatch(
        self,
        interface: Interface,
        ident: int,
        request: Request,
        given: Mapping[object, object],
        nursery: trio.Nursery,
    ) -> None:
        if not request.waits:
            async with self._read_lock:
                self._answer_now(interface, ident, request, given)
        elif request.name in _LOCK_REQUESTS and self._frame_bytes <= LARGE_BYTES:
            self._begin_lock_request(interface, ident, request, given, nursery)
        elif not self._answer_now(interface, ident, request, given):
            if self._frame_bytes > LARGE_BYTES and not self._is_trusted:
                async with self._large_changes if request.name == CHANGE else nullcontext():
                    await self._answer_later(interface, ident, request, given)
            else:
                nursery.start_soon(self._answer_later, interface, ident, request, given)

    def _begin_lock_request(
        self, interface: Interface, ident: int, request: Request, given: Mapping[object, object], nursery: trio.Nursery
    ) -> None:
        caller = interface.caller

        async def finish(answer: Awaitable[Answer]) -> None:
            value: Answer | FileError
            try:
                value = await answer
            except FileError as error:
                value = error
            finally:
                self._waits.dismiss(request.name, caller)
            self._uncounted += 1
            self._reply(ident, value)
            if self._is_gone and request.name == ACQUIRE and isinstance(value, Mapping):
                interface.release_untold(str(given["name"]), cast("int", value["token"]))

        try:
            self._waits.admit(request.name, caller)
            try:
                answer = interface.answer(request, given, ident)
            except BaseException:
                self._waits.dismiss(request.name, caller)
                raise
        except (FileError, BadRequest) as error:
            self._reply(ident, error)
        else:
            assert not isinstance(answer, Mapping)
            self._unanswered.release()
            nursery.start_soon(finish, answer)

    async def _answer_later(
        self, interface: Interface, ident: int, request: Request, given: Mapping[object, object]
    ) -> None:
        try:
            value = interface.answer(request, given, ident)
            self._reply(ident, value if isinstance(value, Mapping) else await value)
        except (FileError, BadRequest) as error:
            self._reply(ident, error)

    def _reply(self, ident: int, value: Answer | FileError | BadRequest) -> None:
        if isinstance(value, OutcomeUnknown):
            self._answer(ident, error={"code": value.code, "message": str(value), "change": value.change})
        elif isinstance(value, NotCurrent):
            self._answer(ident, error={"code": value.code, "message": str(value), "detail": "stale"})
        elif isinstance(value, FileError):
            self._answer(ident, error={"code": value.code, "message": str(value)})
        elif isinstance(value, BadRequest):
            self._answer(ident, error={"code": "bad_request", "message": str(value)})
        else:
            self._answer(ident, ok=value)

    def _answer(self, ident: int, **fields: object) -> None:
        try:
            data = encode_frame({"id": ident, **fields})
        except BadFrame as error:
            data = encode_frame({"id": ident, "error": {"code": "too_big", "message": str(error)}})
        if self.outbox.is_idle and self._between_frames:
            try:
                sent = self._send(data)
            except OSError:
                # The client has disconnected, which the reading side will notice.
                sent, self._is_gone = len(data), True
            if sent == len(data):
                self._answered()
                return
            self._between_frames = not sent
            data = data[sent:]
        self.outbox.answer(data)
