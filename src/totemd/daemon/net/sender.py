"""Sends datagrams by one socket: many of them in a call, where the kernel can."""

import socket
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TypeAlias

from totemd.daemon.net.segments import REFUSALS, can_segment, runs, send_together
from totemd.limits import DATAGRAM_SIZE_MAX

if TYPE_CHECKING:
    from totemd.knet.link import Link
    from totemd.node.links.networks import ToAll

Target: TypeAlias = tuple[str, int]


class Outlet:
    """One of them."""

    def __init__(self, sender: socket.socket, lost: Callable[[Target, str, int], None]) -> None:
        """`lost` is told of datagrams that the machine refuses to send: where to, why, and how many."""
        self.socket = sender
        self._lost = lost
        self._together = can_segment(sender)
        self.link_changed()

    def link_changed(self) -> None:
        """What the kernel has refused to send together it may take now."""
        self._refused_size = DATAGRAM_SIZE_MAX

    def send(self, data: bytes, target: Target) -> None:
        """Send a datagram."""
        try:
            self.socket.sendto(data, target)
        except OSError as error:
            # Like on the wire; the ring repairs it or notices that it is alone.
            self._lost(target, error.strerror or "error", 1)

    def send_many(self, datagrams: list[bytes], target: Target) -> None:
        """Send datagrams in their order."""
        if len(datagrams) == 1:
            self.send(datagrams[0], target)
            return
        for run in runs(datagrams):
            together = len(run) > 1 and self._together and len(run[0]) < self._refused_size
            if not together or not self._send_run(run, target):
                for data in run:
                    self.send(data, target)

    def _send_run(self, run: list[bytes], target: Target) -> bool:
        """Send datagrams in one call; False if they must be sent one by one, as all of their size from here on."""
        try:
            send_together(self.socket, run, target)
        except OSError as error:
            if error.errno in REFUSALS:
                # Larger than the link's packets, as a rule. A device that cannot do it at all soon shows.
                self._refused_size = len(run[0])
                return False
            self._lost(target, error.strerror or "error", len(run))
        return True


def send_over(
    ways: "Iterable[Link | ToAll]", datagrams: list[bytes], outlet_of: Callable[[int], Outlet | None]
) -> None:
    """Send datagrams with packets of the ring over each of these ways; `outlet_of` gives a link's, if there is one."""
    for way in ways:
        outlet = outlet_of(way.number)
        if outlet is not None:
            way.counts.add_data(datagrams)
            outlet.send_many(datagrams, way.target)
