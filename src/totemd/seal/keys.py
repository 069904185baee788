"""The cluster's keys and the key file (protocol/, chapter "Sealed datagrams", section "Keys").

A key file is either a raw secret, as corosync-keygen writes it, or totemd's text format, which can also hold the other
keys of a rotation:

    totemd-keys 1
    sending <base64>
    accepted <base64>
    retired <base64>

Outgoing packets are encrypted with the sending key. Incoming ring packets may use the sending key or an accepted key.
Retired keys are valid only for the control messages with which a node that missed a rotation catches up.
"""

import base64
import binascii
import zlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final
lazy from hmac import digest

from totemd.errors import OperatorError

SECRET_SIZE_MIN: Final = 32
SECRET_SIZE_MAX: Final = 4096
SECRET_SIZE: Final = 32
"""Size in bytes of a newly generated key."""
# The threshold is raised slightly for long keys. The weakest valid key, 32 random digits, compresses to 25 bytes.
DEFLATED_SIZE_MIN: Final = 20
"""The compressed size in bytes below which a key is considered too repetitive to be random."""
IDENT_SIZE: Final = 4
KEYS_MAX: Final = 8
"""Maximum number of keys in a key file, counting those retired by key rotation."""
FILE_SIZE_MAX: Final = 65536

_FORM: Final = b"totemd-keys "
_FIRST_LINE: Final = _FORM + b"1"


@dataclass(frozen=True, slots=True)
class Key:
    """A cluster-wide secret, and the public id by which datagrams refer to it. The repr never shows the secret."""

    secret: bytes = field(repr=False)
    ident: bytes

    @classmethod
    def of(cls, secret: bytes) -> Key:
        """Create a key from a secret, deriving its id."""
        return cls(secret, hkdf_expand(hkdf_extract(b"", secret), b"totemd key id 1")[:IDENT_SIZE])


def weakness(secret: bytes) -> str:
    """Return why a secret is obviously not random, such as "repeats a few bytes"; "" if no weakness is found."""
    lines = secret.split(b"\n")
    if secret.isascii() and all(not line.strip() or line.lstrip().startswith(b"#") for line in lines):
        return "has nothing but comments"
    deflated = zlib.compressobj(9, zlib.DEFLATED, -zlib.MAX_WBITS)
    if len(deflated.compress(secret) + deflated.flush()) < DEFLATED_SIZE_MIN + len(secret) // 64:
        return "repeats a few bytes"
    return ""


def new_key(random_bytes: Callable[[int], bytes]) -> Key:
    """Generate a random key."""
    return Key.of(random_bytes(SECRET_SIZE))


@dataclass(frozen=True, slots=True)
class KeyRing:
    """A node's cluster keys: the key that it sends with, others that it accepts, and those retired by key rotation."""

    # The accepted and the retired keys are each ordered newest first. If there are too many keys, the oldest retired
    # ones are dropped.

    sending: Key
    accepted: tuple[Key, ...] = ()
    retired: tuple[Key, ...] = ()

    @classmethod
    def parse(cls, data: bytes) -> KeyRing:
        """Parse a key file. Raise OperatorError if it is invalid; the message never quotes the file's content."""
        first, _, rest = data.partition(b"\n")
        if first.rstrip() == _FIRST_LINE:
            if len(data) > FILE_SIZE_MAX:
                raise OperatorError(f"the key file is larger than {FILE_SIZE_MAX} bytes")
            return _parse_lines(rest)
        if data.startswith(_FORM):
            raise OperatorError("line 1: unsupported key file version; expected 'totemd-keys 1'")
        if not SECRET_SIZE_MIN <= len(data) <= SECRET_SIZE_MAX:
            raise OperatorError(
                f"a key must have {SECRET_SIZE_MIN} to {SECRET_SIZE_MAX} bytes, but this file has {len(data)}"
            )
        return cls(Key.of(data))

    def to_bytes(self) -> bytes:
        """Serialize the keys in the text format that `parse` reads."""
        lines = [_FIRST_LINE, _line("sending", self.sending)]
        lines += [_line("accepted", key) for key in self.accepted]
        lines += [_line("retired", key) for key in self.retired]
        return b"\n".join(lines) + b"\n"

    def find(self, ident: bytes) -> Key | None:
        """Return the sending, accepted or retired key with this id, or None."""
        return next((key for key in self.all() if key.ident == ident), None)

    def all(self) -> tuple[Key, ...]:
        """Return all keys, starting with the sending key."""
        return (self.sending, *self.accepted, *self.retired)

    def accepting(self, key: Key) -> KeyRing:
        """Return a key ring that also accepts `key`. This is the first step of a rotation."""
        if key.ident in (self.sending.ident, *_idents(self.accepted)):
            return self
        return _bounded(self.sending, (key, *self.accepted), _without(self.retired, key))

    def sending_with(self, key: Key) -> KeyRing:
        """Return a copy of these keys in which `key` encrypts outgoing packets.

        The previous sending key is still accepted for incoming packets. This is the second step of a key rotation.
        """
        if key.ident == self.sending.ident:
            return self
        accepted = (self.sending, *_without(self.accepted, key))
        return _bounded(key, accepted, _without(self.retired, key))

    def for_newcomer(self) -> KeyRing:
        """Return a key ring with only the current key, for a joining node.

        Older keys are left out so that the new node cannot decrypt earlier traffic.
        """
        return KeyRing(self.sending)

    def settled(self) -> KeyRing:
        """Return a key ring in which every key except the sending key is retired. This completes a key rotation."""
        return _bounded(self.sending, (), (*self.accepted, *self.retired))


