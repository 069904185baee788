"""The doctor's sockets, set up like the ring's but on another port, so that the results also hold for the ring.

As on the ring, the host fragments oversized packets, so the probes detect only what is really lost in transit.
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
BRIEF_S: Final = 60.0
"""Network tests of up to this duration end early, as soon as all probes have been answered.

Longer tests run to the end, because the user wants to see how the network behaves over time.
"""
LINGER_S: Final = 4 * PERIOD_S
"""How long to keep sending probes after the local results are complete, so that other nodes can complete theirs."""
PORT_DISTANCE: Final = 10
"""The offset from the ring's UDP port to the port for the doctor's probes. Like the ring, the probes use two ports."""


def probe(settings: TransportSettings, port: int, exchange: Exchange, seconds: float) -> tuple[str, ...]:
    """Exchange probe packets with the doctors on other nodes for `seconds`, and return the local send errors.

    The results are recorded in `exchange`. If `seconds` is at most BRIEF_S, stop as soon as they are complete. Raise
    MachineError if the port is in use.
    """
    sockets = RingSockets(replace(settings, port=port))
    refused: dict[str, None] = {}
    try:
        receivers = [sockets.token_receiver]
        if sockets.multicast_receiver is not None:
            receivers.append(sockets.multicast_receiver)
        end = time.monotonic() + seconds
        next_probe, full = 0.0, False
        multicast, enough = settings.kind is TransportKind.UDP, False
        while (now := time.monotonic()) < end:
            if now >= next_probe:
                next_probe, full = now + PERIOD_S, not full
                _send(sockets, settings, exchange, port, full, refused)
            readable, _, _ = select.select(receivers, (), (), max(0.0, min(next_probe, end) - time.monotonic()))
            for receiver in readable:
                _receive(receiver, exchange)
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
    refused: dict[str, None],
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
                size = f"{len(data)} bytes " if error.errno == errno.EMSGSIZE else ""
                refused[f"{size}to {address}: {error.strerror}"] = None


def _receive(receiver: socket.socket, exchange: Exchange) -> None:
    for _ in range(1000):
        try:
            data, control, _, source = receiver.recvmsg(65536, CONTROL_SIZE)
        except OSError:
            return
        for datagram in split(data, control):
            exchange.receive(datagram, str(source[0]).partition("%")[0], time.time())
