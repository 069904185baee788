"""Takes this node out of the ring if its interface MTU is too small for the other nodes' packets.

Such a node receives small packets, such as the token, but no large messages. The other nodes would wait forever for it
to catch up.

A small MTU is harmless if all nodes have the same MTU, because packets then arrive fragmented. The node therefore
leaves only after it has actually failed to receive messages (protocol/, chapter "Ordering").
"""

from dataclasses import replace
from typing import Final

from totemd.config.model import TotemParameters
from totemd.limits import IP_UDP_HEADERS, MCAST_HEADER_SIZE
from totemd.node.context import NodeContext
from totemd.node.links.envelope import Envelope
from totemd.node.links.gate import Gate
from totemd.totem.causes import Cause, CauseKind
from totemd.totem.ring import Ring

# Must be above the 10 rotations that a retransmission may take, and below the 30 after which an idle ring holds its
# token.
ROTATIONS: Final = 25
"""How many token rotations a node with too small an MTU waits for missing messages. It caps totem.fail_recv_const."""

# The delay doubles after each attempt, because attempts disturb the other nodes.
RETRY_S: Final = 60.0
"""Initial delay before this node tries to rejoin a ring that it left because its MTU is too small."""
RETRY_MAX_S: Final = 3600.0
"""Maximum delay between attempts to rejoin the ring after this node left it because its MTU is too small."""


class MtuExclusion:
    """Keeps this node out of the ring while its interface MTU is too small to receive the other nodes' packets."""

    def __init__(self, context: NodeContext, ring: Ring, gate: Gate, envelope: Envelope) -> None:
        self._context = context
        self._ring = ring
        self._gate = gate
        self._envelope = envelope
        self._interface = ""
        self._mtu_bytes: int | None = None
        self._failures = 0
        self._wait_s = RETRY_S
        self._until: float | None = None

    def interface_carries(self, name: str, mtu_bytes: int) -> None:
        """Record the current MTU of the ring's interface."""
        if (name, mtu_bytes) == (self._interface, self._mtu_bytes):
            return
        self._interface, self._mtu_bytes = name, mtu_bytes
        self._ring.set_parameters(self._envelope.ring_parameters(self.parameters(self._context.configuration.totem)))
        if self._too_small:
            text = f"{self._problem}; the ring works only if all nodes have the same MTU: {self._remedy}"
            self._context.log("warning", "TOTEM", text)
        self._wait_s = RETRY_S
        self._end(Cause(CauseKind.MTU_CHANGED, (), (name, mtu_bytes)))

    def parameters(self, parameters: TotemParameters) -> TotemParameters:
        """Return `parameters`, with `fail_recv_const` capped if this node's MTU is too small for the ring's packets.

        The cap makes this node leave the ring sooner when it misses messages.
        """
        if not self._too_small:
            return parameters
        rotations = min(parameters.fail_recv_const_rotations, ROTATIONS)
        return replace(parameters, fail_recv_const_rotations=rotations)

    def ring_formed(self) -> None:
        """After a ring has formed, check whether this node is alone because its MTU is too small.

        If so, the node stops sending and receiving ring packets, and tries to rejoin after a delay.
        """
        # After a "failed to receive" error the node is alone in its new ring, and has sent no packet in it yet.
        core = self._ring.core
        failures, self._failures = self._failures, core.membership.failures_to_receive
        if core.membership.failures_to_receive == failures or not self._too_small or len(core.membership.memb) > 1:
            return
        context = self._context
        context.log(
            "err",
            "TOTEM",
            f"this node is excluded from the ring because large packets do not reach it: {self._problem}",
        )
        context.log("err", "TOTEM", f"to do: {self._remedy}")
        self._until = context.now + self._wait_s
        self._wait_s = min(2 * self._wait_s, RETRY_MAX_S)
        self._gate.isolate("mtu", True)
        core.membership.keep_silent(True)
        context.timers.set("kept out", self._until, lambda: self._end(Cause(CauseKind.MTU_TRIED)))

    def status(self) -> dict[str, object] | None:
        """Return the status of this node's exclusion from the ring, or None if its MTU has not caused an exclusion.

        The status has the reason, the remedy, and the number of seconds until the node tries to rejoin.
        """
        if self._until is None:
            return None
        again_in_s = round(self._until - self._context.now, 1)
        return {"reason": "mtu", "text": self._problem, "remedy": self._remedy, "again_in_s": again_in_s}

    def _end(self, cause: Cause) -> None:
        if self._until is None:
            return
        context = self._context
        self._until = None
        context.timers.cancel("kept out")
        self._gate.isolate("mtu", False)
        self._ring.core.membership.keep_silent(self._gate.shut)
        context.log(
            "notice",
            "TOTEM",
            f"this node left the ring because its MTU was too small, and is now trying to rejoin: {cause}",
        )
        self._ring.gather_again(cause, context.now)

    @property
    def _full_packet_bytes(self) -> int:
        configuration = self._context.configuration
        return configuration.totem.netmtu_bytes - MCAST_HEADER_SIZE + IP_UDP_HEADERS[configuration.transport.ipv6]

    @property
    def _too_small(self) -> bool:
        if self._mtu_bytes is None or self._envelope.fragments:
            return False
        return self._mtu_bytes < self._full_packet_bytes

    @property
    def _problem(self) -> str:
        return (
            f"{self._interface} has an MTU of {self._mtu_bytes} bytes, but the ring "
            f"sends packets of up to {self._full_packet_bytes} bytes"
        )

    @property
    def _remedy(self) -> str:
        return (
            f"raise the MTU with `ip link set {self._interface} mtu {self._full_packet_bytes}`, or lower "
            "totem.netmtu on all nodes"
        )
