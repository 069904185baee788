"""The join server under load: which connections it drops and which it refuses."""

import ssl
from types import SimpleNamespace
from typing import Any

import pytest

from totemd.daemon.managed.join_server import CONNECTIONS_MAX, JoinServer, _Connection

pytestmark = pytest.mark.realtime


def server_with(count: int, authenticated: int) -> JoinServer:
    unused: Any = None
    server = JoinServer(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), unused, unused, lambda level, text: None)
    for number in range(count):
        visitor = _Connection()
        sponsor: Any = SimpleNamespace(authenticated=number < authenticated)
        visitor.sponsor = sponsor
        server._connections[visitor] = None
    return server


def test_only_connections_without_a_ticket_are_evicted() -> None:
    server = server_with(CONNECTIONS_MAX, CONNECTIONS_MAX - 1)
    assert server._make_room()
    assert len(server._connections) == CONNECTIONS_MAX - 1
    assert not server_with(CONNECTIONS_MAX, CONNECTIONS_MAX)._make_room()
