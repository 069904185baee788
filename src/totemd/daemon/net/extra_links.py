"""The sockets for link 1 and above, when an encrypted ring runs over redundant networks. Links share no sockets."""

import select
import socket
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from totemd.config.model import Configuration
from totemd.daemon.net.receiver import drain
from totemd.daemon.net.sender import SendSocket
from totemd.daemon.net.sockets import RingSockets
from totemd.daemon.net.standby import StandbySockets
from totemd.errors import MachineError
from totemd.host.addresses import address_is_up

BATCH_MAX: Final = 600
"""Maximum datagrams read from one socket before other work gets a turn."""


class ExtraLinks:
    """The sockets of all of this node's links except the first. If the host lacks a link's address, that link is opened
    when the address appears."""

    def __init__(self, lost: Callable[[int, str, str, int], None], cannot_open: Callable[[int, str], None]) -> None:
        """Create the object without opening sockets; `configure` opens them.

        `lost(link, address, reason, count)` is called when the kernel refuses to send datagrams. `cannot_open(link,
        reason)` is called when a link's sockets cannot be opened.
        """
        self._lost = lost
        self._cannot_open = cannot_open
        self._ready = select.epoll()
        self.descriptor = self._ready.fileno()
        """A file descriptor that is readable when a datagram is waiting on any of the additional links."""
        self.outlets: dict[int, SendSocket] = {}
        self._sockets: dict[int, RingSockets] = {}
        self._receivers: dict[int, socket.socket] = {}
        self.standby = StandbySockets(self._watch, self._unwatch)
        """Temporary sockets that let this node listen on both its old and its new address during an address change.

        They serve all links, including link 0, and are read by `receive`.
        """

    def configure(self, configuration: Configuration) -> None:
        """Open the configured links where possible, and close all others."""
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
                sockets = self._sockets[number] = self.standby.open_link(settings)
            except MachineError as error:
                self._cannot_open(number, str(error))
                continue
            self.outlets[number] = SendSocket(sockets.sender, self._lost_on(number))
            for receiver in sockets.receivers:
                self._watch(receiver)

    def _watch(self, receiver: socket.socket) -> None:
        self._receivers[receiver.fileno()] = receiver
        self._ready.register(receiver.fileno(), select.EPOLLIN)

    def _unwatch(self, receiver: socket.socket) -> None:
        self._ready.unregister(receiver.fileno())
        del self._receivers[receiver.fileno()]

    def reopen_changed(self, configuration: Configuration) -> None:
        """Reopen the sockets of redundant links whose local address went down or moved to another interface."""
        # Such a change drops the sockets' multicast group memberships.
        for number, sockets in list(self._sockets.items()):
            if not address_is_up(sockets.settings) or sockets.have_moved:
                self._close(number)
        self.configure(configuration)

    def _lost_on(self, number: int) -> Callable[[tuple[str, int], str, int], None]:
        return lambda target, reason, count: self._lost(number, target[0], reason, count)

    def _close(self, number: int) -> None:
        sockets = self._sockets.pop(number)
        for receiver in sockets.receivers:
            self._unwatch(receiver)
        self.standby.close_link(sockets)
        del self.outlets[number]

    def receive(self, errors: Counter[str]) -> tuple[list[tuple[bytes, str]], bool]:
        """Read a batch of datagrams without blocking, and count socket errors in `errors`.

        Return a list of (datagram, source address), and whether all sockets are now empty.
        """
        datagrams: list[tuple[bytes, str]] = []
        exhausted = True
        for descriptor, _ in self._ready.poll(0) if self._receivers else ():
            exhausted &= drain(self._receivers[descriptor], datagrams, len(datagrams) + BATCH_MAX, errors)
        return datagrams, exhausted

    def close(self) -> None:
        for number in list(self._sockets):
            self._close(number)
        self.standby.close()
        self._ready.close()
