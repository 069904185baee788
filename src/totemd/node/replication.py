"""The environment of the "changes" service on a managed node: disk effects and activation of new versions.

The daemon applies a new version like a reload, but at the same point in the total order on all nodes.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from totemd.config.model import Configuration
from totemd.config.reload import compare
from totemd.errors import BadPacket, OperatorError
from totemd.managed.change import Change
from totemd.managed.text import digest
from totemd.node.effects import CheckConfiguration, StoreChange, WriteConfiguration
from totemd.node.host import ServiceHost
from totemd.services.changes.majorities import lacks_own_majority
from totemd.services.changes.service import ReplicatedConfiguration
from totemd.totem.causes import Cause

if TYPE_CHECKING:
    from totemd.node.node import Node
    from totemd.seal.keys import KeyRing

OpenBox = Callable[[Change], bytes | None]
"""Decrypts the key ring that a change carries for this node. Returns None if there is none; may raise BadPacket."""

OVERLAP_TOKEN_TIMEOUTS: Final = 2
"""How long the old key is still accepted after a key change, in token timeouts."""

_OVERLAP: Final = "changes overlap"


class Replication:
    """Creates the replicated configuration ("changes") service and gives it access to the node's disk, keys and
    ring."""

    def __init__(self, node: "Node", stored: Mapping[str, bytes], open_box: OpenBox | None) -> None:
        """Create the service. Raise BadPacket if the stored state is corrupt."""
        self._node = node
        self._open_box = open_box
        self.changes = ReplicatedConfiguration(ServiceHost(node, "CHANGES"), self, stored, node.configuration)
        self._compare_by(self.changes.active())
        if node.sealing is not None and node.sealing.seal.keys.accepted:
            # The previous incarnation stopped while two keys were accepted.
            self._overlap()
        self.changes.accept_keys()

    # services.changes.Environment

    def check(self, ident: bytes, text: str) -> None:
        self._node.emit(CheckConfiguration(ident, text))

    def store(self, name: str, data: bytes, ident: bytes) -> None:
        self._node.emit(StoreChange(name, data, ident))

    def write(self, text: str, key_ring: bytes | None) -> None:
        sealing = self._node.sealing
        if key_ring is not None and sealing is not None:
            key_ring = sealing.seal.keys.to_bytes()
        self._node.emit(WriteConfiguration(text, key_ring))

    def objections(self, configuration: Configuration) -> tuple[str, ...]:
        errors = compare(self._node.configuration, configuration).errors
        return (*map(str, errors), *configuration.objections)

    def activate(self, configuration: Configuration) -> str | None:
        self._compare_by(self.changes.active())
        hindrance = self._node.put_in_force(configuration)
        if self._node.sealing is not None:
            self._node.sealing.show_again()
        return hindrance

    def configuration(self) -> Configuration:
        return self._node.configuration

    def form_ring(self, cause: Cause) -> None:
        node = self._node
        node.ring.gather_again(cause, node.now)
        node.envelope.start(node.now)

    def taken_out(self) -> None:
        self._node.ring.renounce_grants(self._node.now)

    def quorate(self) -> bool:
        return self._node.has_quorum

    def obstacle(self) -> str:
        if not self.quorate():
            return "there is no quorum"
        node, votequorum = self._node, self._node.votequorum
        if votequorum is None or not (votequorum.device.registered or node.configuration.quorum.device_model):
            return ""
        forced = votequorum.forced.now
        if forced is not None and forced.votes < forced.configured:
            return ""  # the operator has declared the other nodes down
        return lacks_own_majority(node.configuration, () if node.membership is None else node.membership.members)

    def unix_time(self) -> int:
        return max(0, int(self._node.now + self._node.clock_ahead_s()))

    def open_box(self, change: Change) -> bytes | None:
        if not change.boxes:
            return None
        if self._node.nodeid not in change.boxes or self._open_box is None:
            raise BadPacket("no box", f"none for node {self._node.nodeid}, or no identity here to open it with")
        key_ring = self._open_box(change)
        if key_ring is not None and self._keys(key_ring) is None:
            # Storing an invalid key ring would keep the daemon from starting.
            raise BadPacket("bad key ring", "the keys encrypted for this node are not a valid key ring")
        return key_ring

    def has_keys(self, key_ring: bytes) -> bool:
        sealing, keys = self._node.sealing, self._keys(key_ring)
        return sealing is None or keys is None or keys.sending.ident == sealing.seal.sending_key()

    def accept_keys(self, key_ring: bytes) -> None:
        sealing, keys = self._node.sealing, self._keys(key_ring)
        if sealing is not None and keys is not None:
            sealing.seal.accept_key(keys.sending)

    def switch_keys(self, key_ring: bytes) -> None:
        node, keys = self._node, self._keys(key_ring)
        sealing = node.sealing
        if sealing is None or keys is None:
            return
        # Keep only the old keys that this node used as a member, whichever ones came with the new key.
        sealing.seal.set_keys(sealing.seal.keys.sending_with(keys.sending))
        self._overlap()

    def _overlap(self) -> None:
        node = self._node
        overlap_s = OVERLAP_TOKEN_TIMEOUTS * node.configuration.totem.token_timeout_s
        node.timers.set(_OVERLAP, node.now + overlap_s, self._settle_keys)

    def _settle_keys(self) -> None:
        """End the key overlap: stop accepting ring packets encrypted with the old key."""
        sealing = self._node.sealing
        assert sealing is not None
        keys = sealing.seal.keys.settled()
        sealing.seal.set_keys(keys)
        self.changes.accept_keys()
        self.write(self.changes.active().text, keys.to_bytes())

    def _keys(self, key_ring: bytes) -> "KeyRing | None":
        # Imported lazily, because an unencrypted ring does not need it.
        from totemd.seal.keys import KeyRing

        try:
            return KeyRing.parse(key_ring)
        except OperatorError as error:
            self._node.log("err", "CHANGES", f"the keys that came with a change cannot be used: {error}")
            return None

    def _compare_by(self, change: Change) -> None:
        """Set the configuration digest by which admission compares nodes."""
        if self._node.sealing is not None:
            self._node.sealing.admission.digest = digest(change.text)
