"""The event loop under trio, with fake components: scheduling order and absence of starvation."""

import os
import select
import threading
from collections.abc import Callable, Iterator
from math import inf
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from totemd.daemon import driver as driver_module
from totemd.daemon.driver import Driver
from totemd.daemon.stalls import Stalls
from totemd.host import loop as loop_module
from totemd.host.loop import Loop, watching_epoll

pytestmark = pytest.mark.realtime

WAIT_S = 5.0
FLOOD = 40


class Bare:
    """Fakes for the node and the loop's other dependencies. A write to `token` simulates a token visit."""

    def __init__(self) -> None:
        self.deadline = inf
        self.did: list[object] = []
        self.epoll = select.epoll()
        self.token_descriptor, self.token = os.pipe()
        self.epoll.register(self.token_descriptor, select.EPOLLIN)
        self.by_descriptor: dict[int, object] = {}
        self.unsent: list[bytes] = []
        self.with_output: dict[object, None] = {}
        self.resumable: dict[object, None] = {}
        self.unannounced: dict[object, None] = {}
        self.busy = False
        self.listen_at = inf
        sequencing, membership = SimpleNamespace(wanted=False, deadline=inf), SimpleNamespace(merge_deadline=inf)
        self.ring = SimpleNamespace(core=SimpleNamespace(sequencing=sequencing, membership=membership))
        self.api = self
        self.backlog = SimpleNamespace(over_limit=False)
        self.on_token: Callable[[], None] = lambda: None
        self.on_client: Callable[[], None] = lambda: None
        self.stall_lines: list[str] = []
        self.stalls = Stalls(self.stall_lines.append)
        me, nobody = cast(Any, self), cast(Any, NoClients())
        self.driver = Driver(
            me, me, nobody, me, self.epoll, self.stalls, trio.current_time, busy_poll_s=0.0, waited_s=float
        )
        self.loop = Loop(self.driver, self.epoll)

    def flush(self) -> None:
        pass

    def next_deadline(self) -> float:
        return self.deadline

    def handle_timer(self, now: float) -> None:
        self.did.append("timer")
        self.deadline = inf

    def carries_messages(self, descriptor: int) -> bool:
        return False

    def wake_for_messages(self, wake: bool) -> None:
        raise AssertionError("tokens alone must not start batching")

    def has_all_up_to(self, seq: int) -> bool:
        return True

    def receive(self, *arguments: object, **more: object) -> tuple[list[object], bool]:
        return [(os.read(self.token_descriptor, 1), "")], True

    def receive_datagrams(self, datagrams: list[object], now: float, *, exhausted: bool) -> None:
        self.did.append("token")
        self.on_token()

    def ready(self, descriptor: int, events: int) -> None:
        self.did.append(descriptor)
        self.on_client()

    def add_clients(self) -> list[int]:
        """Add clients that are always readable."""
        ends = [os.eventfd(1) for _ in range(FLOOD)]
        for end in ends:
            self.by_descriptor[end] = None
            self.epoll.register(end, select.EPOLLIN)
        return ends

    def close(self) -> None:
        self.epoll.close()
        for descriptor in (self.token_descriptor, self.token, *self.by_descriptor):
            os.close(descriptor)


class NoClients:
    busy = False
    by_descriptor: tuple[int, ...] = ()


@pytest.fixture
def bare() -> Iterator[Bare]:
    made = Bare()
    yield made
    made.close()


