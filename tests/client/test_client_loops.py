"""Typical asyncio and trio applications, which use their event loop's own timeouts, tasks and exceptions."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from fake_daemon import SILENCE, FakeConnection, FakeDaemon, FakeRefusal, Frame, echo_group
from totemd.client import ConnectionLost, Delivered, MembersChanged, Refused, open_client

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[FakeDaemon]:
    with FakeDaemon(tmp_path / "socket") as daemon:
        echo_group(daemon)
        yield daemon


def test_asyncio(daemon: FakeDaemon) -> None:
    async def main() -> None:
        async with open_client(daemon.path) as client, client.join("g") as group:
            assert isinstance(await asyncio.wait_for(group.next_event(), 5), MembersChanged)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(group.next_event(), 0.02)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.02):
                    await group.next_event()
            # Call the client from the application's own tasks.
            await asyncio.gather(*(group.multicast(b"%d" % number) for number in range(3)))
            async with asyncio.TaskGroup() as tasks:
                found = [tasks.create_task(group.next_event()) for _ in range(3)]
                assert (await client.status()).quorate
            assert [task.result().data for task in found if isinstance(task.result(), Delivered)] == [b"0", b"1", b"2"]

    asyncio.run(main(), debug=True)


def test_a_task_of_asyncio_that_is_cancelled_leaves_its_group(daemon: FakeDaemon) -> None:
    async def member(joined: asyncio.Event) -> None:
        async with open_client(daemon.path) as client, client.join("g") as group:
            joined.set()
            async for _ in group:
                pass

    async def main() -> None:
        joined = asyncio.Event()
        task = asyncio.create_task(member(joined))
        await joined.wait()
        task.cancel("enough")
        with pytest.raises(asyncio.CancelledError):
            await task
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())
    assert daemon.seen[-1] == ("cpg_leave", {"group": b"g"})


def test_trio(daemon: FakeDaemon) -> None:
    async def main() -> None:
        async with open_client(daemon.path) as client, client.join("g") as group:
            assert isinstance(await group.next_event(), MembersChanged)
            with pytest.raises(trio.TooSlowError), trio.fail_after(0.02):
                await group.next_event()
            with trio.move_on_after(0.02) as scope:
                try:
                    await group.next_event()
                except trio.Cancelled:
                    scope.shield = True
                    assert (await client.status()).quorate
                    raise
            assert scope.cancelled_caught
            async with trio.open_nursery() as nursery:
                nursery.start_soon(group.multicast, b"x")
            assert isinstance(await group.next_event(), Delivered)

    trio.run(main)


@pytest.mark.parametrize("run", [lambda main: asyncio.run(main()), trio.run], ids=["asyncio", "trio"])
def test_exceptions_are_not_wrapped_in_groups(daemon: FakeDaemon, run) -> None:  # type: ignore[no-untyped-def]
    daemon.on("expected", FakeRefusal("invalid_param", "too few"))

    def stop(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        connection.close()
        return SILENCE

    daemon.handlers["nodes"] = stop

    async def own() -> None:
        async with open_client(daemon.path) as client, client.join("g"):
            raise KeyError("the program's")

    async def refused() -> None:
        async with open_client(daemon.path) as client, client.join("g"):
            await client.expected(1)

    async def lost() -> None:
        async with open_client(daemon.path) as client, client.join("g"):
            await client.nodes()

    for main, kind in ((own, KeyError), (refused, Refused), (lost, ConnectionLost)):
        with pytest.raises(kind):
            run(main)
