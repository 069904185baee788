"""Benchmarks of node and link failures: recovery time and side effects on the survivors."""

import os
import random
import signal
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from totemd_bench.changes import SETTLE_S, bound_s
from totemd_bench.figures import Figures
from totemd_bench.plan import Cell, Options, token_s
from totemd_bench.stage import Ring, require
from totemd_bench.watch import View, Watchers, last_ns
from totemd_lab import native, proc
from totemd_lab.faults import deaf_to, unplugged
from totemd_lab.namespaces import STAGGER_S, CorosyncNode, NamespaceNode, TotemdNode
from totemd_lab.places import Process

PULSE_S: Final = 0.05
"""Interval of one survivor's heartbeat messages, which show how long delivery stalls."""

CROWD_PULSE_S: Final = 0.2
"""Heartbeat interval when all nodes send."""

FAST_PULSE_S: Final = 0.001
LINK_REST_S: Final = 12.0

WORKS_S: Final = 0.5
"""A node's ring counts as working if it delivered messages from a majority within this window."""

STEP_S: Final = 0.1
"""How finely the time in a working ring is measured."""

FLOW_S: Final = 20.0
"""Timeout for messages to reach all nodes once they agree on the membership."""

type Delivery = tuple[int, int]
"""A message's delivery time (CLOCK_MONOTONIC, ns) and sender."""


class Pulse(NamedTuple):
    """A delivered heartbeat message. The sender and the time of its offer identify it."""

    delivered_ns: int
    sender: int
    offered_ns: int
    members: int
    """The size of the group, as the receiver knew it."""


class Pulses(ExitStack):
    """A heartbeat client on each node; those on `senders` multicast every `interval_s`."""

    def __init__(
        self, ring: Ring, nodes: Iterable[NamespaceNode], senders: Sequence[NamespaceNode], interval_s: float
    ) -> None:
        super().__init__()
        tag = time.monotonic_ns()
        self._senders = {node.nodeid for node in senders}
        self._outputs: dict[int, Path] = {}
        for node in nodes:
            interval_us = round(interval_s * 1e6) if node in senders else 0
            argv = [*ring.programs.prefix, str(ring.programs.pulse), f"pulse-{tag}", str(interval_us)]
            output = self._outputs[node.nodeid] = node.directory / f"pulse-{tag}"
            self.callback(output.unlink, missing_ok=True)
            self.callback(Process(node.place, argv, output).close)

    def received(self) -> dict[int, list[Pulse]]:
        """Return the messages that each node has delivered so far."""
        return {nodeid: parse_pulses(output.read_text()) for nodeid, output in self._outputs.items()}

    def deliveries(self) -> dict[int, list[Delivery]]:
        """Return each node's deliveries so far."""
        return {nodeid: [(at, sender) for at, sender, *_ in ones] for nodeid, ones in self.received().items()}

    def longest_wait_ns(self, begin_ns: int, end_ns: int) -> int:
        """Wait until all nodes have the messages offered in this period; return the longest delay. Raises RingError."""

        def have_later_ones() -> bool:
            heard = ({one.sender for one in ones if one.offered_ns > end_ns} for ones in self.received().values())
            return all(senders == self._senders for senders in heard)

        require(have_later_ones, FLOW_S, lambda: f"a small message has waited for more than {FLOW_S:g} s")
        pulses = (one for ones in self.received().values() for one in ones if one.offered_ns > begin_ns)
        return max(one.delivered_ns - one.offered_ns for one in pulses)

    def wait_after(self, time_ns: int) -> dict[int, list[Delivery]]:
        """Wait until every node has a delivery after `time_ns`; return all deliveries. Raises RingError."""

        def silent() -> list[str]:
            return [f"n{nodeid}" for nodeid, ones in self.deliveries().items() if not ones or ones[-1][0] <= time_ns]

        require(lambda: not silent(), FLOW_S, lambda: f"no message is delivered to {', '.join(silent())}")
        return self.deliveries()


