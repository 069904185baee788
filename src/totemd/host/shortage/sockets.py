"""Accepts connections and resolves names during a shortage."""

import socket
from typing import Any

import trio

from totemd.host.shortage.failures import RETRY_S, SHORTAGES
from totemd.host.shortage.threads import in_thread


async def accept(listener: socket.socket) -> socket.socket:
    """Return the next connection. Both sockets are non-blocking. During a shortage, clients wait in the backlog."""
    while True:
        await trio.lowlevel.wait_readable(listener)
        try:
            connection, _ = listener.accept()
        except BlockingIOError:
            continue
        except (OSError, MemoryError) as error:
            SHORTAGES.explain(error)
            await trio.sleep(RETRY_S)
        else:
            connection.setblocking(False)
            return connection


class _Resolver(trio.abc.HostnameResolver):
    async def getaddrinfo(
        self,
        host: bytes | None,
        port: bytes | str | int | None,
        family: int = 0,
        type: int = 0,  # noqa: A002 - trio's name
        proto: int = 0,
        flags: int = 0,
    ) -> Any:
        return await in_thread(socket.getaddrinfo, host, port, family, type, proto, flags, abandon_on_cancel=True)

    async def getnameinfo(self, sockaddr: tuple[str, int] | tuple[str, int, int, int], flags: int) -> tuple[str, str]:
        return await in_thread(socket.getnameinfo, sockaddr, flags, abandon_on_cancel=True)


def resolve_in_reserved_threads() -> None:
    """Make the current `trio.run` look up names with `in_thread`."""
    trio.socket.set_custom_hostname_resolver(_Resolver())