def _bounded(sending: Key, accepted: tuple[Key, ...], retired: tuple[Key, ...]) -> KeyRing:
    accepted = accepted[: KEYS_MAX - 1]
    return KeyRing(sending, accepted, retired[: KEYS_MAX - 1 - len(accepted)])


def _idents(keys: Iterable[Key]) -> list[bytes]:
    return [key.ident for key in keys]


def _without(keys: tuple[Key, ...], key: Key) -> tuple[Key, ...]:
    return tuple(other for other in keys if other.ident != key.ident)


def _line(use: str, key: Key) -> bytes:
    return use.encode() + b" " + base64.b64encode(key.secret)


def _parse_lines(text: bytes) -> KeyRing:
    found: dict[bytes, list[Key]] = {b"sending": [], b"accepted": [], b"retired": []}
    known: set[bytes] = set()
    for number, line in enumerate(text.split(b"\n"), 2):
        words = line.split()
        if not words or words[0].startswith(b"#"):
            continue
        if len(words) != 2 or words[0] not in found:
            raise OperatorError(f"line {number}: expected 'sending', 'accepted' or 'retired' and a key in base64")
        key = Key.of(_secret(words[1], number))
        if key.ident in known:
            raise OperatorError(f"line {number}: this key appears twice in the file")
        known.add(key.ident)
        if len(known) > KEYS_MAX:
            raise OperatorError(f"line {number}: there are more than {KEYS_MAX} keys in the key file")
        found[words[0]].append(key)
    if len(found[b"sending"]) != 1:
        raise OperatorError(f"exactly one key must be marked 'sending', this file has {len(found[b'sending'])}")
    return KeyRing(found[b"sending"][0], tuple(found[b"accepted"]), tuple(found[b"retired"]))


def _secret(word: bytes, number: int) -> bytes:
    try:
        secret = base64.b64decode(word, validate=True)
    except binascii.Error:
        raise OperatorError(f"line {number}: the key is not valid base64") from None
    if not SECRET_SIZE_MIN <= len(secret) <= SECRET_SIZE_MAX:
        raise OperatorError(
            f"line {number}: a key must have {SECRET_SIZE_MIN} to {SECRET_SIZE_MAX} bytes, not {len(secret)}; "
            "correct or remove this line of the key file"
        )
    return secret


def hkdf_extract(salt: bytes, secret: bytes) -> bytes:
    """Compute HKDF-Extract with SHA-256 (RFC 5869)."""
    return digest(salt or bytes(32), secret, "sha256")


def hkdf_expand(pseudorandom_key: bytes, info: bytes) -> bytes:
    """Compute the first 32-byte block of HKDF-Expand with SHA-256, which is enough for every key used here."""
    return digest(pseudorandom_key, info + b"\x01", "sha256")
