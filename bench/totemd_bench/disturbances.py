"""Cells in which nobody fails: nodes stand still, or are cut off, for a moment; none of them may be given up."""

import os
import random
import signal
import time
from collections.abc import Callable
from typing import Final

from totemd.sim.disturbances import LOSS_PERCENT, REST_S, Disturbance, draw
from totemd_bench.changes import bound_s
from totemd_bench.failures import rings_for_nothing, threw_out
from totemd_bench.figures import Figures
from totemd_bench.plan import Options, token_s
from totemd_bench.stage import Ring
from totemd_bench.watch import Watchers
from totemd_lab.faults import heal, lose, silence
from totemd_lab.nodes import Node

FORMED_S: Final = 20.0

SILENCE_S: Final = 1.0
"""What --silence is if nothing else is asked for."""


def disturb(node: Node, disturbance: Disturbance) -> None:
    """Have the node live through it."""
    begin: list[Callable[[], object]] = []
    end: list[Callable[[], object]] = []
    if disturbance.kind in ("machine", "link"):
        begin.append(lambda: silence(node))
        end.append(lambda: lose(node, LOSS_PERCENT))
    if disturbance.kind in ("machine", "daemon"):
        begin.append(lambda: os.kill(node.pid, signal.SIGSTOP))
        end.append(lambda: os.kill(node.pid, signal.SIGCONT))
    if disturbance.kind in ("much lost", "all lost"):
        begin.append(lambda: lose(node, 80 if disturbance.kind == "much lost" else 100))
        end.append(lambda: lose(node, LOSS_PERCENT))
    over = time.monotonic() + disturbance.lasts_s
    try:
        for action in begin:
            action()
        time.sleep(max(0.0, over - time.monotonic()))
    finally:
        for action in reversed(end):
            action()


def lossy(ring: Ring, load: Callable[[], Figures]) -> Figures:
    """Messages are sent while packets of all kinds get lost, the token too."""
    try:
        for node in ring.nodes:
            lose(node, LOSS_PERCENT)
        return load()
    finally:
        for node in ring.nodes:
            heal(node)


def disturbed(ring: Ring, options: Options) -> Figures:
    """One node after the other is disturbed. Raises RingError if the ring is not whole again in the end."""
    everyone = [node.nodeid for node in ring.nodes]
    silence_s = SILENCE_S if options.silence_ms is None else options.silence_ms / 1000
    token_timeout_s = token_s(options, len(everyone))
    chance = random.Random()
    done: list[tuple[int, int, float]] = []
    watchers = Watchers(ring, ring.nodes)
    try:
        watchers.wait(everyone, FORMED_S)
        for node in ring.nodes:
            lose(node, LOSS_PERCENT)
        over = time.monotonic() + options.disturbed_s
        while time.monotonic() < over:
            time.sleep(chance.uniform(*REST_S))
            drawn = draw(chance, silence_s=silence_s, token_timeout_s=token_timeout_s, nodes=len(everyone))
            node = chance.choice(ring.nodes)
            done.append((time.monotonic_ns(), node.nodeid, drawn.lasts_s))
            disturb(node, drawn)
        watchers.wait(everyone, bound_s(options, len(everyone)))
        views = watchers.views()
    finally:
        for node in ring.nodes:
            heal(node)
        watchers.close()
    since = {nodeid: [view for view in ones if view.time_ns > done[0][0]] for nodeid, ones in views.items()}
    cost_a_member = cost_quorum = 0
    for (begin, node_id, lasts_s), end in zip(done, [*(one[0] for one in done[1:]), time.monotonic_ns()], strict=True):
        after = {nodeid: [view for view in ones if begin < view.time_ns <= end] for nodeid, ones in since.items()}
        cost_a_member += threw_out(after, everyone)
        if lasts_s > silence_s:
            # Who wakes after so long cannot know whether the others have gone on, and says so until it has the token.
            del after[node_id]
        cost_quorum += any(not view.quorate for ones in after.values() for view in ones)
    return {
        "disturbances": float(len(done)),
        "cost_a_member": float(cost_a_member),
        "cost_quorum": float(cost_quorum),
        "for_nothing": float(rings_for_nothing(since)),
    }
