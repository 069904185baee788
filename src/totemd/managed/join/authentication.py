"""Challenge-response authentication of a joining node, and encrypted delivery of the cluster's keys to it (protocol/,
chapter "Joining", section "The proof").

Everything that a node claims about itself is in a world-readable file, and others may see a ticket. So the member
encrypts a random value to the claimed public key and continues only if the joining node returns it. The encryption uses
an ephemeral key for this connection and is bound to the member certificate named in the ticket, so an attacker cannot
relay a challenge to the real node.
"""

from collections.abc import Callable
from hmac import compare_digest
from typing import Final

from totemd.errors import BadPacket
from totemd.managed.boxes import open_box, seal_box
from totemd.managed.identity import KEY_SIZE, UUID_SIZE, Identity
from totemd.managed.join.messages import PROOF_SIZE, Proof, Prove

_CHALLENGE_CONTEXT: Final = b"totemd join proof"
_KEYS_CONTEXT: Final = b"totemd join keys"


class IdentityVerifier:
    """A member's check that a joining node owns the private key for the public key that it presented."""

    def __init__(
        self, fingerprint: bytes, uuid: bytes, public_key: bytes, random_bytes: Callable[[int], bytes]
    ) -> None:
        """Prepare to verify a joining node that claims `uuid` and `public_key`.

        `fingerprint` identifies the member's certificate.
        """
        self._binding = fingerprint + uuid
        self._public_key = public_key
        self._random_bytes = random_bytes
        self._ephemeral = Identity(bytes(UUID_SIZE), random_bytes(KEY_SIZE))
        self._value = random_bytes(PROOF_SIZE)

    def question(self) -> Prove:
        """Return a message with a random value that only the owner of the joining node's private key can decrypt.

        Raise BadPacket if the node's public key is invalid.
        """
        return Prove(self._ephemeral.public_key, self._encrypt(self._value, _CHALLENGE_CONTEXT))

    def is_proven(self, proof: Proof) -> bool:
        """Return whether the joining node has correctly decrypted the random challenge, and so owns its private key."""
        return compare_digest(proof.value, self._value)

    def box_keys(self, keys: bytes) -> bytes:
        """Encrypt the cluster's `keys` for the joining node.

        Return b"" if the cluster is unencrypted and has no keys.
        """
        return self._encrypt(keys, _KEYS_CONTEXT) if keys else b""

    def _encrypt(self, data: bytes, purpose: bytes) -> bytes:
        return seal_box(self._ephemeral, self._public_key, data, purpose + self._binding, self._random_bytes)


class Prover:
    """The joining node's side of authentication: it proves that it owns its private key, and
    decrypts the cluster keys."""

    def __init__(self, identity: Identity, fingerprint: bytes) -> None:
        """Prepare the joining node to prove that it owns its private key.

        `fingerprint` identifies the certificate of the member that admits the node.
        """
        self._identity = identity
        self._binding = fingerprint + identity.uuid
        self._member_key: bytes | None = None

    def answer(self, question: Prove) -> Proof:
        """Decrypt a member's random challenge, and return the reply that proves ownership of this node's private key.

        Raise BadPacket if the challenge cannot be decrypted.
        """
        value = open_box(self._identity, question.public_key, question.box, _CHALLENGE_CONTEXT + self._binding)
        if len(value) != PROOF_SIZE:
            raise BadPacket("bad join message", f"invalid key challenge: {len(value)} bytes, expected {PROOF_SIZE}")
        self._member_key = question.public_key
        return Proof(value)

    def open_keys(self, keys: bytes) -> bytes:
        """Decrypt and return the cluster keys that the admitting member has sent to this joining node.

        Early totemd versions send no challenge and do not encrypt the keys separately. In that case, return `keys`
        unchanged.
        """
        if self._member_key is None or not keys:
            return keys
        return open_box(self._identity, self._member_key, keys, _KEYS_CONTEXT + self._binding)
