"""A request that arrives while the server closes an idle connection is either answered or not carried out."""

import os
from functools import partial

import pytest
import trio
import trio.testing
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.trio.worker_context import WorkerContext

from totemd.web.http.connection import Connection


async def race(connection_class, is_reused, lead_ticks):
    """Let a request arrive `lead_ticks` scheduler rounds before the idle timeout. Return (carried out, answered)."""
    clock, done = trio.lowlevel.current_clock(), []

    async def application(scope, receive, send):
        done.append(scope["method"])
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})

    config = Config()
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    client = await trio.testing.open_stream_to_socket_listener(listener)
    async with listener, client, trio.open_nursery() as nursery:
        connection = connection_class(
            ASGIWrapper(application), config, WorkerContext(None), {}, await listener.accept()
        )
        nursery.start_soon(connection.run)
        if is_reused:
            await client.send_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            await client.receive_some()
        await trio.testing.wait_all_tasks_blocked()
        # Without a checkpoint, so that the server does not run yet.
        os.write(client.socket.fileno(), b"DELETE / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        for _ in range(lead_ticks):
            await trio.lowlevel.checkpoint()
        clock.jump(config.keep_alive_timeout)
        try:
            reply = await client.receive_some()
        except trio.BrokenResourceError:
            reply = b""
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    return "DELETE" in done, reply.startswith(b"HTTP/1.1 204")


@pytest.mark.parametrize("is_reused", [False, True])
def test_a_request_at_the_idle_close_is_answered_or_not_carried_out(is_reused):
    # trio runs the tasks of one round in random order.
    outcomes = {
        trio.run(partial(race, Connection, is_reused, lead_ticks), clock=trio.testing.MockClock())
        for lead_ticks in range(6)
        for _ in range(15)
    }
    assert outcomes == {(True, True), (False, False)}
