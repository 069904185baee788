"""The faults of a single node, and the ranges of their values."""

import random
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final

from totemd_lab import faults
from totemd_lab.namespaces import NamespaceCluster
from totemd_lab.network.relay import Impairment

KINDS: Final = ("loss", "delay", "flapping", "mtu", "stolen")


@dataclass(frozen=True)
class Sickness:
    """One node's fault."""

    description: str
    impairment: Impairment | None
    """None: the node's address is stolen."""

    def applied(self, lab: NamespaceCluster, nodeid: int) -> AbstractContextManager[None]:
        """Apply the fault until the context ends."""
        if self.impairment is None:
            return faults.address_stolen(lab, lab.node(nodeid))
        return faults.impaired(lab, lab.node(nodeid), self.impairment)


STOLEN: Final = Sickness("stolen address", None)


def loss(percent: float) -> Sickness:
    return Sickness(f"{percent:.0f} % loss", Impairment(loss_percent=percent))


def delay(each_way_s: float) -> Sickness:
    return Sickness(f"{each_way_s:.2f} s delay", Impairment(delay_s=each_way_s))


def flapping(down_s: float, up_s: float) -> Sickness:
    return Sickness(f"{down_s:.2f} s down, {up_s:.2f} s up", Impairment(down_s=down_s, up_s=up_s))


def black_hole(mtu_bytes: int) -> Sickness:
    return Sickness(f"black hole above {mtu_bytes} bytes", Impairment(mtu_bytes=mtu_bytes))


def draw(kind: str, quantile: float, source: random.Random) -> Sickness:
    """A fault of this kind whose main value lies at `quantile` (0 to 1) of its range; times on a logarithmic scale."""
    match kind:
        case "loss":
            return loss(round(10 + 90 * quantile))
        case "delay":
            return delay(0.1 * (2 / 0.1) ** quantile)
        case "flapping":
            period_s, down = 0.3 * (10 / 0.3) ** quantile, source.uniform(0.1, 0.95)
            return flapping(period_s * down, period_s * (1 - down))
        case "mtu":
            return black_hole(round(576 + (1400 - 576) * quantile))
        case _:
            return STOLEN
