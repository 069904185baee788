"""Leaving the ring: a node repeats its leave message until it is acknowledged (protocol/, chapter "Membership").

A peer acknowledges implicitly, with the join message that starts a new ring without the leaving node.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.membership.commit import RING_SEQ_STEP
from totemd.totem.membership.last_will import counts, encode_leave, renew_will
from totemd.wire.packets import JOIN_WAITS, LEAVE_LACKS_DISK, Join, Packet

ANSWER_S: Final = 0.01
"""Time that a leaving node waits for its leave message to be acknowledged. The wait doubles with each retry."""

TIMES: Final = 3
"""Maximum number of times a node sends its leave message. If all are lost, peers notice from the loss of the token."""


class Farewell:
    """This node's clean departure from the ring, which tracks the peers that have acknowledged its leave message."""

    def __init__(self, core: Core, others: set[NodeId], gone: Callable[[], None]) -> None:
        """Send this node's leave message to the members `others`.

        The callback `gone` is called when the message has been acknowledged, or after a timeout.
        """
        self._core = core
        self._unacknowledged = others
        self._acknowledged: set[NodeId] = set()
        self._waiting: set[NodeId] = set()
        """The peers that may know of the leave only from others, and wait for their grants to this node to expire."""
        all_run_totemd = all(core.records.seems_to_run_totemd(nodeid) for nodeid in others)
        if core.parameters.silence_s and all_run_totemd:
            # The join in which a peer says that it waits may be lost, or come after this node has exited.
            self._waiting.update(others)
        self._attempts = 0
        self._gone: Callable[[], None] | None = gone
        self._send_or_end()

    def receive(self, packet: Packet) -> None:
        """Process a packet that arrives while this node is leaving, and record it if it acknowledges the leave
        message.
        """
        core = self._core
        if not isinstance(packet, Join) or self._gone is None or (packet.is_will and not counts(core, packet)):
            return
        sender = packet.system_from
        if core.membership.is_credible(packet.ring_seq):
            core.membership.token_ring_seq = max(core.membership.token_ring_seq, packet.ring_seq)
        if packet.is_leave:
            # The sender is leaving too, and may not have passed our leave on.
            self._unacknowledged.discard(sender)
            self._acknowledged.discard(sender)
            self._waiting.discard(sender)
        elif packet.flags & JOIN_WAITS:
            self._waiting.add(sender)
            return
        elif core.me in packet.failed_list or core.me not in packet.proc_list:
            self._unacknowledged.discard(sender)
            self._acknowledged.add(sender)
            self._waiting.discard(sender)
        if not self._unacknowledged:
            self._end()

    def handle_timer(self) -> None:
        """Handle a timeout while waiting for peers to acknowledge this node's leave message.

        Stop if a peer has acknowledged and none may be waiting, or if no attempts remain. Otherwise resend the message.
        """
        if self._acknowledged and not self._waiting:
            # The nodes that acknowledged will tell the rest. Another leave would make a corosync node abandon its new
            # ring. But their word does not end a grant that was made in a ring that none of them has installed.
            self._end()
        else:
            self._send_or_end()

    def _send_or_end(self) -> None:
        core = self._core
        if not self._unacknowledged or self._attempts == TIMES:
            self._end()
            return
        core.membership.join_deadline = core.now + ANSWER_S * (1 << self._attempts)
        self._attempts += 1
        # Use the ring number of a proposal that may be in flight: nodes that wait for its commit token ignore older
        # joins.
        features = LEAVE_LACKS_DISK if core.membership.lacks_disk else 0
        core.broadcast(encode_leave(core, core.membership.token_ring_seq + RING_SEQ_STEP, features), to_self=False)

    def _end(self) -> None:
        self._core.membership.join_deadline = inf
        gone, self._gone = self._gone, None
        if gone is not None:
            renew_will(self._core)
            gone()
