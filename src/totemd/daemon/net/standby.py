"""Standby sockets, which let a node receive at both its old and new IP address during an address change.

The members apply a configuration change one after another, as the token reaches them. Meanwhile some send to the old
address and some to the new one. The token would be lost if the node listened on only one of them.
"""

import socket
from collections.abc import Callable, Collection
from contextlib import suppress

from totemd.config.model import TransportSettings
from totemd.daemon.net.sockets import RingSockets, open_socket

type Endpoint = tuple[str, int]


class StandbySockets:
    """Extra unicast sockets that let this node receive at both its old and its new address during an address change.

    The callbacks `watch` and `unwatch` start and stop reading from a socket.
    """

    def __init__(self, watch: Callable[[socket.socket], None], unwatch: Callable[[socket.socket], None]) -> None:
        self._watch = watch
        self._unwatch = unwatch
        self._sockets: dict[Endpoint, socket.socket] = {}
        self._wanted: Collection[Endpoint] = ()

    def listen_at(self, wanted: Collection[Endpoint], in_use: Collection[Endpoint], dscp: int) -> None:
        """Listen at each (address, port) in `wanted`, and close the extra sockets that are no longer wanted.

        Endpoints in `in_use` are skipped, because a link's own socket already listens at them.
        """
        self._wanted = wanted
        for endpoint in self._sockets.keys() - wanted:
            self._release(endpoint).close()
        for endpoint in wanted:
            if endpoint not in self._sockets and endpoint not in in_use:
                # The host may no longer have its old address.
                with suppress(OSError):
                    self._keep(endpoint, open_socket(*endpoint, dscp))

    def open_link(self, settings: TransportSettings, *, may_be_away: bool = False) -> RingSockets:
        """Open the UDP sockets for one network link.

        During a change of this node's address, a temporary (standby) socket may already be listening at the link's
        address. That socket is reused, so that no queued datagram is lost.

        If `may_be_away` is true, opening succeeds even if the host does not have the address yet.
        """
        endpoint = settings.local_address, settings.port
        receiver = self._release(endpoint) if endpoint in self._sockets else None
        return RingSockets(settings, may_be_away=may_be_away, receiver=receiver)

    def close_link(self, sockets: RingSockets) -> None:
        """Close a link's sockets.

        During a change of this node's address, the unicast socket stays open if peers may still send to it.
        """
        endpoint = sockets.settings.local_address, sockets.settings.port
        if endpoint in self._wanted and sockets.is_open:
            self._keep(endpoint, sockets.detach_receiver())
        sockets.close()

    def close(self) -> None:
        self.listen_at((), (), 0)

    def _keep(self, endpoint: Endpoint, receiver: socket.socket) -> None:
        self._sockets[endpoint] = receiver
        self._watch(receiver)

    def _release(self, endpoint: Endpoint) -> socket.socket:
        receiver = self._sockets.pop(endpoint)
        self._unwatch(receiver)
        return receiver
