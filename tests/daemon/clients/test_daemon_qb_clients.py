"""The libqb sockets with real connections: no client blocks the ring or other clients."""

import os
import re
import select
import shutil
import socket
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing

from probes.qb_raw import AUTHENTICATE, LOCAL_GET, REPLY, RawClient, request
from totemd.daemon.clients import qb_clients, qb_datagrams, qb_memory
from totemd.daemon.clients.qb_clients import QbClients
from totemd.daemon.clients.qb_connection import BURST_COUNT_MIN, BURST_GAP_S, REQUESTS_PER_TURN
from totemd.daemon.clients.qb_datagrams import Datagrams
from totemd.daemon.clients.qb_memory import SharedMemory, check_semaphore_support, sweep
from totemd.daemon.clients.qb_sockets import QbSockets, abstract_address
from totemd.errors import MachineError
from totemd.ipc.libqb.codec import response
from totemd.ipc.libqb.handshake import ConnectionType
from totemd.ipc.libqb.session import QbSession
from totemd.ipc.native import backlog
from totemd.ipc.native.ports import Credentials
from totemd_lab.requirements import refuse
from worlds.trio_node import TrioNode

pytestmark = pytest.mark.realtime

WAIT_S = 8.0
"""Shorter than the handshake timeout."""
OURSELVES = Credentials(os.getpid(), os.geteuid(), os.getegid())
STRANGER = Credentials(1, 4321, 4321)


class World(TrioNode):
    """A single-node ring whose "cpg" socket has a name unique to this process."""

    def __init__(self) -> None:
        super().__init__()
        self.name = f"totemd-test-{os.getpid()}-cpg"
        self.sockets = QbSockets(())
        for service in self.node.qb.offered:
            listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            listener.setblocking(False)
            listener.bind(abstract_address(self.name if service.name == "cpg" else f"{self.name}-{service.name}"))
            listener.listen(128)
            self.sockets.by_name[service.name] = listener
        self.qb = QbClients(self.node, self.sockets, self.pump, self.epoll)
        self.front = self.qb.dispatcher

    async def connect(self) -> tuple[RawClient, QbSession]:
        """Connect a client, and return it with its session."""
        before = set(self.node.qb.sessions)
        client = await trio.to_thread.run_sync(RawClient, self.name)
        assert not client.error
        (session,) = set(self.node.qb.sessions) - before
        return client, session

    def close(self) -> None:
        for listener in self.sockets.by_name.values():
            listener.close()


@asynccontextmanager
async def running() -> AsyncIterator[World]:
    world = World()
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.run)
            nursery.start_soon(world.qb.serve)
            with trio.fail_after(WAIT_S):
                while world.node.synchronizing:
                    await trio.sleep(0.01)
            yield world
            nursery.cancel_scope.cancel()
    finally:
        world.close()


def ask(client: RawClient, count: int) -> None:
    """Queue `count` requests, then notify the daemon of all of them at once."""
    for _ in range(count):
        client.put(request(LOCAL_GET), announce=False)
    client.notify(count)


async def served(session: QbSession, count: int) -> None:
    with trio.fail_after(WAIT_S):
        while session.counters.requests < count:
            await trio.sleep(0.01)


@pytest.mark.trio
async def test_many_requests_do_not_wait_for_a_client_that_does_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(qb_clients, "RETRY_S", (1000.0, 1000.0))
    async with running() as world:
        deaf, deaf_session = await world.connect()
        for _ in range(12):
            deaf_session.send_event(response(5, body=bytes(100_000)))
        assert deaf_session.has_queued
        world.pump()
        await trio.testing.wait_all_tasks_blocked()
        busy, busy_session = await world.connect()
        ask(busy, 30)
        await served(busy_session, 30)
        deaf.close()
        busy.close()


@pytest.mark.trio
async def test_client_that_does_not_read_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "CLIENT_BACKLOG_BYTES_MAX", 1_000_000)
    monkeypatch.setattr(backlog, "CLIENT_SILENCE_MAX_S", 0.0)
    async with running() as world:
        deaf, session = await world.connect()
        with trio.fail_after(WAIT_S):
            while session.closing is None:
                session.send_event(response(5, body=bytes(100_000)))
                world.pump()
                await trio.sleep(0.001)
        assert await trio.to_thread.run_sync(deaf.closed)
        assert any("was disconnected: client does not read" in line for line in world.log)
        deaf.close()


