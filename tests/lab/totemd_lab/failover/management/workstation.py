"""An administrator's computer on the hosts' switch. It sees the cluster only through the network."""

import http.client
import json
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from typing import NamedTuple

from totemd_lab.fork_server import enter_namespace
from totemd_lab.places import SLOWNESS, Bridge, Namespace

CONSOLE_PORT = 5480
CONNECT_S = 0.5
REPLY_S = 40.0 * SLOWNESS


class Reply(NamedTuple):
    """An HTTP status with its body, or an exit status with its output."""

    status: int
    body: bytes

    @property
    def ok(self) -> bool:
        return self.status == 0 or 200 <= self.status < 300


class Workstation:
    """`token` is its API token, and `authority` the only certificate that it trusts."""

    def __init__(self, stack: ExitStack, bridge: Bridge, address: str) -> None:
        self.token = self.authority = ""
        place = stack.enter_context(closing(Namespace(mounts=())))
        bridge.attach(place, f"{address}/24")
        # A socket stays in the namespace of the thread that made it.
        inside = ThreadPoolExecutor(1, initializer=enter_namespace, initargs=(f"/proc/{place.pid}/ns/net",))
        self._inside = stack.enter_context(inside)

    def _connect(self, stack: ExitStack, address: str, port: int) -> socket.socket:
        connection = stack.enter_context(self._inside.submit(socket.socket).result())
        # As in a browser, but sooner, a keepalive reveals that the address has moved to another host.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL):
            connection.setsockopt(socket.IPPROTO_TCP, option, 1)
        connection.settimeout(CONNECT_S)
        connection.connect((address, port))
        connection.settimeout(REPLY_S)
        return connection

    def answers(self, address: str, port: int, expected: bytes, question: bytes = b"") -> bool:
        """Return whether a server's first bytes contain `expected`."""
        with suppress(OSError), ExitStack() as stack:
            connection = self._connect(stack, address, port)
            connection.sendall(question)
            return expected in connection.recv(1000)
        return False

    def request(
        self, address: str, route: str, body: object = None, key: str = "", hang_up_s: float | None = None
    ) -> Reply:
        """Send an API request such as "GET /status". Raise OSError without a reply, as after `hang_up_s`."""
        method, path = route.split()
        headers = {"Authorization": f"Bearer {self.token}"}
        if key:
            headers["Idempotency-Key"] = key
        if body is not None:
            headers["Content-Type"] = "application/json"
        trust = ssl.create_default_context(cadata=self.authority)
        with ExitStack() as stack:
            client = stack.enter_context(closing(http.client.HTTPConnection(address, CONSOLE_PORT)))
            client.sock = trust.wrap_socket(self._connect(stack, address, CONSOLE_PORT), server_hostname=address)
            client.request(method, f"/api/v1{path}", None if body is None else json.dumps(body), headers)
            if hang_up_s is not None:
                time.sleep(hang_up_s)
                raise ConnectionAbortedError("the reply is lost")
            try:
                with client.getresponse() as response:
                    return Reply(response.status, response.read())
            except http.client.HTTPException as error:
                raise ConnectionError(repr(error)) from None
