"""Accepts the browsers' connections. One port serves TLS, plain HTTP for this host, and a redirect for the rest."""

import errno
import os
import socket
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import Any, Final

import trio

from totemd.admin.errors import CommandError
from totemd.web.remote.access import EVERYWHERE, Access

BACKLOG: Final = 100

_TLS_HANDSHAKE: Final = b"\x16"

type Handler = Callable[[Any], Awaitable[None]]


class Listener:
    """The listening socket, which follows `access.binding`.

    `serve` handles a connection, and `redirect` one that should have used TLS. A connection may be silent for `idle_s`.
    """

    def __init__(self, access: Access, serve: Handler, redirect: Handler, idle_s: float) -> None:
        """Bind the socket. May raise CommandError."""
        self._access = access
        self._serve = serve
        self._redirect = redirect
        self._idle_s = idle_s
        self._binding = access.binding
        self._socket: socket.socket | None = _listen(*self._binding)
        self.port: int = self._socket.getsockname()[1]
        self.problem = ""
        self._accepting = trio.CancelScope()
        self._remote: set[trio.CancelScope] = set()
        """The connections that end when the address changes."""

    def start(self, nursery: trio.Nursery) -> None:
        """Accept connections in `nursery`."""
        assert self._socket is not None
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(self._socket))
        scope = self._accepting = trio.CancelScope()

        async def accept() -> None:
            with scope:
                await trio.serve_listeners(self._handle, [listener], handler_nursery=nursery)

        nursery.start_soon(accept)

    def follow(self, nursery: trio.Nursery) -> None:
        """Move to the current binding. While that is in use, listen as if remote access were disabled."""
        wanted = self._access.binding
        if self._socket is not None and wanted == self._binding:
            self.problem = ""
            return
        # Linux does not let a wildcard socket listen beside another one on the same port.
        self._close()
        self.problem, before = "", self._binding
        for address, port in (wanted, (self._access.own_address, self.port)):
            try:
                self._socket = _listen(address, port or self.port)
            except CommandError as error:
                self.problem = self.problem or str(error)
            else:
                self._binding, self.port = (address, port), self._socket.getsockname()[1]
                self.start(nursery)
                break
        if self._socket is None or self._binding[0] != before[0]:
            for scope in self._remote:
                scope.cancel()

    def _close(self) -> None:
        self._accepting.cancel()
        if self._socket is not None:
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()
            self._socket = None

    async def _handle(self, stream: trio.SocketStream) -> None:
        first = b""
        try:
            own, peer = _unmapped(stream.socket.getsockname()[0]), _unmapped(stream.socket.getpeername()[0])
            with trio.move_on_after(self._idle_s):
                first = await stream.socket.recv(1, socket.MSG_PEEK)
        except OSError:
            return
        if not first:
            return
        context = self._access.context(own)
        if self._access.is_local(own, peer) and (context is None or first != _TLS_HANDSHAKE):
            await self._serve(stream)
        elif context is not None:
            with trio.CancelScope() as scope:
                self._remote.add(scope)
                try:
                    if first == _TLS_HANDSHAKE:
                        await self._serve(trio.SSLStream(stream, context, server_side=True, https_compatible=True))
                    else:
                        await self._redirect(stream)
                finally:
                    self._remote.discard(scope)


def _unmapped(address: str) -> str:
    parsed = ip_address(address.partition("%")[0])
    return str(getattr(parsed, "ipv4_mapped", None) or parsed)


def _listen(address: str, port: int) -> socket.socket:
    is_dual = address == EVERYWHERE and socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if is_dual or ":" in address else socket.AF_INET
    try:
        # An explicit "::" includes IPv4 too.
        return socket.create_server(
            (address, port), family=family, backlog=BACKLOG, dualstack_ipv6=is_dual or address == "::"
        )
    except (OSError, ValueError) as error:
        code = getattr(error, "errno", None)
        reason = os.strerror(code) if code else str(error)
        advice = "; choose another port with --port" if code in (errno.EADDRINUSE, errno.EACCES) else ""
        raise CommandError(f"cannot listen on {address or 'all addresses'}, port {port}: {reason}{advice}") from None