@pytest.mark.trio
async def test_client_with_a_backlog_gets_no_extra_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running() as world:
        client, session = await world.connect()
        connection = world.qb._by_session[session]
        count, turns = 2 * REQUESTS_PER_TURN, 0
        serve = connection.serve

        def noted() -> None:
            nonlocal turns
            turns += 1
            serve()

        monkeypatch.setattr(connection, "serve", noted)
        ask(client, count)
        for _ in range(5):
            client.notify()
            world.qb.dispatcher.ready(client_descriptor := connection.descriptors[0], select.EPOLLIN)
            assert client_descriptor in world.qb.dispatcher.by_descriptor
        assert turns == 1
        await served(session, count)
        client.close()


@pytest.mark.trio
@pytest.mark.parametrize(
    ("reads", "apart_s", "gathers"),
    [(False, BURST_GAP_S / 2, True), (True, BURST_GAP_S / 2, False), (False, 2 * BURST_GAP_S, False)],
)
async def test_requests_are_batched_if_the_client_does_not_wait(reads: bool, apart_s: float, gathers: bool) -> None:
    async with running() as world:
        client, session = await world.connect()
        (descriptor,), door = world.qb._by_session[session].descriptors, world.qb.dispatcher
        if not reads:
            session.send_event(response(5))
            world.pump()
        began = trio.current_time()
        with pytest.MonkeyPatch.context() as patch:
            for number in range(BURST_COUNT_MIN + 1):
                patch.setattr(door, "_clock", partial(float, began + number * apart_s))
                ask(client, 1)
                door.ready(descriptor, select.EPOLLIN)
        ask(client, 1)
        assert (descriptor not in dict(world.epoll.poll(0))) is gathers
        assert (door.listen_at < inf) is gathers
        door.listen()
        await served(session, BURST_COUNT_MIN + 2)
        client.close()


@pytest.mark.trio
async def test_clients_are_accepted_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    turns: list[int] = []
    async with running() as world, trio.open_nursery() as nursery:
        number = 0

        async def count() -> None:
            nonlocal number
            while True:
                await trio.lowlevel.checkpoint()
                number += 1

        let_in = world.qb._admit

        def noted(*arguments: Any) -> bool:
            turns.append(number)
            return let_in(*arguments)

        monkeypatch.setattr(world.qb, "_admit", noted)
        streams = []
        for _ in range(8):
            stream = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
            stream.connect(abstract_address(world.name))
            streams.append(stream)
        with trio.fail_after(WAIT_S):
            while world.qb._handshakes < len(streams):
                await trio.sleep(0.01)
        for stream in streams:
            stream.send(AUTHENTICATE.pack(-1, AUTHENTICATE.size, 12328))
        nursery.start_soon(count)
        with trio.fail_after(WAIT_S):
            for stream in streams:
                await trio.lowlevel.wait_readable(stream)
                assert REPLY.unpack(stream.recv(REPLY.size, socket.MSG_WAITALL))[2] == 0
                stream.close()
        nursery.cancel_scope.cancel()
    assert len(turns) == 8
    assert max(map(turns.count, turns)) <= 2, turns


@pytest.mark.trio
async def test_unauthorized_users_cannot_lock_others_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(qb_clients, "UNAUTHORIZED_HANDSHAKES_MAX", 3)
    monkeypatch.setattr(qb_clients, "PENDING_HANDSHAKES_MAX", 4)
    monkeypatch.setattr(qb_clients, "peer_credentials", lambda stream: STRANGER)
    async with running() as world:
        silent = []
        for _ in range(5):
            stream = await trio.to_thread.run_sync(socket.socket, socket.AF_UNIX, socket.SOCK_STREAM)
            stream.connect(abstract_address(world.name))
            silent.append(stream)
        for stream in silent[3:]:
            with trio.fail_after(WAIT_S):
                await trio.lowlevel.wait_readable(stream)
            assert stream.recv(1) == b""
        monkeypatch.setattr(qb_clients, "peer_credentials", lambda stream: OURSELVES)
        with trio.fail_after(WAIT_S):
            client, _ = await world.connect()
        client.close()
        for stream in silent:
            stream.close()