def parse_pulses(text: str) -> list[Pulse]:
    """Parse the output of pulse.c, ignoring an incomplete last line."""
    lines = [line.split() for line in text.splitlines(keepends=True) if line.endswith("\n")]
    return [Pulse(*map(int, words)) for words in lines]


def longest_silence_ns(deliveries: Sequence[Delivery], begin_ns: int) -> int:
    """The longest time between two deliveries of which the second came after `begin_ns`."""
    times = [at for at, _ in deliveries]
    return max((later - at for at, later in pairwise(times) if later > begin_ns), default=0)


def working_share(deliveries: Mapping[int, Sequence[Delivery]], begin_ns: int, end_ns: int) -> float:
    """Return the fraction of time in which a majority of nodes each receive messages from a majority."""
    enough, window, step = len(deliveries) // 2 + 1, round(WORKS_S * 1e9), round(STEP_S * 1e9)
    moments = range(begin_ns, end_ns, step)
    working = 0
    for moment in moments:
        heard = [{who for at, who in ones if moment - window < at <= moment} for ones in deliveries.values()]
        working += sum(len(senders) >= enough for senders in heard) >= enough
    return working / len(moments)


def threw_out(views: Mapping[int, Sequence[View]], healthy: Iterable[int]) -> bool:
    """Return whether a healthy node was missing from another healthy node's view."""
    wanted = set(healthy)
    return any(not wanted <= set(view.members) for ones in views.values() for view in ones)


def rings_for_nothing(views: Mapping[int, Sequence[View]]) -> int:
    """Count new rings with unchanged membership; return the maximum over all nodes."""
    return max(
        (
            sum(one.ring != other.ring and one.members == other.members for one, other in pairwise(ones))
            for ones in views.values()
        ),
        default=0,
    )


def victims_of(cell: Cell, nodes: Sequence[NamespaceNode], number: int) -> list[NamespaceNode]:
    """Choose the nodes for failure `number` (from 0): in turn the last node, the representative, its successor."""
    first = (-1, 0, 1)[number % 3]
    return [nodes[first], nodes[first - 1]] if cell.base_name == "fail-two" else [nodes[first]]


def kill_all_of(node: NamespaceNode) -> None:
    """Kill the daemon and its children as if simultaneously."""
    # Pause the daemon first, so that it cannot react to a child's exit.
    node.pause()
    for child in proc.children(node.pid):
        with suppress(ProcessLookupError):
            os.kill(child, signal.SIGKILL)
    node.signal(signal.SIGKILL)


def fail(ring: Ring, cell: Cell, victims: Sequence[NamespaceNode], cables: ExitStack) -> None:
    """Inject the cell's kind of failure into `victims`. Closing `cables` plugs them in again."""
    if cell.base_name == "fail-off":
        for node in victims:
            cables.enter_context(unplugged(ring, node))
    for node in victims:
        if cell.base_name in ("fail-group", "fail-off"):
            kill_all_of(node)
        else:
            node.signal(signal.SIGKILL)


def failure(ring: Ring, options: Options, cell: Cell, number: int) -> Figures:
    """Fail nodes, time the survivors' membership change, then restart the nodes. Raises RingError."""
    everyone = ring.nodeids
    victims = victims_of(cell, ring.nodes, number)
    others = [node for node in ring.nodes if node not in victims]
    rest = [node.nodeid for node in others]
    with (
        Watchers(ring, others) as watchers,
        Pulses(ring, others, others[-1:], PULSE_S) as pulses,
        ExitStack() as cables,
    ):
        watchers.wait(everyone, FLOW_S)
        pulses.wait_after(0)
        in_force = _timeout_in_force(ring, others[0])
        # Randomize the token's position.
        time.sleep(SETTLE_S + random.random())
        begin = time.monotonic_ns()
        fail(ring, cell, victims, cables)
        end = last_ns(watchers.wait(rest, bound_s(options, len(everyone))))
        deliveries = pulses.wait_after(end)
        views = {nodeid: [view for view in ones if view.time_ns > begin] for nodeid, ones in watchers.views().items()}
        pulses.close()
        cables.close()
        _start_again(ring, victims)
        for node in victims:
            watchers.add(node)
        watchers.wait(everyone, bound_s(options, len(everyone)))
    return in_force | {
        "detected": (end - begin) / 1e9,
        "stood": max(longest_silence_ns(ones, begin) for ones in deliveries.values()) / 1e9,
        "evicted": float(threw_out(views, rest)),
        "for_nothing": float(rings_for_nothing(views)),
    }


