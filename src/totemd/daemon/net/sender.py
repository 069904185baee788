"""Sending through one socket, with many datagrams per system call where the kernel supports that."""

import socket
from collections.abc import Callable, Iterable

from totemd.daemon.net.segments import REFUSALS, can_segment, runs, send_together
from totemd.daemon.syscalls import send_to_many
from totemd.limits import DATAGRAM_SIZE_MAX
lazy from totemd.knet.link import Link
lazy from totemd.node.links.networks import MulticastTarget

type Target = tuple[str, int]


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
        """Send datagrams in order to one target."""
        self.send_to_all(datagrams, [target])

    def send_to_all(self, datagrams: list[bytes], targets: list[Target]) -> None:
        """Send datagrams in order to each target. One system call serves all targets."""
        for run in runs(datagrams):
            if len(run) > 1 and self._can_segment and len(run[0]) < self._refused_size:
                self._send_run(run, b"".join(run), len(run[0]), targets)
            else:
                for data in run:
                    self._send_run([data], data, 0, targets)

    def _send_run(self, run: list[bytes], joined: bytes, segment_size: int, targets: list[Target]) -> None:
        while (served := send_to_many(self.socket, joined, segment_size, targets)) < len(targets):
            self._retry(run, targets[served])
            targets = targets[served + 1 :]

    def _retry(self, run: list[bytes], target: Target) -> None:
        """Resend the datagrams in `run` to `target`, after a batched sendmmsg(2) call failed to send them.

        sendmmsg(2) does not report why part of a batch failed. Sending separately reveals the error.
        """
        if len(run) > 1:
            try:
                return send_together(self.socket, run, target)
            except OSError as error:
                if error.errno not in REFUSALS:
                    return self._lost(target, error.strerror or "error", len(run))
                # Usually the datagrams exceed the MTU. A device with no support at all soon rejects every size.
                self._refused_size = len(run[0])
        for data in run:
            self.send(data, target)
        return None


def send_over(
    ways: Iterable[Link | MulticastTarget], datagrams: list[bytes], outlet_of: Callable[[int], SendSocket | None]
) -> None:
    """Send a copy of `datagrams` over each link in `ways` (knet, udp or udpu).

    `outlet_of` maps a link number to its socket, or to None if the link is not open. Such a link is skipped.
    """
    size = 0
    for data in datagrams:
        size += len(data)
    by_number: dict[int, list[Link | MulticastTarget]] = {}
    for link in ways:
        by_number.setdefault(link.number, []).append(link)
    for number, links in by_number.items():
        outlet = outlet_of(number)
        if outlet is not None:
            outlet.send_to_all(datagrams, [link.target for link in links])
            for link in links:
                link.counts.count_data(len(datagrams), size)
