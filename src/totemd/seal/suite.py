"""The cipher suites, and the derivation of per-session keys (chapter "Sealed datagrams", section "Keys")."""

from typing import Final, Protocol

lazy from cryptography.exceptions import InvalidTag
lazy from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

from totemd.ids import NodeId
from totemd.seal.keys import Key, hkdf_expand, hkdf_extract

SUITES: Final[dict[str, int]] = {"aes128": 16, "aes192": 24, "aes256": 32, "chacha20": 32}
"""Session key size in bytes, by cipher name in corosync.conf. AES uses GCM; chacha20 is ChaCha20-Poly1305."""

TO_ALL: Final[NodeId] = 0
"""The receiver id that stands for "all nodes" when an encryption key is derived."""


class Aead(Protocol):
    """The interface of an authenticated cipher, such as AES-GCM, with a fixed key."""

    def encrypt(self, nonce: bytes, data: bytes | bytearray | memoryview, associated_data: bytes, /) -> bytes:
        """Return the ciphertext, followed by the tag."""

    def decrypt(self, nonce: bytes, data: bytes, associated_data: bytes, /) -> bytes:
        """Return the plaintext. Raise one of `Suite.failures` if authentication fails."""


class Suite:
    """A factory for the ciphers that encrypt one cluster's datagrams. It derives their keys from the cluster key."""

    def __init__(self, name: str, cluster_id: bytes) -> None:
        """Set up key derivation for a cluster and the cipher `name`, such as "aes256", which must be in SUITES."""
        self.failures: Final = (InvalidTag, ValueError)
        """The exception types that a failed decryption raises: for a wrong tag, and for a truncated nonce."""
        self._size = SUITES[name]
        self._make = ChaCha20Poly1305 if name == "chacha20" else AESGCM
        self._label = b"totemd seal 1 " + name.encode() + b"\0"
        self._cluster_id = cluster_id
        self._extracted: dict[bytes, bytes] = {}

    def session(self, key: Key, nodeid: NodeId, session: bytes, receiver: NodeId = TO_ALL) -> Aead:
        """Return the cipher for datagrams from node `nodeid` to node `receiver`.

        The encryption key is derived from the cluster's shared secret (`key`) and from `session`, a random id that the
        sender picks at every start.
        """
        extracted = self._extracted.get(key.secret)
        if extracted is None:
            extracted = self._extracted[key.secret] = hkdf_extract(self._cluster_id, key.secret)
        info = self._label + session + nodeid.to_bytes(4, "little") + receiver.to_bytes(4, "little")
        aead: Aead = self._make(hkdf_expand(extracted, info)[: self._size])
        return aead

    def keep(self, keys: tuple[Key, ...]) -> None:
        """Prune the key derivation cache, keeping only the entries for the cluster keys in `keys`."""
        secrets = {key.secret for key in keys}
        self._extracted = {secret: made for secret, made in self._extracted.items() if secret in secrets}
