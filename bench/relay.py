"""The benchmark's lower bound: encrypted, ordered multicast in plain Python, with no loss recovery or membership.

Usage: relay.py ADDRESS SEQUENCER SOCKET

A node asks the sequencer for a number, then multicasts its message with AES-GCM. Every node passes the messages to its
one client (load_relay.c) in the order of the numbers. A message that starts with "J" is a join; clients receive the
number of equal joins so far, as one byte. The key is constant: the relay only measures the cost of encryption.
"""

import itertools
import select
import socket
import sys
from collections import Counter, deque

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

PORT = 5415
"""Not the ring's port, which the crash notifiers of the previous subject may still be using."""
GROUP = "239.255.78.1"
NUMBER_BYTES = 12
"""The sequence number is also the nonce."""
PACKET_BYTES = 2048


class Relay:
    """One node."""

    def __init__(self, address: str, sequencer: str, path: str) -> None:
        self._sequencer = None if address == sequencer else (sequencer, PORT)
        self._cipher = AESGCM(bytes(32))
        self._numbers = (number.to_bytes(NUMBER_BYTES) for number in itertools.count())
        self._unsent: deque[bytes] = deque()
        self._received: dict[int, bytes] = {}
        self._next = 0
        self._joins: Counter[bytes] = Counter()
        self._client: socket.socket | None = None
        own = socket.inet_aton(address)
        self._network = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._network.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        self._network.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(GROUP) + own)
        self._network.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, own)
        self._network.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP, 0)
        self._network.bind(("", PORT))
        self._listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self._listener.bind(path)
        self._listener.listen()

    def run(self) -> None:
        """Relay messages until the process is killed."""
        poller = select.epoll()
        network, listener = self._network.fileno(), self._listener.fileno()
        poller.register(network, select.EPOLLIN)
        poller.register(listener, select.EPOLLIN)
        print("ready", flush=True)
        while True:
            for descriptor, _ in poller.poll(-1, 4):
                if descriptor == network:
                    self._read_network()
                elif descriptor == listener:
                    self._client = self._listener.accept()[0]
                    poller.register(self._client, select.EPOLLIN)
                else:
                    self._read_client()

    def _read_client(self) -> None:
        assert self._client is not None
        message = self._client.recv(PACKET_BYTES)
        if not message:
            self._client.close()
            self._client = None
        elif self._sequencer is None:
            self._multicast(next(self._numbers), message)
        else:
            self._unsent.append(message)
            self._network.sendto(b"?", self._sequencer)

    def _read_network(self) -> None:
        packet, source = self._network.recvfrom(PACKET_BYTES)
        if len(packet) > NUMBER_BYTES:
            number = packet[:NUMBER_BYTES]
            self._deliver(number, self._cipher.decrypt(number, packet[NUMBER_BYTES:], None))
        elif self._sequencer is None:
            self._network.sendto(next(self._numbers), source)
        else:
            self._multicast(packet, self._unsent.popleft())

    def _multicast(self, number: bytes, message: bytes) -> None:
        self._network.sendto(number + self._cipher.encrypt(number, message, None), (GROUP, PORT))
        self._deliver(number, message)

    def _deliver(self, number: bytes, message: bytes) -> None:
        self._received[int.from_bytes(number)] = message
        while self._next in self._received:
            message = self._received.pop(self._next)
            self._next += 1
            if message.startswith(b"J"):
                self._joins[message] += 1
                message = bytes([self._joins[message]])
            if self._client is not None:
                self._client.send(message)


if __name__ == "__main__":
    Relay(*sys.argv[1:]).run()
