"""A request that arrives while the server closes its connection is either answered or not carried out."""

import inspect
import os
import re
from functools import partial

import pytest
import trio
import trio.testing
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext

from totemd.web.connection_quota import ConnectionQuota
from totemd.web.http.connection import Connection

pytestmark = [pytest.mark.realtime, pytest.mark.libraries, pytest.mark.slow]


@pytest.mark.parametrize("name", [name for name in vars(Connection) if re.match("_[a-z]", name)])
def test_hypercorn_calls_the_private_methods_that_we_override(name):
    assert f"self.{name}(" in inspect.getsource(TCPServer)


async def race(closer, is_reused, lead_ticks):
    """Let a request arrive `lead_ticks` scheduler rounds before the close. Return (carried out, answered)."""
    clock, done = trio.lowlevel.current_clock(), []

    async def application(scope, receive, send):
        # The API reads a request to its end before it acts. Other routes may not.
        if closer != "quota" or (await receive())["type"] == "http.request":
            done.append(scope["method"])
        await trio.lowlevel.checkpoint()
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})

    config = Config()
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    client = await trio.testing.open_stream_to_socket_listener(listener)
    async with listener, client, trio.open_nursery() as nursery:
        connection = Connection(application, config, WorkerContext(None), {}, await listener.accept())
        nursery.start_soon(connection.run)
        if is_reused:
            await client.send_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            await client.receive_some()
        await trio.testing.wait_all_tasks_blocked()
        # Without a checkpoint, so that the server does not run yet.
        os.write(client.socket.fileno(), b"DELETE / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        for _ in range(lead_ticks):
            await trio.lowlevel.checkpoint()
        if closer == "idle timeout":
            clock.jump(config.keep_alive_timeout)
        else:
            ConnectionQuota(listener.socket.getsockname()[1], files_max=256, connections_max=0).make()
        try:
            reply = await client.receive_some()
        except trio.BrokenResourceError:
            reply = b""
        await trio.testing.wait_all_tasks_blocked()
        nursery.cancel_scope.cancel()
    return "DELETE" in done, reply.startswith(b"HTTP/1.1 204")


@pytest.mark.parametrize("is_reused", [False, True])
@pytest.mark.parametrize("closer", ["idle timeout", "quota"])
def test_a_request_at_the_close_is_answered_or_not_carried_out(closer, is_reused):
    # trio runs the tasks of one round in random order.
    outcomes = {
        trio.run(partial(race, closer, is_reused, lead_ticks), clock=trio.testing.MockClock())
        for lead_ticks in range(16)
        for _ in range(6)
    }
    assert outcomes == {(True, True), (False, False)}
