"""The sockets for the network test of `totemctl doctor`.

They are set up like the ring's sockets, but on another port, so the results apply to ring traffic. As with ring
traffic, the kernel may fragment large packets.
"""

import errno
import select
import socket
import time
from dataclasses import replace
from typing import Final

from totemd.config.model import TransportKind, TransportSettings
from totemd.daemon.net.segments import CONTROL_SIZE, split
from totemd.daemon.net.sockets import RingSockets
from totemd.diagnosis.doctor.exchange import Exchange

PERIOD_S: Final = 0.2
# A longer test runs to the end, to show how the network behaves over time.
BRIEF_S: Final = 60.0
"""If a network test is set to last at most this many seconds, it stops early once its results are complete."""
LINGER_S: Final = 4 * PERIOD_S
"""Seconds for which `totemctl doctor` keeps sending test packets after its own network test is complete.

The same command on the other nodes may still need those packets to complete its test.
"""
# The ring uses mcastport and mcastport - 1. Likewise, the test also uses the port just below its own.
PORT_DISTANCE: Final = 10
"""The offset from the ring's UDP port to the port that `totemctl doctor` uses for its network test."""


def probe(settings: TransportSettings, port: int, exchange: Exchange, seconds: float) -> tuple[tuple[str, int], ...]:
    """Exchange test packets with the doctor on other nodes, and return the send errors: (address, errno).

    The test runs for `seconds` and records its results in `exchange`. If `seconds` is 60 or less, the test ends early
    once all results are in; longer tests run for the full time. Raises MachineError if the port is in use.
    """
    sockets = RingSockets(replace(settings, port=port))
    refused: dict[tuple[str, int], None] = {}
    try:
        receivers = [sockets.token_receiver]
        if sockets.multicast_receiver is not None:
            receivers.append(sockets.multicast_receiver)
        began = time.monotonic()
        end = began + seconds
        next_probe, full = 0.0, False
        multicast, enough = settings.kind is TransportKind.UDP, False
        while (now := time.monotonic()) < end:
            if now >= next_probe:
                next_probe, full = now + PERIOD_S, not full
                _send(sockets, settings, exchange, port, full, refused)
            readable, _, _ = select.select(receivers, (), (), max(0.0, min(next_probe, end) - time.monotonic()))
            for receiver in readable:
                _receive(receiver, exchange, time.monotonic() - began)
            if not enough and seconds <= BRIEF_S and exchange.complete(multicast=multicast):
                enough, end = True, min(end, time.monotonic() + LINGER_S)
    finally:
        sockets.close()
    return tuple(refused)


def _send(
    sockets: RingSockets,
    settings: TransportSettings,
    exchange: Exchange,
    port: int,
    full: bool,
    refused: dict[tuple[str, int], None],
) -> None:
    targets = [(peer.address, port, False) for peer in exchange.peers.values()]
    if settings.kind is TransportKind.UDP:
        group, group_port = sockets.multicast_target
        targets.append((group, group_port, True))
    for address, target_port, to_all in targets:
        data = exchange.probe(time.time(), to_all=to_all, full=full)
        try:
            sockets.sender.sendto(data, (address, target_port))
        except OSError as error:
            # ECONNREFUSED only means that nobody was listening for an earlier probe, which is expected.
            if error.errno not in (errno.ECONNREFUSED, errno.EAGAIN) and len(refused) < 20:
                refused[address, error.errno or 0] = None


def _receive(receiver: socket.socket, exchange: Exchange, elapsed_s: float) -> None:
    for _ in range(1000):
        try:
            data, control, _, source = receiver.recvmsg(65536, CONTROL_SIZE)
        except OSError:
            return
        for datagram in split(data, control):
            exchange.receive(datagram, str(source[0]).partition("%")[0], time.time(), elapsed_s)
