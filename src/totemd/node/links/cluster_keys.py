"""Rotation of the cluster's encryption key. Unencrypted rings get the same interface, with operations that do
nothing.
"""

from dataclasses import replace

lazy from totemd.seal.keys import Key
lazy from totemd.seal.seal import Seal


class ClusterKeys:
    """The interface for reading and rotating the cluster's encryption keys.

    This base class has no keys and does nothing. It serves rings that are unencrypted or leave encryption to knet.
    """

    def secrets(self) -> list[bytes]:
        """Return the raw bytes of all keys that this node can decrypt with. The key that it encrypts with comes
        first.
        """
        return []

    def file_for_joiner(self) -> bytes:
        """Return the content of a joining node's key file; empty if the ring is unencrypted."""
        return b""

    def file_after_change(self, received: bytes) -> bytes:
        """Return the new content of this node's key file after a key rotation has delivered the keys `received`.

        The default is `received` itself. The subclass for encrypted udp and udpu tracks its own set of keys, and
        returns that whole set.
        """
        return received

    def accepts_several(self) -> bool:
        """Return whether this node currently accepts more than one encryption key, as it does during a key rotation."""
        return False

    def needs_switch_to(self, key: Key) -> bool:
        """Return whether packets are still encrypted with a key other than `key`."""
        return False

    def accept(self, key: Key) -> None:
        """Also accept packets that are encrypted with `key`."""

    def switch_to(self, key: Key) -> bool:
        """Encrypt outgoing packets with `key` from now on.

        Return True if old keys are still accepted on incoming packets. Call `retire_old` to stop accepting old keys.
        """
        return False

    def retire_old(self) -> bytes:
        """Stop accepting ring packets with old keys, and return the new content of the key file."""
        return b""

    def erase_retired(self) -> bytes:
        """Forget the keys under which an absent node can catch up, and return the new content of the key file."""
        return b""


class EncryptionKeys(ClusterKeys):
    """Reads and rotates the cluster's keys on an encrypted udp or udpu ring."""

    def __init__(self, seal: Seal) -> None:
        self._seal = seal

    def secrets(self) -> list[bytes]:
        keys = self._seal.keys
        return [key.secret for key in (keys.sending, *keys.accepted)]

    def file_for_joiner(self) -> bytes:
        return self._seal.keys.for_newcomer().to_bytes()

    def file_after_change(self, received: bytes) -> bytes:
        return self._seal.keys.to_bytes()

    def accepts_several(self) -> bool:
        return bool(self._seal.keys.accepted)

    def needs_switch_to(self, key: Key) -> bool:
        return key.ident != self._seal.sending_key()

    def accept(self, key: Key) -> None:
        self._seal.accept_key(key)

    def switch_to(self, key: Key) -> bool:
        # Keep only the old keys that this node used as a member, whichever ones came with the new key.
        self._seal.set_keys(self._seal.keys.sending_with(key))
        return True

    def retire_old(self) -> bytes:
        keys = self._seal.keys.settled()
        self._seal.set_keys(keys)
        return keys.to_bytes()

    def erase_retired(self) -> bytes:
        self._seal.set_keys(replace(self._seal.keys, retired=()))
        return self._seal.keys.to_bytes()
