"""Measurements that judge a ring under scarcity (protocol/, chapter "Proof").

A schedule starts each with an action. It judges only if its premise holds, so that a shrunk schedule cannot fail for
want of a node or of a repair.
"""

from collections import Counter
from math import inf
from typing import Final

from simulator.cluster import Cluster
from simulator.history import Configured, Delivered, Event, MessageId, QuorumChanged, Synchronized
from simulator.scarcity.ports import FRAME_MAX
from simulator.scarcity.streams import Stream
from totemd.ids import NodeId
from totemd.wire.cpg import MCAST_OVERHEAD

BYSTANDER_WAIT_S: Final = 0.2
BYTES_PER_BYTE_MAX: Final = 1.3
PORT_USE_MIN: Final = 0.7

BULK_MIN_BYTES: Final = 100_000
"""With less bulk than this, the ring's idle traffic would decide the ratios."""
RAMP_ROUND_TRIPS: Final = 20
"""The time that a sender gets to find the speed of the ports, before their use counts."""
DELIVERING_S: Final = 2.0
"""A ring that has recovered under load has delivered a message on every node within this time."""

_LOOK_S: Final = 0.01
_DATAGRAM_MAX: Final = 1472


def _is_working(world: Cluster) -> bool:
    living = world.living
    return len(living) == len(world.hosts) and world.whole() and all(life.node.has_quorum for life in living)


def _is_upset(event: Event) -> bool:
    return isinstance(event, Configured) or (isinstance(event, QuorumChanged) and not event.quorate)


def _payload_bytes(stream: Stream) -> int:
    count = len(stream.offered) if stream.interval_s else stream.count
    # The header of cpg is the same on corosync, and no business of the ring.
    return count * (stream.size + MCAST_OVERHEAD)


class Transfer:
    """Judges the streams that begin from now on, until all bulk has arrived everywhere or the faults end.

    A stream without gaps is bulk. A node that sends no bulk is a bystander.
    """

    def __init__(self, world: Cluster, figures: dict[str, float]) -> None:
        self._world = world
        self._figures = figures
        self._first_stream = len(world.streams)
        self._first_event = self._next_event = len(world.history)
        self._receipts: Counter[MessageId] = Counter()
        self._arrived: dict[MessageId, float] = {}
        """When each message had reached all nodes."""
        self._offered_before = self._offered_bytes()
        self._applies = self._is_open = len(world.hosts) > 1 and _is_working(world)
        world.at(world.now + _LOOK_S, self._look)

    @property
    def _streams(self) -> list[Stream]:
        return self._world.streams[self._first_stream :]

    @property
    def _bulk(self) -> list[Stream]:
        return [stream for stream in self._streams if not stream.interval_s and stream.count]

    @property
    def _copies(self) -> int:
        """How often a broadcast passes its sender's uplink."""
        schedule = self._world.schedule
        return schedule.nodes - 1 if schedule.one_socket or schedule.links else 1

    def _offered_bytes(self) -> dict[tuple[str, NodeId], int]:
        switch = self._world.network.switch
        sides = ("to", switch.inbound), ("from", switch.outbound)
        return {(side, nodeid): queues[nodeid].offered_bytes for side, queues in sides for nodeid in self._world.hosts}

    def _look(self) -> None:
        if self._is_open and self._has_arrived():
            self._judge_streams()
        elif self._is_open:
            self._world.at(self._world.now + _LOOK_S, self._look)

    def _has_arrived(self) -> bool:
        history = self._world.history
        for event in history[self._next_event :]:
            if isinstance(event, Delivered):
                self._receipts[event.message] += 1
                if self._receipts[event.message] == len(self._world.hosts):
                    self._arrived[event.message] = event.time
        self._next_event = len(history)
        bulk = self._bulk
        return bool(bulk) and all(
            stream.waiting_since is None and next(reversed(stream.offered)) in self._arrived for stream in bulk
        )

    def close(self) -> None:
        """End the measurement, and report what it has found."""
        # A member may be blamed for the traffic after it has ended, so the membership is watched to the end.
        if self._applies:
            self._judge_membership()
        if self._is_open:
            self._judge_streams()

    def _judge_streams(self) -> None:
        self._is_open = False
        world, bulk = self._world, self._bulk
        ended_at = world.now
        has_arrived = self._has_arrived()
        if has_arrived:
            ended_at = max(self._arrived[next(reversed(stream.offered))] for stream in bulk)
        self._judge_bystanders()
        if sum(map(_payload_bytes, bulk)) >= BULK_MIN_BYTES:
            self._judge_bytes()
            self._judge_use(ended_at - min(stream.began_at for stream in bulk))
            if not has_arrived:
                # Of an unfinished transfer these are only bounds, which can show a violation but no success.
                self._figures.pop("bytes_per_byte")
                self._figures.pop("port_use", None)

    def _judge_membership(self) -> None:
        upsets = [event for event in self._world.history[self._first_event :] if _is_upset(event)]
        self._figures["quorum_losses"] = sum(isinstance(event, QuorumChanged) for event in upsets)
        if upsets:
            first = upsets[0]
            assert isinstance(first, Configured | QuorumChanged)
            what = "lost quorum" if isinstance(first, QuorumChanged) else f"went on with the members {first.members}"
            text = f"node {first.node} {what} at {first.time:.3f} s, with no fault but the cluster's own traffic"
            self._world.violated("traffic costs no lease", "LOAD-2", text)

    def _judge_bystanders(self) -> None:
        world, senders = self._world, {stream.life for stream in self._bulk}
        waits = []
        for stream in (stream for stream in self._streams if stream.life not in senders):
            nodeid = stream.life.nodeid
            waits += [(self._arrived.get(ident, world.now) - due, due, nodeid) for ident, due in stream.offered.items()]
            if stream.waiting_since is not None and stream.waiting_since < world.now:
                waits.append((world.now - stream.waiting_since, stream.waiting_since, nodeid))
        if not waits:
            return
        wait_s, due, nodeid = max(waits)
        self._figures["bystander_wait_s"] = wait_s
        bound_s = BYSTANDER_WAIT_S + FRAME_MAX * max(map(self._seconds_per_byte, world.hosts))
        if wait_s > bound_s:
            text = f"node {nodeid}'s small message of {due:.3f} s waited {wait_s:.3f} s; the limit is {bound_s:.3f} s"
            world.violated("bystanders do not wait", "LOAD-3", text)

    def _judge_bytes(self) -> None:
        payload = sum(map(_payload_bytes, self._streams))
        needed = {"to": payload, "from": payload * self._copies}
        ratio, side, nodeid = max(
            ((now - self._offered_before[side, nodeid]) / needed[side], side, nodeid)
            for (side, nodeid), now in self._offered_bytes().items()
        )
        self._figures["bytes_per_byte"] = ratio
        if ratio > BYTES_PER_BYTE_MAX:
            text = (
                f"{ratio:.2f} bytes were sent {side} node {nodeid} per byte of payload; "
                f"the limit is {BYTES_PER_BYTE_MAX}"
            )
            self._world.violated("few bytes are wasted", "LOAD-4", text)

    def _judge_use(self, took_s: float) -> None:
        # One node sends at a time, as fast as the slowest port on its way lets it.
        ideal_s = sum(_payload_bytes(stream) * self._seconds_per_byte(stream.life.nodeid) for stream in self._streams)
        if not any(self._seconds_per_byte(stream.life.nodeid) for stream in self._bulk):
            return
        ideal_s *= FRAME_MAX / _DATAGRAM_MAX
        use = ideal_s / max(ideal_s, took_s - RAMP_ROUND_TRIPS * 2 * self._world.schedule.path.delay_s)
        self._figures["port_use"] = use
        if use < PORT_USE_MIN:
            text = (
                f"the bulk took {took_s:.3f} s or more where the ports allow {ideal_s:.3f} s: "
                f"a use of {use:.0%}, expected {PORT_USE_MIN:.0%}"
            )
            self._world.violated("ports are used", "LOAD-4", text)

    def _seconds_per_byte(self, sender: NodeId) -> float:
        switch = self._world.network.switch
        slowest = min(switch.inbound[nodeid].bytes_per_s for nodeid in self._world.hosts if nodeid != sender)
        return max(self._copies / switch.outbound[sender].bytes_per_s, 1 / slowest)


