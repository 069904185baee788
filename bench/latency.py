"""Measure a single workload at one ring size. The full benchmark is `make bench`.

Further options are those of the benchmark; `make bench BENCH_ARGS=--help` shows them.
"""

import sys

from bench_script import parser_for
from totemd_bench.__main__ import main as measure


def main() -> int:
    """Run the benchmark and return the exit status."""
    parser = parser_for(__doc__)
    parser.add_argument("--nodes", type=int, default=3, help="nodes of each ring (default 3)")
    parser.add_argument("--rate", type=int, default=1000, help="messages per second; 0: unlimited (default 1000)")
    parser.add_argument("--size", type=int, default=64, help="message size in bytes (default 64)")
    parser.add_argument("--rounds", type=int, default=5, help="rounds for each engine (default 5)")
    parser.add_argument("--all", action="store_true", help="every node sends; --rate is the total")
    arguments, others = parser.parse_known_args()
    cell = f"{'all:' if arguments.all else ''}{arguments.size}@{arguments.rate}"
    numbers = ["--nodes", str(arguments.nodes), "--work", cell, "--rounds", str(arguments.rounds)]
    return measure([*numbers, *others])


if __name__ == "__main__":
    sys.exit(main())
