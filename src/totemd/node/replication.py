"""Connects the service that replicates corosync.conf to this node's disk, encryption keys and ring.

A new configuration version is applied in the same way as a reloaded file. All nodes apply it at the same position in
the ring's message order.
"""

from collections.abc import Callable, Mapping
from typing import Final

from totemd.config.model import Configuration
from totemd.config.reload import compare
from totemd.errors import BadPacket, OperatorError
from totemd.managed.change import Change
from totemd.managed.text import digest
from totemd.node.context import NodeContext
from totemd.node.effects import CheckConfiguration, StoreChange, WriteConfiguration
from totemd.node.links.envelope import Envelope
from totemd.services.base import Host
from totemd.services.changes.majorities import lacks_own_majority
from totemd.services.changes.service import ReplicatedConfiguration
from totemd.services.questions.service import Questions
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem.causes import Cause
from totemd.totem.ring import Ring
lazy from totemd.seal.keys import KeyRing

OpenBox = Callable[[Change], bytes | None]
"""A callback that decrypts the new cluster keys sent with a configuration change. The "box" is their ciphertext.

It returns None if the change has no keys for this node, and may raise BadPacket.
"""

OVERLAP_TOKEN_TIMEOUTS: Final = 2
"""How long the old key is still accepted after a key change, in token timeouts."""

_OVERLAP: Final = "changes overlap"


class Replication:
    """Creates the service that replicates corosync.conf, and gives it access to this node's disk, encryption keys
    and ring.
    """

    def __init__(
        self,
        context: NodeContext,
        host: Host,
        ring: Ring,
        envelope: Envelope,
        votequorum: VoteQuorum | None,
        apply_configuration: Callable[[Configuration], str | None],
        stored: Mapping[str, bytes],
        open_box: OpenBox | None,
        on_taken_out: Callable[[], None],
        questions: Questions,
    ) -> None:
        """Create the configuration replication service from its `stored` state files. Raise BadPacket if they are
        corrupt.
        """
        self._context = context
        self._host = host
        self._ring = ring
        self._envelope = envelope
        self._votequorum = votequorum
        self._apply_configuration = apply_configuration
        self._open_box = open_box
        self._on_taken_out = on_taken_out
        self.changes = ReplicatedConfiguration(host, self, stored, context.configuration, questions)
        self._set_digest(self.changes.active())
        if envelope.keys.accepts_several():
            # The previous incarnation stopped while two keys were accepted.
            self._overlap()
        self.changes.accept_keys()

    # services.changes.Environment

    def check(self, ident: bytes, text: str) -> None:
        self._context.emit(CheckConfiguration(ident, text))

    def store(self, name: str, data: bytes, ident: bytes) -> None:
        self._context.emit(StoreChange(name, data, ident))

    def write(self, text: str, key_ring: bytes | None) -> None:
        if key_ring is not None:
            key_ring = self._envelope.keys.file_after_change(key_ring)
        self._context.emit(WriteConfiguration(text, key_ring))

    def objections(self, configuration: Configuration) -> tuple[str, ...]:
        errors = compare(self._context.configuration, configuration).errors
        return (*map(str, errors), *configuration.objections)

    def activate(self, configuration: Configuration) -> str | None:
        self._set_digest(self.changes.active())
        rejection = self._apply_configuration(configuration)
        self._envelope.version_changed()
        return rejection

    def configuration(self) -> Configuration:
        return self._context.configuration

    def form_ring(self, cause: Cause) -> None:
        self._ring.gather_again(cause, self._context.now)
        self._envelope.start(self._context.now)

    def taken_out(self) -> None:
        self._on_taken_out()

    def quorate(self) -> bool:
        return self._host.has_quorum

    def obstacle(self) -> str:
        if not self.quorate():
            return "there is no quorum"
        context = self._context
        votequorum = self._votequorum
        if votequorum is None or not (votequorum.device.registered or context.configuration.quorum.device_model):
            return ""
        forced = votequorum.forced.now
        if forced is not None and forced.votes < forced.configured:
            return ""  # the operator has declared the other nodes down
        return lacks_own_majority(context.configuration, context.members)

    def unix_time(self) -> int:
        return max(0, int(self._context.now + self._context.clock_ahead_s()))

    def open_box(self, change: Change) -> bytes | None:
        if not change.boxes:
            return None
        if self._context.nodeid not in change.boxes or self._open_box is None:
            raise BadPacket(
                "no box",
                text="cannot read the new cluster key: either the configuration change has no encrypted copy "
                f"for node {self._context.nodeid}, or this node has no private key to decrypt it",
            )
        key_ring = self._open_box(change)
        if key_ring is not None and self._parse_keys(key_ring) is None:
            # Storing an invalid key ring would keep the daemon from starting.
            raise BadPacket("bad key ring", text="the new cluster keys in a configuration change are malformed")
        return key_ring

    def has_keys(self, key_ring: bytes) -> bool:
        keys = self._parse_keys(key_ring)
        return keys is None or not self._envelope.keys.needs_switch_to(keys.sending)

    def accept_keys(self, key_ring: bytes) -> None:
        keys = self._parse_keys(key_ring)
        if keys is not None:
            self._envelope.keys.accept(keys.sending)

    def switch_keys(self, key_ring: bytes) -> None:
        keys = self._parse_keys(key_ring)
        if keys is not None and self._envelope.keys.switch_to(keys.sending):
            self._overlap()

    def _overlap(self) -> None:
        context = self._context
        overlap_s = OVERLAP_TOKEN_TIMEOUTS * context.configuration.totem.token_timeout_s
        context.timers.set(_OVERLAP, context.now + overlap_s, self._retire_old_keys)

    def _retire_old_keys(self) -> None:
        """Finish a key rotation: stop accepting ring packets encrypted with the old key, and rewrite the key file."""
        key_file = self._envelope.keys.retire_old()
        self.changes.accept_keys()
        self.write(self.changes.active().text, key_file)

    def _parse_keys(self, key_ring: bytes) -> KeyRing | None:
        try:
            return KeyRing.parse(key_ring)
        except OperatorError as error:
            self._context.log("err", "CHANGES", f"invalid encryption keys in a configuration change: {error}")
            return None

    def _set_digest(self, change: Change) -> None:
        """Give the transport the hash of the corosync.conf in `change`.

        Nodes exchange this hash in the encryption handshake, to detect that their copies conflict.
        """
        self._envelope.set_configuration_digest(digest(change.text))
