"""Benchmarks of false positives: nodes are briefly paused or cut off, and none may be evicted."""

import random
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass
from typing import Final

from simulator.schedules.disturbances import LOSS_PERCENT, REST_S, Disturbance, draw
from totemd_bench.changes import bound_s
from totemd_bench.failures import rings_for_nothing, threw_out
from totemd_bench.figures import Figures
from totemd_bench.plan import Options, token_s
from totemd_bench.stage import Ring
from totemd_bench.watch import View, Watchers
from totemd_lab.faults import firewalled, lossy, paused
from totemd_lab.namespaces import NamespaceNode

FORMED_S: Final = 20.0

SILENCE_S: Final = 1.0
"""The failure timeout assumed without --silence."""


@dataclass(frozen=True)
class Done:
    """A completed disturbance."""

    begin_ns: int
    nodeid: int
    drawn: Disturbance
    took_s: float
    """The actual duration, which exceeds the planned one on a busy host."""

    def __str__(self) -> str:
        return f"{self.drawn.kind} at n{self.nodeid} for {self.took_s:.3f} s (meant: {self.drawn.lasts_s:.3f} s)"


def disturb(node: NamespaceNode, disturbance: Disturbance) -> Done:
    """Apply a disturbance to the node, then undo it."""
    faults: dict[str, list[AbstractContextManager[object]]] = {
        "machine": [firewalled(node), paused(node)],
        "link": [firewalled(node)],
        "daemon": [paused(node)],
        "much lost": [lossy(node, percent=80)],
        "all lost": [lossy(node)],
    }
    first, *others = faults[disturbance.kind]
    over = time.monotonic() + disturbance.lasts_s
    with first, ExitStack() as held:
        begin_ns = time.monotonic_ns()
        for fault in others:
            held.enter_context(fault)
        time.sleep(max(0.0, over - time.monotonic()))
    return Done(begin_ns, node.nodeid, disturbance, (time.monotonic_ns() - begin_ns) / 1e9)


def disturbed(ring: Ring, options: Options, note: Callable[[str], None]) -> Figures:
    """Disturb random nodes one at a time, and record evictions and quorum losses.

    Raises RingError if the ring is not whole again in the end.
    """
    everyone = ring.nodeids
    silence_s = SILENCE_S if options.silence_ms is None else options.silence_ms / 1000
    token_timeout_s = token_s(options, len(everyone))
    chance = random.Random()
    done: list[Done] = []
    with Watchers(ring, ring.nodes) as watchers:
        watchers.wait(everyone, FORMED_S)
        watchers.enter_context(lossy(*ring.nodes, percent=LOSS_PERCENT))
        over = time.monotonic() + options.disturbed_s
        while time.monotonic() < over:
            time.sleep(chance.uniform(*REST_S))
            drawn = draw(chance, silence_s=silence_s, token_timeout_s=token_timeout_s, nodes=len(everyone))
            done.append(disturb(chance.choice(ring.nodes), drawn))
        watchers.wait(everyone, bound_s(options, len(everyone)))
        views = watchers.views()
    since = {nodeid: [view for view in ones if view.time_ns > done[0].begin_ns] for nodeid, ones in views.items()}
    cost_a_member = cost_quorum = 0
    for one, end_ns in zip(done, [*(later.begin_ns for later in done[1:]), time.monotonic_ns()], strict=True):
        after = {
            nodeid: [view for view in ones if one.begin_ns < view.time_ns <= end_ns] for nodeid, ones in since.items()
        }
        if threw_out(after, everyone):
            cost_a_member += 1
            note(f"N={len(everyone)} {ring.engine.label}: {one} threw out a node")
        if one.drawn.lasts_s > silence_s:
            # After so long a pause, a node may have been evicted, so it reports no quorum until it gets the token.
            del after[one.nodeid]
        if losses := list(_losses_of_quorum(after, one.begin_ns)):
            cost_quorum += 1
            note(f"N={len(everyone)} {ring.engine.label}: {one} cost quorum: {', '.join(losses)}")
    return {
        "disturbances": float(len(done)),
        "cost_a_member": float(cost_a_member),
        "cost_quorum": float(cost_quorum),
        "for_nothing": float(rings_for_nothing(since)),
    }


def _losses_of_quorum(views: Mapping[int, Sequence[View]], begin_ns: int) -> Iterator[str]:
    """Describe which nodes lost quorum, and for which interval."""
    for nodeid, ones in views.items():
        lost = next((view for view in ones if not view.quorate), None)
        if lost is not None:
            back = next((view for view in ones if view.quorate and view.time_ns > lost.time_ns), None)
            until = "" if back is None else f" to {(back.time_ns - begin_ns) / 1e9:.3f}"
            yield f"n{nodeid} from {(lost.time_ns - begin_ns) / 1e9:.3f}{until} s"
