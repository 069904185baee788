"""How a joining node proves that it is who it says, and gets the cluster's keys in a box (protocol/, chapter "Joining",
section "The proof").

All that a node shows of itself stands in a file that everybody may read, and a ticket may be seen by others. So the
member puts a random value into a box for the public key that was shown, and goes on with whoever knows it. The boxes
are made with a key of this one conversation, and open only if it is held with the member whose certificate is in the
ticket: nobody can have the true node answer a question that was put to him.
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
    """The member's side of one conversation."""

    def __init__(
        self, fingerprint: bytes, uuid: bytes, public_key: bytes, random_bytes: Callable[[int], bytes]
    ) -> None:
        """`fingerprint` is that of the member's certificate; `uuid` and `public_key` are what the joiner shows."""
        self._about = fingerprint + uuid
        self._public_key = public_key
        self._random_bytes = random_bytes
        self._own = Identity(bytes(UUID_SIZE), random_bytes(KEY_SIZE))
        self._value = random_bytes(PROOF_SIZE)

    def question(self) -> Prove:
        """What only the owner of the private key can answer. BadPacket if the public key is none."""
        return Prove(self._own.public_key, self._boxed(self._value, _QUESTION))

    def is_proven(self, proof: Proof) -> bool:
        """Whether it is the answer."""
        return compare_digest(proof.value, self._value)

    def box_keys(self, keys: bytes) -> bytes:
        """The cluster's keys, for the joiner alone; nothing in an open cluster."""
        return self._boxed(keys, _KEYS) if keys else b""

    def _boxed(self, data: bytes, purpose: bytes) -> bytes:
        return seal_box(self._own, self._public_key, data, purpose + self._about, self._random_bytes)


class Prover:
    """The joiner's side."""

    def __init__(self, identity: Identity, fingerprint: bytes) -> None:
        """`fingerprint` is that of the certificate that the member has shown."""
        self._identity = identity
        self._about = fingerprint + identity.uuid
        self._member: bytes | None = None

    def answer(self, question: Prove) -> Proof:
        """The proof. BadPacket if the question was not for this node."""
        value = open_box(self._identity, question.public_key, question.box, _QUESTION + self._about)
        if len(value) != PROOF_SIZE:
            raise BadPacket("bad join message", f"a question of {len(value)} bytes")
        self._member = question.public_key
        return Proof(value)

    def open_keys(self, keys: bytes) -> bytes:
        """The cluster's keys. A member that has asked for no proof, as early versions do, has sent them as they are."""
        if self._member is None or not keys:
            return keys
        return open_box(self._identity, self._member, keys, _KEYS + self._about)
