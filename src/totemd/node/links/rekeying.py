"""Changes knet's key, cipher or hash while the ring runs (protocol/, chapter "knet", section "Another key").

After a reload, each node accepts both the old and the new key, and announces that it is ready. When all members are
ready, the node sends with the new key and announces the switch. It drops the old key once the ring has delivered that
second announcement.

corosync nodes do not wait for the others: they switch within a millisecond of hearing of a reload. To keep up, a totemd
node rereads its key when it cannot decrypt a datagram. It also switches as soon as a corosync member uses the new key.
"""

from collections.abc import Callable
from hashlib import sha256
from typing import Final

from totemd.groups.layer import Groups
from totemd.ids import NodeId
from totemd.knet import Knet
from totemd.knet.cipher import Protection
from totemd.node.context import NodeContext
from totemd.totem import capabilities
from totemd.totem.ring import Ring
from totemd.wire.cfg import CryptoReconfig, encode_crypto_reconfig
from totemd.wire.groups import SERVICE_GROUP

ACTIVATE: Final = 1
CLEAN_UP: Final = 2

RETRY_S: Final = 0.05
"""Delay before a key change announcement is multicast again if the send queue was full."""
_TIMER: Final = "rekeying"


class Rekeying:
    """Coordinates changes of knet's cipher, hash or key with the other members while the ring runs, one change at a
    time.
    """

    def __init__(
        self, context: NodeContext, ring: Ring, groups: Groups, knet: Knet, reread_key: Callable[[], None]
    ) -> None:
        """Set up the handling of knet encryption key changes.

        The callback `reread_key` asks the daemon to reload the key from disk. The daemon must then pass the loaded key
        to the `want` method.
        """
        self._context = context
        self._ring = ring
        self._groups = groups
        self._knet = knet
        self._reread_key = reread_key
        self._knet.on_next = self._peer_switched
        self._wanted = self._next = self._settled = knet.protection
        self._changing = self._withdraws = False
        self._ready: dict[NodeId, int] = {}
        """The fingerprint of the key that each member is ready to accept."""
        # Matters only if this node switched keys before the others did.
        self._answered = False
        """Whether this node has told the members that are still changing the knet key that it already uses the new key.

        It does so when a member announces that key, and only once per ring.
        """

    def want(self, protection: Protection) -> None:
        """Start switching knet to the new cipher, hash and key in `protection`."""
        # Called after a reload, and after the key was reread because another node already uses a new one.
        self._wanted = protection
        if not self._changing:
            self._begin()
        elif self._wanted != self._next != self._knet.protection and not self._withdraws:
            # The others may still switch until the withdrawal is delivered.
            self._withdraws = True
            self._announce(ACTIVATE)

    def _begin(self) -> None:
        self._changing = self._wanted != self._settled
        self._next = self._wanted
        if not self._changing:
            return
        if self._next != self._knet.protection:
            self._knet.receive_also(self._next)
        self._announce(ACTIVATE)

    def _peer_switched(self, nodeid: NodeId) -> None:
        """React to node `nodeid` starting to encrypt with the new knet key.

        If that node is a ring member and runs corosync, this node switches to the new key immediately.
        """
        # corosync stops accepting the old key soon after it switches.
        is_corosync = not self._ring.records.has(nodeid, capabilities.TOTEMD)
        if is_corosync and self._context.in_ring(nodeid):
            self._use_next()

    def _use_next(self) -> None:
        if self._next == self._knet.protection:
            return
        self._withdraws = False
        self._knet.send_with(self._next)
        self._ring.reissue_last_will()
        if self._next.hash == "none":
            message = "the knet encryption settings have changed: packets are now sent unencrypted"
        else:
            message = "the knet encryption settings have changed: packets are now sent with the new key"
        self._context.log("notice", "KNET", message)

    def _announce(self, phase: int) -> None:
        announced = self._knet.protection if self._withdraws else self._next
        message = encode_crypto_reconfig(CryptoReconfig(phase, _fingerprint(announced)))
        if not self._groups.multicast(SERVICE_GROUP, message, safe=True, after_sync=True):
            self._context.timers.set(_TIMER, self._context.now + RETRY_S, lambda: self._announce(phase))

    def ring_begins(self) -> None:
        """Announce a pending key change again after a new ring has synchronized, because new members may not know of
        it."""
        self._ready.clear()
        self._answered = False
        if self._changing:
            self._announce(ACTIVATE)

    def ordered(self, sender: NodeId, step: CryptoReconfig) -> None:
        """Handle a knet key change message that the ring has delivered in total order.

        `step` announces either that `sender` can now decrypt with the new key, or that `sender` now encrypts with the
        new key.
        """
        if step.phase != ACTIVATE:
            if sender == self._context.nodeid and self._changing and self._next == self._knet.protection:
                self._settled = self._next
                self._knet.receive_also(None)
                self._begin()
            return
        self._ready[sender] = step.mark
        if self._withdraws and sender == self._context.nodeid and step.mark == _fingerprint(self._knet.protection):
            self._withdraws = False
            self._knet.receive_also(None)
            self._begin()
        elif self._changing:
            self._switch_if_ready()
        elif step.mark == _fingerprint(self._knet.protection):
            if not self._answered:
                # This node switched before the others.
                self._answered = True
                self._announce(ACTIVATE)
        elif step.mark:
            self._reread_key()

    def _switch_if_ready(self) -> None:
        """Start encrypting with the new knet key if every member has announced that it can decrypt with that key."""
        context = self._context
        mark = _fingerprint(self._next)
        if context.synchronizing or context.membership is None or self._ready.get(context.nodeid) != mark:
            return
        if all(self._ready.get(member) in (0, mark) for member in context.membership.members):
            self._use_next()
            self._announce(CLEAN_UP)


def _fingerprint(protection: Protection) -> int:
    """Return a 32-bit fingerprint that identifies a cipher, hash and key without revealing the key."""
    about = f"totemd knet {protection.cipher} {protection.hash} ".encode() + protection.key
    return int.from_bytes(sha256(about).digest()[:4], "little") | 1
