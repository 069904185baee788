"""A simulated attacker on an encrypted ring, who can capture and inject packets but does not have the key.

The attacker builds datagrams from captured traffic. `attack N KIND COUNT` sends node N datagrams of one kind:

    replay      a packet sent to N earlier, from its original source address
    old         a packet from an incarnation that has ended
    swap        a packet meant for another node, with a random source address
    reflect     a packet that N itself has sent
    flip        a packet sent to N, with one bit flipped
    truncate    the beginning of a packet sent to N
    forge       a valid header followed by random bytes
    other       a packet from a cluster with the same key and a different id
"""

from collections import deque
from random import Random
from typing import Final

from totemd.ids import NodeId
from totemd.record import record

ATTACKS: Final = ("replay", "old", "swap", "reflect", "flip", "truncate", "forge", "other")
"""The kinds of forged datagram that the simulated attacker can send."""

# There are two buffers: one for recent traffic, and one for the traffic of daemons that have ended.
HEARD_MAX: Final = 3000
"""Maximum number of datagrams in each of the simulated attacker's capture buffers."""


@record
class Heard:
    """A datagram that the simulated attacker has captured, with its sender and receiver."""

    source: NodeId
    target: NodeId
    life: int
    data: bytes


class Attacker:
    """A simulated attacker that captures and forges datagrams. The run's seed determines its choices."""

    def __init__(self, seed: int, other_cluster: bytes) -> None:
        """Create the attacker. `other_cluster` is a datagram from a foreign cluster, for use in attacks."""
        self._random: Final = Random(f"{seed} attacker")
        self._other_cluster: Final = other_cluster
        self._heard: deque[Heard] = deque(maxlen=HEARD_MAX)
        self._old: deque[Heard] = deque(maxlen=HEARD_MAX)

    def hear(self, source: NodeId, target: NodeId, life: int, data: bytes) -> None:
        """Capture a datagram from the simulated network, for use in later attacks."""
        self._heard.append(Heard(source, target, life, data))

    def life_is_over(self, life: int) -> None:
        """Save the datagrams captured from a daemon that has exited, so that the attacker can replay them later.

        `life` is the serial number that the simulator gave to that run of the daemon.
        """
        self._old.extend(heard for heard in self._heard if heard.life == life)

    def forge(self, kind: str, target: NodeId, nodes: int) -> tuple[bytes, NodeId] | None:
        """Forge a datagram for an attack on node `target`, and return (datagram, spoofed source node).

        Return None if no captured packet suits this `kind` of attack.
        """
        random = self._random
        known = self._old if kind == "old" else self._heard
        mine = {
            "reflect": [heard for heard in known if heard.source == target],
            "swap": [heard for heard in known if heard.target != target],
            "forge": list(known),
            "other": list(known),
        }.get(kind, [heard for heard in known if heard.target == target])
        if not mine:
            return None
        heard = random.choice(mine)
        data, source = heard.data, heard.source
        match kind:
            case "swap":
                source = random.randint(1, nodes)
            case "flip":
                bit = random.randrange(8 * len(data))
                data = data[: bit // 8] + bytes((data[bit // 8] ^ 1 << bit % 8,)) + data[bit // 8 + 1 :]
            case "truncate":
                data = data[: random.randrange(len(data))]
            case "forge":
                data = data[:37] + random.randbytes(random.choice((0, 16, 86, 1400)))
            case "other":
                data = self._other_cluster
        return data, source
