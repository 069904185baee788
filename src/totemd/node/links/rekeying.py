"""Another key, cipher or hash for a ring on knet, without a break (protocol/, chapter "knet", section "Another key").

From when it has read its file each node opens both, and says so; it closes by the new one when all members have said
it. Then it says that it has gone over, and forgets the old one when that has come to its place in the order.

Real nodes read their files at once when they hear of a reload, and go over within a millisecond, whatever others do. So
what comes under a key that is not known here makes a node look for it in its own files, and who hears the new one from
a real node goes over, too.
"""

from collections.abc import Callable
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from totemd.ids import NodeId
from totemd.knet import Knet
from totemd.knet.cipher import Protection
from totemd.wire.cfg import CryptoReconfig, encode_crypto_reconfig
from totemd.wire.groups import SERVICE_GROUP

if TYPE_CHECKING:
    from totemd.node.node import Node

ACTIVATE: Final = 1
CLEAN_UP: Final = 2

AGAIN_S: Final = 0.05
"""How soon it is said again if there was no room for it."""
_TIMER: Final = "rekeying"


class Rekeying:
    """Goes over from one protection to the next, one at a time."""

    def __init__(self, node: "Node", knet: Knet, ask: Callable[[], None]) -> None:
        """`ask` has this node's files looked into for another protection, which `want` is told."""
        self._node = node
        self._knet = knet
        self._ask = ask
        self._knet.on_next = self._has_gone_over
        self._wanted = self._next = self._settled = knet.protection
        self._changing = self._withdraws = False
        self._ready: dict[NodeId, int] = {}
        """Who opens the next one, and which that is."""
        self._answered = False
        """Whether this node, which has nothing to change, has said so in this ring."""

    def want(self, protection: Protection) -> None:
        """The files ask for this: they were read again, or somebody uses it already."""
        self._wanted = protection
        if not self._changing:
            self._begin()
        elif self._wanted != self._next != self._knet.protection and not self._withdraws:
            # Until that has come to its place in the order the others may still go over.
            self._withdraws = True
            self._say(ACTIVATE)

    def _begin(self) -> None:
        self._changing = self._wanted != self._settled
        self._next = self._wanted
        if not self._changing:
            return
        if self._next != self._knet.protection:
            self._knet.receive_also(self._next)
        self._say(ACTIVATE)

    def _has_gone_over(self, nodeid: NodeId) -> None:
        """That node closes by the new one. A real one in the ring waits for nobody, and soon forgets the old one."""
        is_real = not self._node.ring.core.membership.features.get(nodeid)
        if is_real and self._node.in_ring(nodeid):
            self._use_next()

    def _use_next(self) -> None:
        if self._next == self._knet.protection:
            return
        self._withdraws = False
        self._knet.send_with(self._next)
        self._node.ring.hand_will_over()
        how = "in the clear" if self._next.hash == "none" else "under the new key"
        self._node.log("notice", "KNET", f"packets go out {how} from here on")

    def _say(self, phase: int) -> None:
        node = self._node
        said = self._knet.protection if self._withdraws else self._next
        message = encode_crypto_reconfig(CryptoReconfig(phase, _mark(said)))
        if not node.groups.multicast(SERVICE_GROUP, message, safe=True, after_sync=True):
            node.timers.set(_TIMER, node.now + AGAIN_S, lambda: self._say(phase))

    def ring_begins(self) -> None:
        """A ring has synchronized: who is in it may know nothing of the next one."""
        self._ready.clear()
        self._answered = False
        if self._changing:
            self._say(ACTIVATE)

    def ordered(self, sender: NodeId, step: CryptoReconfig) -> None:
        """A member's message has come to its place in the order."""
        if step.phase != ACTIVATE:
            if sender == self._node.nodeid and self._changing and self._next == self._knet.protection:
                self._settled = self._next
                self._knet.receive_also(None)
                self._begin()
            return
        self._ready[sender] = step.mark
        if self._withdraws and sender == self._node.nodeid and step.mark == _mark(self._knet.protection):
            self._withdraws = False
            self._knet.receive_also(None)
            self._begin()
        elif self._changing:
            self._look()
        elif step.mark == _mark(self._knet.protection):
            if not self._answered:
                # It has been here before the others.
                self._answered = True
                self._say(ACTIVATE)
        elif step.mark:
            self._ask()

    def _look(self) -> None:
        """Go over if all members can follow."""
        node, mark = self._node, _mark(self._next)
        if node.synchronizing or node.membership is None or self._ready.get(node.nodeid) != mark:
            return
        if all(self._ready.get(member) in (0, mark) for member in node.membership.members):
            self._use_next()
            self._say(CLEAN_UP)


def _mark(protection: Protection) -> int:
    """Tells one from another, and nothing of the key."""
    about = f"totemd knet {protection.cipher} {protection.hash} ".encode() + protection.key
    return int.from_bytes(sha256(about).digest()[:4], "little") | 1
