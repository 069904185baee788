"""knet's encryption and authentication (protocol/, chapter "knet", section "Encryption").

Datagrams are encrypted with AES-CBC under the first bytes of the key, then authenticated with an HMAC under the whole
key. There is no replay protection; for that, use an encrypted udp ring.
"""

from collections.abc import Callable
from hmac import compare_digest
from typing import Final, Protocol

from totemd.record import record

CIPHERS: Final = {"none": 0, "aes128": 16, "aes192": 24, "aes256": 32}
"""Key size in bytes of each cipher, by its name in corosync.conf."""
HASHES: Final = {"none": 0, "md5": 16, "sha1": 20, "sha256": 32, "sha384": 48, "sha512": 64}
"""HMAC size in bytes of each hash."""

KEY_SIZE_MIN: Final = 128
KEY_SIZE_MAX: Final = 4096
_BLOCK: Final = 16
_PADDINGS: Final = tuple(bytes((_BLOCK - rest,)) * (_BLOCK - rest) for rest in range(_BLOCK))
"""The PKCS#7 padding for AES, indexed by the plaintext length modulo the block size."""


class Cipher(Protocol):
    """The interface for encrypting and authenticating knet datagrams."""

    def close(self, data: bytes, /) -> bytes:
        """Encrypt and authenticate a plaintext packet, and return the datagram to send.

        The method is named `close` because it is the inverse of `open`, which decrypts.
        """

    def open(self, data: bytes, /) -> bytes | None:
        """Verify and decrypt a datagram. Return None if it is not authentic."""

    def room(self, size: int, /) -> int:
        """Given a datagram size in bytes, return how much plaintext fits beside the encryption overhead."""


class Clear:
    """The null cipher, which passes datagrams through without encryption or authentication."""

    def close(self, data: bytes) -> bytes:
        return data

    def open(self, data: bytes) -> bytes | None:
        return data

    def room(self, size: int) -> int:
        return size


class Authenticated:
    """Authenticates knet datagrams with an HMAC, but does not encrypt them."""

    def __init__(self, hash_name: str, key: bytes) -> None:
        # Import lazily: the library takes milliseconds and megabytes to load, and is not needed without a key.
        from cryptography.hazmat.primitives import hashes
        from cryptography.hazmat.primitives.hmac import HMAC

        # Setting the key each time would take longer than hashing a short datagram.
        self._keyed_hmac = HMAC(key, getattr(hashes, hash_name.upper())())
        """An HMAC object with the key already set, which is copied for each datagram."""
        self._size = HASHES[hash_name]

    def _digest(self, data: bytes) -> bytes:
        context = self._keyed_hmac.copy()
        context.update(data)
        return context.finalize()

    def close(self, data: bytes) -> bytes:
        return data + self._digest(data)

    def open(self, data: bytes) -> bytes | None:
        end = len(data) - self._size
        if end < 0:
            return None
        body = data[:end]
        return body if compare_digest(self._digest(body), data[end:]) else None

    def room(self, size: int) -> int:
        return size - self._size


class Encrypted:
    """Protects knet datagrams with AES-CBC encryption, followed by an HMAC over the ciphertext."""

    # All datagrams share one cipher context, because creating one takes ten times as long as using it. CBC chains each
    # block only to the previous one, so a random first block serves as each datagram's IV (knet's "salt").

    def __init__(self, cipher: str, hash_name: str, key: bytes, random_bytes: Callable[[int], bytes]) -> None:
        from cryptography.hazmat.primitives.ciphers import Cipher as Engine
        from cryptography.hazmat.primitives.ciphers.algorithms import AES
        from cryptography.hazmat.primitives.ciphers.modes import CBC

        engine = Engine(AES(key[: CIPHERS[cipher]]), CBC(bytes(_BLOCK)))
        self._encrypt = engine.encryptor().update
        self._decrypt = engine.decryptor().update
        self._outer = Authenticated(hash_name, key)
        self._random_bytes = random_bytes

    def close(self, data: bytes) -> bytes:
        padding = _PADDINGS[len(data) % _BLOCK]
        # An encrypted random block is still random, so it serves as the IV for the blocks after it.
        return self._outer.close(self._encrypt(self._random_bytes(_BLOCK) + data + padding))

    def open(self, data: bytes) -> bytes | None:
        body = self._outer.open(data)
        if body is None or len(body) < 2 * _BLOCK or len(body) % _BLOCK:
            return None
        # The IV decrypts to garbage, but sets up the chaining for the next block.
        plain: bytes = self._decrypt(body)
        padding = plain[-1]
        return plain[_BLOCK:-padding] if 0 < padding <= _BLOCK else None

    def room(self, size: int) -> int:
        blocks = (self._outer.room(size) - _BLOCK) // _BLOCK
        return blocks * _BLOCK - 1


@record
class Protection:
    """The encryption settings for knet traffic: the cipher name, the hash name and the key."""

    cipher: str
    hash: str
    key: bytes


OPEN: Final = Protection("none", "none", b"")


def make_cipher(protection: Protection, random_bytes: Callable[[int], bytes]) -> Cipher:
    """Create the object that encrypts and authenticates datagrams with the cipher, hash and key in `protection`."""
    if protection.hash == "none":
        return Clear()
    if protection.cipher == "none":
        return Authenticated(protection.hash, protection.key)
    return Encrypted(protection.cipher, protection.hash, protection.key, random_bytes)
