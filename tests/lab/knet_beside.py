"""totemd's knet connected to libknet1 through sockets on 127.0.0.0/8."""

import os
import select
import socket
import time
from contextlib import suppress

from libknet import RealKnet
from totemd.config.model import KnetSettings, LinkMode
from totemd.knet import Knet
from totemd.knet.cipher import OPEN
from totemd_lab.network.reservations import reserve_port
from worlds.knet_paths import link_settings

OURS, THEIRS = 1, 2
PATIENCE_S = 60
TIMES = {"ping_interval_s": 0.2, "ping_timeout_s": 1.0}


def address(nodeid, number):
    return f"127.0.{number + 1}.{nodeid}"


class Beside:
    """Both endpoints. libknet runs in its own threads."""

    def __init__(
        self,
        *,
        links=1,
        protection=OPEN,
        compression="none",
        theirs_compression=None,
        mode=LinkMode.PASSIVE,
        path_mtu=65535,
    ):
        """Packets larger than `path_mtu` are dropped."""
        self.protection, self.path_mtu = protection, path_mtu
        self.heard, self.theirs = [], None
        self._theirs_compression, self._mode = theirs_compression, mode
        self.sockets = [_bound(address(OURS, number)) for number in range(links)]
        self.settings = KnetSettings(
            links=tuple(
                link_settings(number, port=opened.getsockname()[1], **TIMES)
                for number, opened in enumerate(self.sockets)
            ),
            mode=mode,
            compression=compression,
            compression_level=3,
        )
        self.start_ours()
        self.start_theirs()

    def start_ours(self):
        """Start or restart totemd's endpoint."""
        self.knet = Knet(OURS, self.protection, os.urandom, lambda _: None)
        now = time.monotonic()
        nodes = {nodeid: {n: address(nodeid, n) for n in range(len(self.sockets))} for nodeid in (OURS, THEIRS)}
        self.knet.configure(self.settings, nodes, now, checks_sources=True)
        for number in range(len(self.sockets)):
            self.knet.interface_carries(number, 65535, now)

    def start_theirs(self):
        self.theirs = RealKnet(
            THEIRS,
            OURS,
            protection=self.protection,
            compression=self._theirs_compression,
            policy=self._mode.value,
        )
        for number, settings in enumerate(self.settings.links):
            ends = address(THEIRS, number), address(OURS, number)
            self.theirs.add_link(number, *ends, settings.port, interval_ms=200, timeout_ms=1000)

    def close(self):
        if self.theirs is not None:
            self.theirs.close()
        for opened in self.sockets:
            opened.close()

    def link(self, number=0):
        return self.knet.peers[THEIRS].links[number]

    def send(self, packet, nodeid=None):
        datagrams = self.knet.wrap(packet, nodeid, time.monotonic())
        for link in self.knet.ways(THEIRS):
            for datagram in datagrams:
                self._send(link, datagram)
        self._flush()

    def _flush(self):
        outbox, self.knet.outbox = self.knet.outbox, []
        for link, datagram in outbox:
            self._send(link, datagram)

    def _send(self, link, datagram):
        # The peer may not be listening.
        with suppress(ConnectionRefusedError):
            if len(datagram) + link.headers_bytes <= self.path_mtu:
                self.sockets[link.number].sendto(datagram, link.target)

    def run_until(self, done):
        """Run a daemon-like event loop until `done()` is true. Return False on timeout."""
        until = time.monotonic() + PATIENCE_S
        while not done():
            now = time.monotonic()
            if now > until:
                return False
            if now >= self.knet.next_deadline:
                self.knet.handle_timer(now)
                self._flush()
            for opened in select.select(self.sockets, [], [], 0.01)[0]:
                self._receive(opened)
        return True

    def _receive(self, opened):
        try:
            datagram, source = opened.recvfrom(65536)
        except ConnectionRefusedError:
            return
        if len(datagram) + self.link().headers_bytes > self.path_mtu:
            return
        packet = self.knet.open(datagram, source[0], self.sockets.index(opened), time.monotonic())
        if packet is not None:
            self.heard.append(packet)
        self._flush()

    def both_up(self):
        """Whether both ends use every link."""
        return self.theirs.hears() and all(
            self.link(number).works_both_ways and self.theirs.status(number).connected
            for number in range(len(self.sockets))
        )


def _bound(own_address):
    opened = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    opened.setsockopt(socket.IPPROTO_IP, 10, 3)  # IP_MTU_DISCOVER: never fragment
    opened.bind((own_address, reserve_port()))
    return opened