def _timeout_in_force(ring: Ring, node: NamespaceNode) -> Figures:
    """Ask totemd for its failure timeout, because its default depends on the host. Empty if it does not say."""
    if not isinstance(node, TotemdNode):
        return {"timeout": token_s(ring.options, len(ring.nodes))}
    status = native.status(node.socket) or {}
    timeout = status.get("failure_timeout") or {}
    seconds = timeout.get("ring_seconds")
    return {"timeout": seconds} if seconds else {}


def _start_again(ring: Ring, nodes: Iterable[NamespaceNode]) -> None:
    for node in nodes:
        node.kill()
        ring.start_node(node)
        if isinstance(node, CorosyncNode):
            # corosync daemons that start simultaneously may abort.
            time.sleep(STAGGER_S)


def cut(ring: Ring, options: Options, cell: Cell) -> Figures:
    """Block traffic between two nodes for a while, in one or both directions. Raises RingError."""
    nodes, everyone = ring.nodes, ring.nodeids
    # The third node's predecessor in the ring; or the representative and the last node, which sends it the token.
    deaf = {nodes[2]: nodes[1]} if cell.name == "cut-one-way" else {nodes[0]: nodes[-1], nodes[-1]: nodes[0]}
    with Watchers(ring, nodes) as watchers, Pulses(ring, nodes, nodes, CROWD_PULSE_S) as pulses:
        watchers.wait(everyone, FLOW_S)
        pulses.wait_after(0)
        time.sleep(SETTLE_S + WORKS_S)
        begin = time.monotonic_ns()
        with ExitStack() as filters:
            for node, unheard in deaf.items():
                filters.enter_context(deaf_to(node, unheard.address))
            time.sleep(options.cut_s)
            end = time.monotonic_ns()
        found: Figures = {
            "working": 100 * working_share(pulses.deliveries(), begin, end),
            "rings": float(max(sum(begin < view.time_ns < end for view in ones) for ones in watchers.views().values())),
            "ended": float(sum(not node.running() for node in nodes)),
        }
        if not found["ended"]:
            views = watchers.wait(everyone, bound_s(options, len(everyone)))
            found["healed"] = max(0.0, (last_ns(views) - end) / 1e9)
        return found


def cut_network(ring: Ring, options: Options) -> Figures:
    """The second node's first network is cut while a thousand messages a second are sent. Raises RingError."""
    nodes, everyone = ring.nodes, ring.nodeids
    with Watchers(ring, nodes) as watchers, Pulses(ring, nodes, nodes[:1], FAST_PULSE_S) as pulses:
        watchers.wait(everyone, FLOW_S)
        pulses.wait_after(0)
        # corosync is slower to declare a link down if it came up recently.
        time.sleep(LINK_REST_S)
        begin = time.monotonic_ns()
        with unplugged(ring, nodes[1]):
            time.sleep(options.cut_s)
            deliveries = pulses.wait_after(time.monotonic_ns())
            return {
                "stood": max(longest_silence_ns(ones, begin) for ones in deliveries.values()) / 1e9,
                "rings": float(max(sum(begin < view.time_ns for view in ones) for ones in watchers.views().values())),
            }
