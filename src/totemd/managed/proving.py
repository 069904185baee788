"""The challenge that proves a joiner's identity, and the boxed delivery of the cluster's keys (protocol/, chapter
"Joining", section "The proof").

Everything that a node claims about itself is in a world-readable file, and others may see a ticket. So the member
encrypts a random value to the claimed public key and continues only if the joiner returns it. The boxes use an
ephemeral key for this connection and are bound to the member certificate named in the ticket, so an attacker cannot
relay a challenge to the real node.
"""

from collections.abc import Callable
from hmac import compare_digest
from typing import Final

from totemd.errors import BadPacket
from totemd.managed.boxes import open_box, seal_box
from totemd.managed.identity import KEY_SIZE, UUID_SIZE, Identity
from totemd.managed.join_messages import PROOF_SIZE, Proof, Prove

_QUESTION: Final = b"totemd join proof"
_KEYS: Final = b"totemd join keys"


class Examiner:
    """The member's side of one challenge."""

    def __init__(
        self, fingerprint: bytes, uuid: bytes, public_key: bytes, random_bytes: Callable[[int], bytes]
    ) -> None:
        """`fingerprint` identifies the member's certificate. `uuid` and `public_key` are the joiner's claims."""
        self._about = fingerprint + uuid
        self._public_key = public_key
        self._random_bytes = random_bytes
        self._own = Identity(bytes(UUID_SIZE), random_bytes(KEY_SIZE))
        self._value = random_bytes(PROOF_SIZE)

    def question(self) -> Prove:
        """Return a challenge that needs the private key to answer. Raise BadPacket if the public key is invalid."""
        return Prove(self._own.public_key, self._boxed(self._value, _QUESTION))

    def is_proven(self, proof: Proof) -> bool:
        """Return whether `proof` answers the challenge."""
        return compare_digest(proof.value, self._value)

    def box_keys(self, keys: bytes) -> bytes:
        """Return the cluster's keys in a box for the joiner; empty in an unencrypted cluster."""
        return self._boxed(keys, _KEYS) if keys else b""

    def _boxed(self, data: bytes, purpose: bytes) -> bytes:
        return seal_box(self._own, self._public_key, data, purpose + self._about, self._random_bytes)


class Prover:
    """The joiner's side of one challenge."""

    def __init__(self, identity: Identity, fingerprint: bytes) -> None:
        """`fingerprint` identifies the certificate that the member presented."""
        self._identity = identity
        self._about = fingerprint + identity.uuid
        self._member: bytes | None = None

    def answer(self, question: Prove) -> Proof:
        """Answer a challenge. Raise BadPacket if it was not meant for this node."""
        value = open_box(self._identity, question.public_key, question.box, _QUESTION + self._about)
        if len(value) != PROOF_SIZE:
            raise BadPacket("bad join message", f"a question of {len(value)} bytes")
        self._member = question.public_key
        return Proof(value)

    def open_keys(self, keys: bytes) -> bytes:
        """Return the cluster's keys. They arrive unboxed from an early-version member that sent no challenge."""
        if self._member is None or not keys:
            return keys
        return open_box(self._identity, self._member, keys, _KEYS + self._about)
