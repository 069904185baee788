"""The cases of the sweep, generated from a seed."""

import random
from collections.abc import Iterator

from totemd_sick import sickness
from totemd_sick.cases import SPLITS, Case, Outage, SickNode, Split
from totemd_sick.cluster import RINGS, Setup


def sweep(seed: str, rounds: int, fault_s: float) -> dict[str, Case]:
    """The cases by name: KIND/RING/NODES/ROUND. Further rounds add cases and do not change the earlier ones."""
    return {
        f"{kind}/{case.setup.ring}/{case.setup.nodes}/{number}": case
        for number in range(1, rounds + 1)
        for kind, case in _round(random.Random(f"{seed} {number}"), number, fault_s)
    }


def _round(source: random.Random, number: int, fault_s: float) -> Iterator[tuple[str, Case]]:
    """Every kind of fault on every kind of ring. Ring sizes alternate, also from one round to the next."""
    for row, kind in enumerate(sickness.KINDS):
        # Each ring gets its value from a different part of the range.
        parts = source.sample(range(len(RINGS)), len(RINGS))
        for column, (ring, part) in enumerate(zip(RINGS, parts, strict=True)):
            nodes = (3, 5)[(number + row + column) % 2]
            fault = sickness.draw(kind, (part + source.random()) / len(RINGS), source)
            yield kind, SickNode(Setup(ring, nodes), source.randint(1, nodes), fault, fault_s)
    for row, kind in enumerate(("silent-node", "silent-switch")):
        for column, ring in enumerate(RINGS):
            nodes = (3, 5)[(number + row + column) % 2]
            setup = Setup(ring, nodes, silence_ms=None, token_ms=30_000)
            yield kind, Outage(setup, source.randint(1, nodes), whole_switch=kind == "silent-switch")
    for row, variant in enumerate(reversed(SPLITS)):
        for column, ring in enumerate(RINGS):
            # The longer timeout shows an overlap that a restart is too slow for with the short one.
            silence_ms = (1000, 3000)[(number + row + column) % 2]
            yield variant, Split(Setup(ring, silence_ms=silence_ms), source.randint(1, 3), variant)