class Comeback:
    """Judges whether a ring that is stable from now on for `steady_s` comes back after a later disturbance."""

    def __init__(self, world: Cluster, figures: dict[str, float], steady_s: float) -> None:
        self._world = world
        self._figures = figures
        self._was_stable = False
        self._relieved_at = inf
        self._within_s = 0.0
        if _is_working(world):
            world.at(world.now + steady_s, self._note_stability, len(world.history))

    def _note_stability(self, first_event: int) -> None:
        self._was_stable = _is_working(self._world) and not any(map(_is_upset, self._world.history[first_event:]))

    def relieved(self, within_s: float) -> None:
        """Note that the disturbance has ended. The ring must be back `within_s` from now, and stay."""
        if self._was_stable:
            self._relieved_at, self._within_s = self._world.now, within_s

    def close(self) -> None:
        """End the measurement, and report what it has found."""
        world = self._world
        watched_s = world.now - self._relieved_at
        if watched_s <= self._within_s:
            return
        changes = (event for event in reversed(world.history) if isinstance(event, QuorumChanged | Synchronized))
        back_s = max(0.0, next(changes).time - self._relieved_at)
        problem = f"the ring last changed {back_s:.1f} s after the disturbance; the limit is {self._within_s:g} s"
        if not _is_working(world) or not self._delivers():
            back_s = watched_s
            problem = f"the ring does not work {watched_s:.1f} s after the disturbance: {world.unfinished()}"
        self._figures["comeback_s"] = back_s
        if back_s > self._within_s:
            world.violated("stable again", "LOAD-1", f"{problem}. It was stable on the same budget before")

    def _delivers(self) -> bool:
        world = self._world
        since = world.now - DELIVERING_S
        was_offered = any(
            due < world.now - 1 for stream in world.streams for due in stream.offered.values() if due > since
        )
        is_held_up = any((stream.waiting_since or inf) < since for stream in world.streams if stream.life.alive)
        delivering = {event.node for event in world.history if isinstance(event, Delivered) and event.time > since}
        return len(delivering) == len(world.hosts) or not (was_offered or is_held_up)
