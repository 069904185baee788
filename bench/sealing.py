"""Measure the cost of encrypting and decrypting a datagram, by cipher and size, and of rejecting forgeries.

    python bench/sealing.py [--rounds N] [--forgeries N] [--json]

Times are microseconds on one CPU. The best round counts, because other load on the host can only add time.
"""

import json
import os
import sys
import time
from collections.abc import Callable
from random import Random
from typing import Final

from bench_script import parser_for
from totemd.seal import SUITES
from totemd.seal.datagram import HEADER_SIZE, PREFIX_SIZE, Header, Kind, encode_header
from totemd.seal.suite import Suite
from worlds.sealed_nodes import KEY, Air, SealedNode, pair

SIZES: Final = (100, 1400)
COUNT: Final = 500
"""Batch size: small enough to stay in the CPU caches, like datagrams just read from a socket."""
SOME: Final = 1000


def best_us(rounds: int, count: int, work: Callable[[], object]) -> float:
    """Return the best time per operation in microseconds, where `work` performs `count` operations."""
    times = []
    for _ in range(rounds):
        begin = time.perf_counter()
        work()
        times.append(time.perf_counter() - begin)
    return min(times) / count * 1e6


def sealing(rounds: int) -> dict[str, dict[str, float]]:
    """Time encryption and decryption, and the bare cipher for comparison."""
    figures = {}
    for suite in SUITES:
        for size in SIZES:
            _, first, second = pair(suite=suite)
            data = os.urandom(size)
            bare = Suite(suite, first.cluster_id).session(KEY, 1, first.session)
            header, nonce = bytes(HEADER_SIZE), bytes(12)
            made: list[bytes] = []

            def seal(node: SealedNode = first, data: bytes = data, made: list[bytes] = made) -> None:
                made[:] = [node.seal.seal(data) for _ in range(COUNT)]

            seal_us = best_us(rounds, COUNT, seal)
            open_us = []
            for _ in range(rounds):
                seal()
                open_us.append(best_us(1, COUNT, lambda node=second, made=made: [node.seal.open(d, 0.0) for d in made]))  # type: ignore[misc]  # bound at once
            encrypt_us = best_us(
                rounds,
                COUNT,
                lambda: [bare.encrypt(nonce, data, header) for _ in range(COUNT)],  # noqa: B023 - runs at once
            )
            assert second.seal.counters.total() == 0
            figures[f"{suite} {size} B"] = {"seal": seal_us, "open": min(open_us), "bare cipher": encrypt_us}
    return figures


def floods(count: int) -> dict[str, float]:
    """Microseconds for each datagram that is dropped."""
    air, first, second = pair()
    for _ in range(SOME):
        air.say(first, bytes(1000))
    good = air.sent[-1]
    random = Random(1)
    noise = [os.urandom(1000) for _ in range(SOME)]
    forged = [good[:HEADER_SIZE] + random.randbytes(len(good) - HEADER_SIZE) for _ in range(SOME)]
    unknown = [
        encode_header(Header(Kind.RING, KEY.ident, 1, random.randbytes(16), 1)) + good[HEADER_SIZE:]
        for _ in range(SOME)
    ]
    cases = {
        "noise": noise,
        "forged, known session": forged,
        "forged, unknown session": unknown,
        "forged, unknown key": [good[:5] + b"none" + good[9:]] * SOME,
        "another counter": [good[:PREFIX_SIZE] + os.urandom(8) + good[HEADER_SIZE:]] * SOME,
        "replayed": air.sent[-SOME:],
        "old recording": _old(air),
    }
    figures = {}
    for name, datagrams in cases.items():
        before = second.seal.counters.total()
        rounds = count // SOME
        begin = time.perf_counter()
        for number in range(rounds):
            for datagram in datagrams:
                second.seal.open(datagram, number * 0.001)
        figures[name] = (time.perf_counter() - begin) / (rounds * SOME) * 1e6
        assert second.seal.counters.total() == before + rounds * SOME
        second.seal.outbox.clear()
    air.say(first, b"still here")
    assert second.heard[-1] == (1, b"still here")
    assert len(second.seal._handshake.peers) == 1
    return figures


def _old(air: Air) -> list[bytes]:
    boot = SealedNode(1, air.random)
    return [boot.seal.seal(bytes(1000)) for _ in range(SOME)]


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = parser_for(__doc__)
    parser.add_argument("--rounds", type=int, default=50, help="rounds per measurement (default 50)")
    parser.add_argument("--forgeries", type=int, default=20_000, help="forged datagrams of each kind (default 20000)")
    parser.add_argument("--json", action="store_true", help="print JSON instead of tables")
    arguments = parser.parse_args()
    costs, dropped = sealing(arguments.rounds), floods(arguments.forgeries)
    if arguments.json:
        print(json.dumps({"sealing_us": costs, "dropping_us": dropped}))
        return 0
    print(f"{'datagram':16} {'seal':>8} {'open':>8} {'bare cipher':>12}   us")
    for name, row in costs.items():
        print(f"{name:16} {row['seal']:8.2f} {row['open']:8.2f} {row['bare cipher']:12.2f}")
    print(f"\n{'dropped':26} us each, of {arguments.forgeries}")
    for name, cost in dropped.items():
        print(f"{name:26} {cost:.2f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
