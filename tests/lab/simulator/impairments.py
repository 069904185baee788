"""Simulated network faults of one node: loss, delay, flapping, MTU black holes, IP address conflicts and firewalls.

They affect all of the node's links, in addition to the simulated network's usual loss and delay. They last until the
scenario runs the action `cure` on the node, or ends all faults.
"""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final

from totemd.ids import NodeId


@dataclass(slots=True)
class Direction:
    """Simulated network faults, such as loss and delay, for one direction of a node's traffic."""

    loss: float = 0.0
    delay_s: float = 0.0
    jitter_s: float = 0.0
    """The maximum random delay that is added to each packet, on top of the fixed delay."""
    mtu_bytes: float = inf
    filtered: bool = False
    """Whether a firewall blocks the ring's port in this direction."""


class Impairment:
    """The simulated network faults of one node, with one method to start each kind of fault."""

    def __init__(self) -> None:
        self.inbound = Direction()
        self.outbound = Direction()
        self.stolen = False
        self.thief_answers = False
        self._flapping: tuple[float, float, float] | None = None

    def drop(self, now: float, inbound: float, outbound: float) -> None:
        """Drop the fraction `inbound` of the packets to the node, and the fraction `outbound` of those from it."""
        self.inbound.loss, self.outbound.loss = inbound, outbound

    def delay(self, now: float, inbound_s: float, outbound_s: float, jitter_s: float) -> None:
        """Delay the packets to and from the node by fixed times, plus a random jitter that may reorder them."""
        self.inbound.delay_s, self.outbound.delay_s = inbound_s, outbound_s
        self.inbound.jitter_s = self.outbound.jitter_s = jitter_s

    def flap(self, now: float, down_s: float, up_s: float) -> None:
        """Make the node's network lose all packets for `down_s` and work for `up_s`, in turn. Its interface appears to
        stay up."""
        self._flapping = (now, down_s, up_s) if down_s else None

    def blackhole(self, now: float, inbound_bytes: float, outbound_bytes: float) -> None:
        """Silently drop IP packets to and from the node that exceed the given sizes; 0 means no limit."""
        self.inbound.mtu_bytes, self.outbound.mtu_bytes = inbound_bytes or inf, outbound_bytes or inf

    def steal(self, now: float, thief_answers: float) -> None:
        """Simulate an IP address conflict, in which another host receives this node's unicast packets.

        That host replies with ICMP errors if `thief_answers` is set, and otherwise stays silent.
        """
        self.stolen, self.thief_answers = True, bool(thief_answers)

    def reject(self, now: float, drops_outbound: float) -> None:
        """Simulate a firewall that rejects inbound ring packets with ICMP, and optionally drops outbound ones."""
        self.inbound.filtered, self.outbound.filtered = True, bool(drops_outbound)

    def is_down(self, now: float) -> bool:
        """Return whether a flapping link is in its down phase."""
        if self._flapping is None:
            return False
        since, down_s, up_s = self._flapping
        return (now - since) % (down_s + up_s) < down_s


IMPAIRMENT_ACTIONS: Final[dict[str, Callable[..., None]]] = {
    "drop": Impairment.drop,
    "delay": Impairment.delay,
    "flap": Impairment.flap,
    "blackhole": Impairment.blackhole,
    "steal": Impairment.steal,
    "reject": Impairment.reject,
}

_SOUND: Final = Impairment()


class Impairments:
    """Tracks the network faults injected into each simulated node, and decides which packets they affect."""

    # These faults have their own random number generator, so that they do not change the random fate of other packets.

    def __init__(self, seed: int) -> None:
        self.nodes: dict[NodeId, Impairment] = {}
        self.periods: list[tuple[NodeId, float, float]] = []
        """The periods in which a node had a network fault, as (node id, start, end). An ongoing fault ends at inf."""
        self.oversize_drops: list[float] = []
        """The times at which an MTU black hole dropped a packet."""
        self._random = Random(f"{seed} impairments").random

    def apply(self, verb: str, nodeid: NodeId, now: float, *arguments: float) -> None:
        """Start the network fault named `verb`, such as "drop", on a node. The verb "cure" ends all its faults."""
        if verb == "cure":
            self.nodes.pop(nodeid, None)
            self.periods = [(one, begin, min(end, now) if one == nodeid else end) for one, begin, end in self.periods]
        else:
            self.periods.append((nodeid, now, inf))
            IMPAIRMENT_ACTIONS[verb](self.nodes.setdefault(nodeid, Impairment()), now, *arguments)

    def ring_delay_s(self, source: NodeId, target: NodeId, now: float, size: int, *, unicast: bool) -> float | None:
        """Return the delay in seconds that simulated faults add to a Totem packet, or None if they drop it.

        A `unicast` packet is also lost if another host has taken the IP address of `target`.
        """
        sender, receiver = self.nodes.get(source, _SOUND), self.nodes.get(target, _SOUND)
        if sender.outbound.filtered or receiver.inbound.filtered or (unicast and receiver.stolen):
            return None
        if size > min(sender.outbound.mtu_bytes, receiver.inbound.mtu_bytes):
            self.oversize_drops.append(now)
            return None
        return self._delay_s(sender, receiver, now)

    def probe_delay_s(self, asker: NodeId, target: NodeId, now: float) -> float | None:
        """Return the seconds that simulated faults add to the round trip of a host probe.

        Node `asker` sends such a probe to test whether the host of node `target` is up. Return None if a fault drops
        the probe or its ICMP reply.
        """
        one, other = self.nodes.get(asker, _SOUND), self.nodes.get(target, _SOUND)
        if one.stolen or (other.stolen and not other.thief_answers):
            return None
        there_s = self._delay_s(one, other, now)
        back_s = None if there_s is None else self._delay_s(other, one, now + there_s)
        return None if there_s is None or back_s is None else there_s + back_s

    def of(self, nodeid: NodeId) -> Impairment:
        """Return the current network faults of a simulated node. The caller must not modify them."""
        return self.nodes.get(nodeid, _SOUND)

    def _delay_s(self, sender: Impairment, receiver: Impairment, now: float) -> float | None:
        if sender.is_down(now) or receiver.is_down(now):
            return None
        total_s = 0.0
        for direction in (sender.outbound, receiver.inbound):
            if direction.loss and self._random() < direction.loss:
                return None
            total_s += direction.delay_s + (direction.jitter_s and direction.jitter_s * self._random())
        return total_s
