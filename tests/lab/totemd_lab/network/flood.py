"""Floods a ring with hostile datagrams, and prints how many were sent.

python -m totemd_lab.network.flood KIND COUNT RATE_PER_S SEED MCAST_ADDRESS PORT LOCAL_ADDRESS ADDRESS...

Captures the ring's multicasts for a second, then sends COUNT datagrams, alternating between the multicast address and
one of the ADDRESSes. KIND is one of:

- "malformed": unparsable data (random bytes, truncated headers, wrong magic, version or type) and unmodified replays of
  captured packets. These may be sent even from a member's address.
- "hostile": in addition, packets of all types with plausible and extreme fields, for this ring and others, and captured
  packets that are mutated, truncated or extended. These are sent only from non-member addresses: the protocol has no
  signatures, so from a member's address they would be trusted.
"""

import random
import select
import socket
import struct
import sys
import time
from collections.abc import Callable, Sequence

LISTEN_S = 1.0
POOL_SIZE = 8192
"""Distinct datagrams; they are sent in random order."""
BURST = 20
"""The number of datagrams sent between clock checks."""

HEADER = struct.Struct("<HbbbII")
MAGIC = 0xC070
VERSION = 3
TYPES = range(6)
UDP_PAYLOAD_MAX = 65507
HEADER_AND_SENDER_SIZE = 25
"""Every packet is at least this long."""


class Forge:
    """Generates datagrams from captured packets."""

    def __init__(self, seed: int, heard: Sequence[bytes]) -> None:
        self._random = random.Random(seed)
        self._heard = heard or [HEADER.pack(MAGIC, VERSION, 2, 0, 1, 0) + bytes(16)]

    def malformed(self) -> Callable[[], bytes]:
        return self._random.choice((self.noise, self.beheaded, self.foreign, self.replay))

    def hostile(self) -> Callable[[], bytes]:
        return self._random.choice(
            (
                self.noise,
                self.beheaded,
                self.foreign,
                self.replay,
                self.plausible,
                self.mutated,
                self.cut,
                self.extended,
            )
        )

    def noise(self) -> bytes:
        """Random bytes of any length."""
        return self._random.randbytes(self._random.choice((0, 1, 12, 13, 37, 500, 1472, 9000, 60000)))

    def beheaded(self) -> bytes:
        """A packet truncated within its header."""
        return self.replay()[: self._random.randrange(HEADER_AND_SENDER_SIZE)]

    def foreign(self) -> bytes:
        """A packet of another protocol, version, byte order or type."""
        magic, version, kind = self._random.choice(
            (
                (0x70C0, VERSION, 1),
                (0xFEFE, VERSION, 1),
                (MAGIC, 2, 3),
                (MAGIC, 4, 0),
                (MAGIC, VERSION, 6),
                (MAGIC, VERSION, -1),
            )
        )
        return HEADER.pack(magic, version, kind, 0, 1, 0) + self.replay()[HEADER.size :]

    def replay(self) -> bytes:
        """An unmodified captured packet."""
        return self._random.choice(self._heard)

    def plausible(self) -> bytes:
        """A packet of any type with fields that are small, extreme or random."""
        header = HEADER.pack(
            MAGIC, VERSION, self._random.choice(TYPES), self._random.choice((0, 1, 2)), self.number(), 0
        )
        return header + b"".join(struct.pack("<I", self.number()) for _ in range(self._random.randrange(140)))

    def mutated(self) -> bytes:
        """A captured packet with some bytes changed after the type field."""
        data = bytearray(self.replay())
        for _ in range(self._random.randrange(1, 6)):
            data[self._random.randrange(4, len(data))] = self._random.randrange(256)
        return bytes(data)

    def cut(self) -> bytes:
        """A truncated captured packet."""
        data = self.replay()
        return data[: self._random.randrange(len(data))]

    def extended(self) -> bytes:
        """A captured packet extended beyond any valid length for its type."""
        data = self.replay() + self._random.randbytes(self._random.choice((1, 4, 1500, 40000)))
        # The captured packet may already have been extended by another flood.
        return data[:UDP_PAYLOAD_MAX]

    def number(self) -> int:
        """A 32-bit value that is likely to hit edge cases."""
        return self._random.choice(
            (self._random.randrange(8), 2**31 - 1, 2**31, 2**32 - 1, 384, 385, self._random.getrandbits(32))
        )


def listen(mcast_address: str, port: int, local_address: str) -> list[bytes]:
    """Capture the ring's multicasts for a second, skipping undersized datagrams from other floods."""
    heard: list[bytes] = []
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as receiver:
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        receiver.bind((mcast_address, port))
        membership = socket.inet_aton(mcast_address) + socket.inet_aton(local_address)
        receiver.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
        end = time.monotonic() + LISTEN_S
        while (rest := end - time.monotonic()) > 0:
            if select.select([receiver], [], [], rest)[0]:
                heard.append(receiver.recv(65536))
    return [data for data in heard if len(data) >= HEADER_AND_SENDER_SIZE]


def main() -> None:
    """Parse the arguments and send the flood."""
    kind, count, rate, seed, mcast_address, port, local_address, *addresses = sys.argv[1:]
    heard = listen(mcast_address, int(port), local_address)
    forge = Forge(int(seed), heard)
    choose = forge.hostile if kind == "hostile" else forge.malformed
    pool = [choose()() for _ in range(POOL_SIZE)]
    targets = [(mcast_address, int(port)), *((address, int(port)) for address in addresses)]
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.bind((local_address, 0))
        sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(local_address))
        started = time.monotonic()
        for index in range(int(count)):
            target = targets[0] if index % 2 else targets[1 + index // 2 % len(addresses)]
            sender.sendto(random.choice(pool), target)
            if index % BURST == 0:
                ahead_s = index / float(rate) - (time.monotonic() - started)
                if ahead_s > 0:
                    time.sleep(ahead_s)
    print(f"sent {count}, heard {len(heard)}", flush=True)


if __name__ == "__main__":
    main()
