"""Sending through one socket, with many datagrams per system call where the kernel supports that."""

import socket
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, TypeAlias

from totemd.daemon.net.segments import REFUSALS, can_segment, runs, send_together
from totemd.limits import DATAGRAM_SIZE_MAX

if TYPE_CHECKING:
    from totemd.knet.link import Link
    from totemd.node.links.networks import MulticastTarget

Target: TypeAlias = tuple[str, int]


class SendSocket:
    """A wrapper that sends datagrams on a UDP socket, several per system call where possible."""

    def __init__(self, sender: socket.socket, lost: Callable[[Target, str, int], None]) -> None:
        """Wrap the socket `sender`. `lost(target, reason, count)` is called for datagrams that the kernel refuses to
        send."""
        self.socket = sender
        self._lost = lost
        self._can_segment = can_segment(sender)
        self.link_changed()

    def link_changed(self) -> None:
        """Re-enable UDP segmentation offload for all datagram sizes after a network interface change."""
        # The new interface may accept sizes that the kernel rejected before.
        self._refused_size = DATAGRAM_SIZE_MAX

    def send(self, data: bytes, target: Target) -> None:
        """Send a datagram."""
        try:
            self.socket.sendto(data, target)
        except OSError as error:
            # Treat this as packet loss: the ring retransmits, or notices that it is isolated.
            self._lost(target, error.strerror or "error", 1)

    def send_many(self, datagrams: list[bytes], target: Target) -> None:
        """Send datagrams in order."""
        if len(datagrams) == 1:
            self.send(datagrams[0], target)
            return
        for run in runs(datagrams):
            offload = len(run) > 1 and self._can_segment and len(run[0]) < self._refused_size
            if not offload or not self._send_run(run, target):
                for data in run:
                    self.send(data, target)

    def _send_run(self, run: list[bytes], target: Target) -> bool:
        """Send equal-sized datagrams in one system call, using segmentation offload.

        Returns False if the kernel rejects offload for this size; such datagrams must then be sent one by one.
        """
        try:
            send_together(self.socket, run, target)
        except OSError as error:
            if error.errno in REFUSALS:
                # Usually the datagrams exceed the MTU. A device with no support at all soon rejects every size.
                self._refused_size = len(run[0])
                return False
            self._lost(target, error.strerror or "error", len(run))
        return True


def send_over(
    ways: "Iterable[Link | MulticastTarget]", datagrams: list[bytes], outlet_of: Callable[[int], SendSocket | None]
) -> None:
    """Send a copy of `datagrams` over each link in `ways` (knet, udp or udpu).

    `outlet_of` maps a link number to its socket, or to None if the link is not open. Such a link is skipped.
    """
    for link in ways:
        outlet = outlet_of(link.number)
        if outlet is not None:
            link.counts.add_data(datagrams)
            outlet.send_many(datagrams, link.target)
