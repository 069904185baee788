"""Challenge-response authentication of a joining node, and encrypted delivery of the cluster's keys to it (protocol/,
chapter "Joining", section "The proof").

A node's uuid and public key are world-readable, and a join ticket may leak, so none of them proves who the peer is. The
admitting member therefore encrypts a random value with the peer's claimed public key. The join continues only if the
peer returns the decrypted value.

An attacker might pose as a member and relay the challenge to the real node. To prevent this, decryption succeeds only
if the node sees the TLS certificate of the member that made the challenge. Each connection also uses a new key.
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
        """Prepare to verify that a joining node has the identity that it claims (`uuid` and `public_key`).

        `fingerprint` identifies the TLS certificate of the local node, which does the verifying.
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
            raise BadPacket(
                "malformed message in the `totemctl cluster join` protocol",
                text=f"the cluster member sent an invalid authentication challenge: "
                f"it has {len(value)} bytes, expected {PROOF_SIZE}",
            )
        self._member_key = question.public_key
        return Proof(value)

    def open_keys(self, keys: bytes) -> bytes:
        """Decrypt and return the cluster keys that the admitting member has sent to this joining node."""
        assert self._member_key is not None, "the challenge comes first"
        if not keys:
            return keys
        return open_box(self._identity, self._member_key, keys, _KEYS_CONTEXT + self._binding)
