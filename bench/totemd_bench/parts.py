"""The parts of the main table. Each can be a run of its own, and has all subjects of its rows."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from totemd_bench.plan import Lineup

ROUNDS: Final = 3
SECONDS: Final = 3.0
"""The least sending time of a round."""

FAST: Final = ("one-1000/0.25ms", "all-1000/0.25ms", "all-1000/2ms", "one-1000", "all-1000")
SLOW: Final = "all-100/0.25ms"
"""Needs 20 s for a p99. It runs first, because the rows at 1000/s overload a large ring."""
LOSS: Final = "all-1000/0.25ms/0.1%"
HOPS: Final = ("one-1000/8ms", "all-1000/8ms", "safe-1000/8ms")
LARGE: Final = ("rate-16k", "all-rate-16k", "rate-16k/0.25ms", "all-rate-16k/0.25ms")
HOST_OFF: Final = ("fail-off", "fail-off/coefficient-125", "fail-off/1s")
PORTS: Final = ("port/1000mbit/4096k", "port/100mbit/256k", "port/10mbit/1024k", "port/10mbit/64k", "port/1mbit/4096k")

# Rounds have new rings where the time allows. The subjects then take turns, and share the host's slow minutes.


def _latency(rounds: int) -> Iterator[Lineup]:
    for nodes in (3, 8):
        yield Lineup(nodes, (SLOW, *FAST, LOSS))
        for number in range(1, rounds):
            yield Lineup(nodes, (*FAST, LOSS), number)
    yield Lineup(10, HOPS)


def _latency_32(rounds: int) -> Iterator[Lineup]:
    for number in range(rounds):
        yield Lineup(32, ("form", SLOW, *FAST), number)


def _throughput(rounds: int) -> Iterator[Lineup]:
    for number in range(rounds):
        yield Lineup(3, ("idle", "rate-64", "all-rate-64", *LARGE, "memory"), number)
    yield Lineup(32, (*("idle",) * rounds, *LARGE * rounds, "memory"))


def _failover(rounds: int) -> Iterator[Lineup]:
    for name in HOST_OFF:
        yield Lineup(3, (name,) * rounds, before=False)
    for name in HOST_OFF:
        # Long timeouts decide the result alone, so more rounds would only repeat it.
        times = rounds if name == HOST_OFF[-1] else 1
        yield Lineup(32, (name,) * times, before=False)


def _scarce(rounds: int) -> Iterator[Lineup]:
    yield Lineup(4, PORTS, before=False)
    yield Lineup(6, ("state/100mbit/256k",), before=False)
    # With the default timers, the split would end before any ring had noticed it.
    yield Lineup(4, ("quota/1s",), before=False)


PARTS: Final[Mapping[str, Callable[[int], Iterator[Lineup]]]] = {
    "latency": _latency,
    "latency-32": _latency_32,
    "throughput": _throughput,
    "failover": _failover,
    "scarce": _scarce,
}
"""The most important first."""


def lineups(names: Sequence[str], rounds: int) -> list[Lineup]:
    """Return the rings of the named parts."""
    return [lineup for name in names for lineup in PARTS[name](rounds)]