@pytest.fixture(params=["nested", "blind"])
def seeing(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the test both with and without access to trio's epoll descriptor."""
    if request.param == "blind":
        monkeypatch.setattr(loop_module, "watching_epoll", lambda descriptor: -1)


@pytest.mark.trio
@pytest.mark.usefixtures("seeing")
async def test_trio_tasks_get_scheduled(bare: Bare, nursery: trio.Nursery) -> None:
    await nursery.start(bare.loop.run)
    with trio.fail_after(WAIT_S):
        await trio.sleep(0.02)
        assert await trio.to_thread.run_sync(lambda: 5) == 5
        token, event = trio.lowlevel.current_trio_token(), trio.Event()
        threading.Thread(target=token.run_sync_soon, args=(event.set,)).start()
        await event.wait()
    nursery.cancel_scope.cancel()


@pytest.mark.trio
@pytest.mark.usefixtures("seeing")
async def test_a_handler_can_wake_a_task(bare: Bare, nursery: trio.Nursery) -> None:
    await nursery.start(bare.loop.run)
    event = trio.Event()
    bare.on_token = event.set
    await trio.to_thread.run_sync(os.write, bare.token, b"t")
    with trio.fail_after(WAIT_S):
        await event.wait()
    assert bare.did == ["token"]
    started = trio.Event()

    async def task() -> None:
        started.set()

    bare.on_token = lambda: nursery.start_soon(task)
    await trio.to_thread.run_sync(os.write, bare.token, b"t")
    with trio.fail_after(WAIT_S):
        await started.wait()
    nursery.cancel_scope.cancel()


@pytest.mark.trio
@pytest.mark.usefixtures("seeing")
async def test_timer_of_the_node(bare: Bare, nursery: trio.Nursery) -> None:
    await nursery.start(bare.loop.run)
    # Set the deadline from a task, as happens when a client is accepted.
    bare.deadline = trio.current_time() + 0.02
    bare.driver.pump()
    with trio.fail_after(WAIT_S):
        while "timer" not in bare.did:
            await trio.sleep(0.01)
    assert bare.did == ["timer"]
    nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_loop_continues_after_a_spurious_task_wakeup(bare: Bare, nursery: trio.Nursery) -> None:
    """Like a client socket that becomes writable and is filled in the same turn.

    If trio went to sleep then, the ring would stall.
    """
    awaited, goes_on = os.eventfd(0), trio.Event()
    turns = [lambda: os.eventfd_write(awaited, 1), lambda: os.eventfd_read(awaited), goes_on.set]
    bare.on_token = lambda: turns.pop(0)()
    nursery.start_soon(trio.lowlevel.wait_readable, awaited)
    await nursery.start(bare.loop.run)
    await trio.sleep(0.01)
    os.write(bare.token, b"ttt")
    with trio.fail_after(WAIT_S):
        await goes_on.wait()
    nursery.cancel_scope.cancel()
    trio.lowlevel.notify_closing(awaited)
    os.close(awaited)


@pytest.mark.trio
async def test_a_postponed_deadline_does_not_fire(bare: Bare, nursery: trio.Nursery) -> None:
    # The token must arrive before the deadline, even on a busy host.
    due_s = 0.5
    bare.deadline = trio.current_time() + due_s

    def move() -> None:
        bare.deadline += WAIT_S

    bare.on_token = move
    await nursery.start(bare.loop.run)
    await trio.to_thread.run_sync(os.write, bare.token, b"t")
    await trio.sleep(due_s + 0.03)
    assert bare.did == ["token"]
    nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_a_handler_exception_propagates_from_the_run(bare: Bare) -> None:
    def fail() -> None:
        raise ZeroDivisionError

    bare.on_token = fail
    os.write(bare.token, b"t")
    with pytest.raises(BaseExceptionGroup) as raised, trio.fail_after(WAIT_S):
        await bare.loop.run()
    assert raised.group_contains(ZeroDivisionError)
    # trio keeps running after the loop has failed.
    await trio.sleep(0.01)


@pytest.mark.trio
async def test_the_token_does_not_wait_for_all_clients(bare: Bare, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each turn handles the token first, and no client is served twice before all have been served."""
    monkeypatch.setattr(driver_module, "CLIENTS_TURN_S", 0.0)
    clients = bare.add_clients()
    for _ in range(FLOOD):
        os.write(bare.token, b"t")
        bare.driver.serve(0.0)
    assert bare.did[::2] == ["token"] * FLOOD
    assert sorted(cast(list[int], bare.did[1::2])) == clients


@pytest.mark.trio
async def test_tasks_get_scheduled_during_a_flood(bare: Bare, nursery: trio.Nursery) -> None:
    bare.add_clients()
    os.write(bare.token, b"t")
    bare.receive = lambda *arguments, **more: ([], True)  # type: ignore[method-assign]  # it is never read
    await nursery.start(bare.loop.run)
    with trio.fail_after(WAIT_S):
        for _ in range(5):
            await trio.to_thread.run_sync(lambda: None)
            await trio.sleep(0.001)
    nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_client_that_ended_in_the_same_turn_is_not_served(bare: Bare) -> None:
    clients = bare.add_clients()
    gone = bare.by_descriptor

    def end_all() -> None:
        bare.by_descriptor = {}

    bare.on_client = end_all
    bare.driver.serve(0.0)
    assert bare.did == [min(clients)]
    bare.by_descriptor = gone


@pytest.mark.trio
async def test_stalls_are_counted_and_logged_with_a_rate_limit(bare: Bare) -> None:
    bare.stalls.bound_s = 0.0
    for _ in range(3):
        os.write(bare.token, b"t")
        bare.driver.serve(0.0)
    counted = bare.stalls.statistics()["count"]
    assert isinstance(counted, int)
    assert counted >= 3
    (line,) = bare.stall_lines
    assert "an event loop stall delayed ring traffic for" in line


def test_watching_epoll_finds_the_epoll_of_a_descriptor() -> None:
    descriptor = os.eventfd(0)
    try:
        assert watching_epoll(descriptor) == -1
        with select.epoll() as epoll:
            epoll.register(descriptor)
            assert watching_epoll(descriptor) == epoll.fileno()
    finally:
        os.close(descriptor)
