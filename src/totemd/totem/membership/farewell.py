"""The end of a node's part in the ring: it says goodbye until it has been heard (protocol/, chapter "Membership").

Whoever hears a leave gathers without its sender, and the join that begins this is the answer that we wait for.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.totem.core import Core
from totemd.totem.membership.commit import RING_SEQ_STEP
from totemd.totem.membership.last_will import counts, encode_leave, renew_will
from totemd.wire.packets import JOIN_WAITS, Join, Packet

ANSWER_S: Final = 0.01
"""How long an answer to the first farewell may take; to each further one twice as long as to the one before."""

TIMES: Final = 3
"""How often it is said. After that the others have to notice by the token."""


class Farewell:
    """What is known of who has heard us."""

    def __init__(self, core: Core, others: set[NodeId], gone: Callable[[], None]) -> None:
        """Say it for the first time to `others`, who still count on us; `gone` is called once, when nothing is left to
        be said."""
        self._core = core
        self._unheard = others
        self._heard: set[NodeId] = set()
        self._times = 0
        self._gone: Callable[[], None] | None = gone
        self._say_or_end()

    def receive(self, packet: Packet) -> None:
        """What the others say, as far as it shows that they have heard us."""
        core = self._core
        if not isinstance(packet, Join) or self._gone is None or (packet.is_will and not counts(core, packet)):
            return
        sender = packet.system_from
        if core.membership.is_credible(packet.ring_seq):
            core.membership.token_ring_seq = max(core.membership.token_ring_seq, packet.ring_seq)
        if packet.is_leave:
            # It goes, too, and perhaps has told nobody of us.
            self._unheard.discard(sender)
            self._heard.discard(sender)
        elif packet.flags & JOIN_WAITS:
            # It may know of the leave only from others, and wait for this node's grant to expire.
            return
        elif core.me in packet.failed_list or core.me not in packet.proc_list:
            self._unheard.discard(sender)
            self._heard.add(sender)
        if not self._unheard:
            self._end()

    def handle_timer(self) -> None:
        """The time for an answer is over."""
        if self._heard:
            # They tell the others. A real node that has a new ring already would leave it to hear us again.
            self._end()
        else:
            self._say_or_end()

    def _say_or_end(self) -> None:
        core = self._core
        if not self._unheard or self._times == TIMES:
            self._end()
            return
        core.membership.join_deadline = core.now + ANSWER_S * (1 << self._times)
        self._times += 1
        # The number is that of a proposal that may be on its way: whoever waits for its commit token listens to nothing
        # older.
        core.broadcast(encode_leave(core, core.membership.token_ring_seq + RING_SEQ_STEP), to_self=False)

    def _end(self) -> None:
        self._core.membership.join_deadline = inf
        gone, self._gone = self._gone, None
        if gone is not None:
            renew_will(self._core)
            gone()
