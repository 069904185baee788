"""Measure the cost of encoding a packet as knet datagrams and decoding it, by encryption setting and size.

    python bench/knet_datagrams.py [--rounds N]

Times are microseconds on one CPU. The best round counts, because other load on the host can only add time.
"""

import os
import time
from typing import Final

from bench_script import parser_for
from totemd.config.model import KnetSettings, LinkSettings
from totemd.knet import Knet
from totemd.knet.cipher import OPEN, Protection

SIZES: Final = (100, 1300)
COUNT: Final = 300
"""Batch size: small enough to stay in the CPU caches, like packets just read from a socket."""
KEY: Final = bytes(range(256))
PROTECTIONS: Final = {"clear": OPEN, "aes256 and sha256": Protection("aes256", "sha256", KEY)}
HEADER: Final = bytes.fromhex("70c00301000300000000000000")


def make_node(nodeid: int, protection: Protection) -> Knet:
    """One of three nodes."""
    knet = Knet(nodeid, protection, os.urandom, lambda _: None)
    links = tuple(LinkSettings(number, 5405 + number, 0.75, 1.5, mtu_bytes=1500) for number in range(2))
    nodes = {other: {link.number: f"10.0.{link.number}.{other}" for link in links} for other in (1, 2, 3)}
    knet.configure(KnetSettings(links), nodes, 0.0, checks_sources=True)
    return knet


def connect(first: Knet, second: Knet) -> None:
    """Exchange packets between two nodes until their links are up."""
    now = 0.0
    while not all(link.up for link in first.peers[2].links.values()):
        now += 0.1
        for sender, receiver in ((first, second), (second, first)) * 2:
            sender.handle_timer(now)
            outbox, sender.outbox = sender.outbox, []
            for link, data in outbox:
                if link.nodeid == receiver.nodeid:
                    receiver.open(data, f"10.0.{link.number}.{sender.nodeid}", link.number, now)


def measure(protection: Protection, size: int, rounds: int) -> tuple[float, float]:
    """Return the microseconds needed to encode a packet and to decode its datagram."""
    first, second = make_node(1, protection), make_node(2, protection)
    connect(first, second)
    packet = HEADER + os.urandom(size - len(HEADER))
    wrap_s, open_s = [], []
    for _ in range(rounds):
        begin = time.perf_counter()
        wrapped = [first.wrap(packet, None, 1.0) for _ in range(COUNT)]
        wrap_s.append(time.perf_counter() - begin)
        first.outbox.clear()
        begin = time.perf_counter()
        opened = [second.open(data, "10.0.0.1", 0, 1.0) for (data,) in wrapped]
        open_s.append(time.perf_counter() - begin)
        assert all(each == (packet, 1) for each in opened)
    return min(wrap_s) / COUNT * 1e6, min(open_s) / COUNT * 1e6


def main() -> None:
    """Print one line per encryption setting and size."""
    parser = parser_for(__doc__)
    parser.add_argument("--rounds", type=int, default=300, help="number of rounds; more rounds reduce noise")
    rounds = parser.parse_args().rounds
    for name, protection in PROTECTIONS.items():
        for size in SIZES:
            wrap_us, open_us = measure(protection, size, rounds)
            print(f"{name:18} {size:5} B: wrap {wrap_us:5.1f} µs, open {open_us:5.1f} µs")


if __name__ == "__main__":
    main()