def test_datagram_flood_from_other_senders_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    received = 0

    def receive(sock: socket.socket, size: int) -> tuple[bytes, Credentials]:
        nonlocal received
        received += 1
        assert received < 1000, "no end"
        return b"flood", Credentials(1, os.geteuid() + 1, 0)

    monkeypatch.setattr(qb_datagrams, "receive_with_credentials", receive)
    datagrams = Datagrams("cpg", OURSELVES, 0, 12328)
    try:
        assert datagrams.receive() is None
    finally:
        datagrams.close()


def test_sweep_survives_invalid_pids(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(qb_memory, "DIRECTORY", tmp_path)
    kept = [f"qb-{number}-1-1-x" for number in (2**31, 2**64, "1" * 200, 0, "x", "")]
    for name in (*kept, "qb-999999999-1-1-gone"):
        (tmp_path / name).mkdir()
    assert sweep(frozenset(("cpg",))) == 1
    assert sorted(path.name for path in tmp_path.iterdir()) == sorted(kept)


def test_missing_memfd_support_is_a_clear_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(name: str) -> int:
        raise OSError(38, "Function not implemented")

    monkeypatch.setattr(qb_memory, "anonymous_file", fail)
    with pytest.raises(MachineError, match="Function not implemented"):
        check_semaphore_support()


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.parametrize("compiler", ["gcc", "musl-gcc"])
async def test_shared_memory_is_offered_only_if_posts_arrive(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, compiler: str
) -> None:
    """The daemon's semaphore functions are replaced by those of the compiler's C library."""
    if shutil.which(compiler) is None:
        refuse("needs gcc and musl-tools")
    program = tmp_path / "semaphore_call"
    subprocess.run([compiler, Path(__file__).parents[2] / "lab/semaphore_call.c", "-o", program], check=True)

    def call(name: str, memory: Any, *_: object) -> int:
        done = subprocess.run([program, name], input=memory.raw, capture_output=True, check=False)
        memory.raw = done.stdout
        return -done.returncode

    for name in ("sem_init", "sem_timedwait", "sem_trywait"):
        monkeypatch.setattr(qb_memory._LIBC, name, partial(call, name))
    version = subprocess.run(["sh", "-c", "/lib/ld-musl-*.so.1"], capture_output=True, text=True, check=False).stderr
    loses_posts = compiler == "musl-gcc" and re.search(r"Version 1\.(1\.|2\.[0-3]\b)", version) is not None
    async with running() as world:
        client, _ = await world.connect()
        client.close()
    assert client.kind == (ConnectionType.SOCKET if loses_posts else ConnectionType.SHARED_MEMORY)
    assert any("musl 1.2.4 or newer" in line for line in world.log) == loses_posts


@pytest.mark.parametrize("page_size", [4096, 16384, 65536])
def test_rings_consist_of_whole_pages(monkeypatch: pytest.MonkeyPatch, page_size: int) -> None:
    """Otherwise clients cannot map a ring buffer twice back to back, and the daemon cannot map its semaphore."""
    mapped: list[int] = []
    mmap = qb_memory._LIBC.mmap

    def noted(address: None, size: int, protection: int, flags: int, descriptor: int, offset: int) -> int:
        mapped.extend((size, offset))
        return int(mmap(address, size, protection, flags, descriptor, offset))

    monkeypatch.setattr(qb_memory, "PAGE_SIZE", page_size)
    monkeypatch.setattr(qb_memory._LIBC, "mmap", noted)
    memory = SharedMemory("cpg", OURSELVES, 0, 1_048_576)
    try:
        mapped += [path.stat().st_size for path in memory.directory.glob("*-data")]
        assert len(mapped) == 11
        assert [number % page_size for number in mapped] == [0] * 11
        assert memory.events.put(b"event")
    finally:
        memory.close()
