"""The sockets of a sealed ring's further networks: each has its own, as the first one has."""

import select
import socket
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from totemd.config.model import Configuration
from totemd.daemon.net.receiver import drain
from totemd.daemon.net.sender import Outlet
from totemd.daemon.net.sockets import RingSockets
from totemd.errors import MachineError
from totemd.host.addresses import address_is_up

BATCH_MAX: Final = 600
"""Datagrams read from one socket before anybody else gets a turn."""


class FurtherLinks:
    """Of one node. A network whose address this machine does not have is opened when it has."""

    def __init__(self, lost: Callable[[int, str, str, int], None], cannot_open: Callable[[int, str], None]) -> None:
        """`lost` is told of datagrams that the machine refuses to send: the link, where to, why, and how many;
        `cannot_open` of a link that has no socket, and why."""
        self._lost = lost
        self._cannot_open = cannot_open
        self._ready = select.epoll()
        self.descriptor = self._ready.fileno()
        """Readable when a datagram waits."""
        self.outlets: dict[int, Outlet] = {}
        self._sockets: dict[int, RingSockets] = {}
        self._receivers: dict[int, socket.socket] = {}

    def configure(self, configuration: Configuration) -> None:
        """Open what the configuration has, as far as it can be, and close all else."""
        transport, addresses = configuration.transport, configuration.local.bind_addresses
        wanted = {
            link.number: replace(transport, local_address=addresses[link.number], port=link.port)
            for link in transport.links
            if link.number and link.number in addresses
        }
        for number, sockets in list(self._sockets.items()):
            if sockets.settings != wanted.get(number):
                self._close(number)
        for number, settings in wanted.items():
            if number in self._sockets:
                continue
            try:
                sockets = self._sockets[number] = RingSockets(settings)
            except MachineError as error:
                self._cannot_open(number, str(error))
                continue
            self.outlets[number] = Outlet(sockets.sender, self._lost_on(number))
            for receiver in sockets.receivers:
                self._receivers[receiver.fileno()] = receiver
                self._ready.register(receiver.fileno(), select.EPOLLIN)

    def look(self, configuration: Configuration) -> None:
        """See whether addresses have come or gone, and memberships of groups with them."""
        for number, sockets in list(self._sockets.items()):
            if not address_is_up(sockets.settings) or sockets.have_moved:
                self._close(number)
        self.configure(configuration)

    def _lost_on(self, number: int) -> Callable[[tuple[str, int], str, int], None]:
        return lambda target, reason, count: self._lost(number, target[0], reason, count)

    def _close(self, number: int) -> None:
        sockets = self._sockets.pop(number)
        for receiver in sockets.receivers:
            del self._receivers[receiver.fileno()]
        sockets.close()
        del self.outlets[number]

    def receive(self, errors: Counter[str]) -> tuple[list[tuple[bytes, str]], bool]:
        """What waits, with its sources; and whether that was all."""
        datagrams: list[tuple[bytes, str]] = []
        exhausted = True
        for descriptor, _ in self._ready.poll(0):
            exhausted &= drain(self._receivers[descriptor], datagrams, len(datagrams) + BATCH_MAX, errors)
        return datagrams, exhausted

    def close(self) -> None:
        """Close everything."""
        for number in list(self._sockets):
            self._close(number)
        self._ready.close()
