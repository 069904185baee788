"""knet's datagrams and their decryption (protocol/, chapter "knet"). Big-endian, except for the size of a probe."""

import bz2
import hmac
import lzma
import zlib
from collections.abc import Iterable
from typing import Any

from construct import (
    Bytes,
    Const,
    Construct,
    Flag,
    GreedyBytes,
    Int8sb,
    Int8ub,
    Int16ub,
    Int16ul,
    Padding,
    Struct,
)
lazy from cryptography.hazmat.primitives.ciphers import Cipher
lazy from cryptography.hazmat.primitives.ciphers.algorithms import AES
lazy from cryptography.hazmat.primitives.ciphers.modes import CBC

VERSION = 1
DATA_TYPE, PING_TYPE, PONG_TYPE, PROBE_TYPE, PROBE_ANSWER_TYPE = 0, 0x81, 0x82, 0x83, 0x84
PACKET_SIZE_MAX = 65536
MEMORY_MAX = 128 * 1024 * 1024
"""Memory limit of a decompressor in bytes, regardless of what the compressed data requests."""


def _head(kind: int) -> tuple[Any, ...]:
    """Define the 6-byte header of every knet datagram."""
    return "version" / Const(VERSION, Int8ub), "type" / Const(kind, Int8ub), "nodeid" / Int16ub, Padding(2)


DATA = Struct(
    *_head(DATA_TYPE),
    "seq" / Int16ub,
    "compression" / Int8ub,
    Padding(1),
    "to_all" / Flag,
    "fragments" / Int8ub,
    "fragment" / Int8ub,
    "channel" / Int8sb,
    "payload" / GreedyBytes,
)


def _ping(kind: int) -> Construct:
    return Struct(*_head(kind), "link" / Int8ub, "clock" / Bytes(16), "seq" / Int16ub, "regular" / Flag)


PING, PONG = _ping(PING_TYPE), _ping(PONG_TYPE)
PROBE = Struct(*_head(PROBE_TYPE), "link" / Int8ub, "size" / Int16ul, "filling" / GreedyBytes)
PROBE_ANSWER = Struct(*_head(PROBE_ANSWER_TYPE), "link" / Int8ub, "size" / Int16ul)

DATAGRAMS: dict[int, tuple[str, Construct]] = {
    DATA_TYPE: ("knet_data", DATA),
    PING_TYPE: ("knet_ping", PING),
    PONG_TYPE: ("knet_pong", PONG),
    PROBE_TYPE: ("knet_probe", PROBE),
    PROBE_ANSWER_TYPE: ("knet_probe_answer", PROBE_ANSWER),
}
"""The name and definition of each knet datagram, by its type (the second byte)."""

CIPHERS = {"aes128": 16, "aes192": 24, "aes256": 32}
"""Key size in bytes of each cipher."""
HASHES = {"md5": 16, "sha1": 20, "sha256": 32, "sha384": 48, "sha512": 64}
"""HMAC size in bytes of each hash."""
BLOCK_SIZE = 16


def is_clear(data: bytes) -> bool:
    """Return whether `data` begins like an unencrypted knet datagram."""
    return len(data) > 5 and data[0] == VERSION and data[1] in DATAGRAMS and data[5] == 0


def may_be_encrypted(data: bytes) -> bool:
    """Return whether `data` has a length that knet's encryption can produce."""
    return len(data) >= 2 * BLOCK_SIZE + min(HASHES.values()) and len(data) % BLOCK_SIZE in (0, 4)


def uncover(data: bytes, keys: Iterable[bytes]) -> tuple[str, str, bytes] | None:
    """Return the cipher, hash and plaintext of a knet datagram, or None if none of `keys` authenticates it.

    This implementation is independent of the daemon's.
    """
    for key in keys:
        for name, size in HASHES.items():
            body = data[:-size]
            if hmac.compare_digest(hmac.digest(key, body, name), data[-size:]):
                cipher, plain = _decrypt(body, key)
                return cipher, name, plain
    return None


def _decrypt(body: bytes, key: bytes) -> tuple[str, bytes]:
    """Return the cipher name and plaintext of a datagram without its HMAC; "none" and `body` if no cipher fits."""
    if len(body) >= 2 * BLOCK_SIZE and len(body) % BLOCK_SIZE == 0:
        for name, size in CIPHERS.items():
            decryptor = Cipher(AES(key[:size]), CBC(body[:BLOCK_SIZE])).decryptor()
            padded = decryptor.update(body[BLOCK_SIZE:])
            plain = padded[: -padded[-1]]
            if 0 < padded[-1] <= BLOCK_SIZE and is_clear(plain):
                return name, plain
    return "none", body


def expand(data: bytes, compression: int) -> bytes | None:
    """Decompress a knet payload. Return None if the standard library lacks the algorithm.

    Raise ValueError if the data is corrupt or the result is too long.
    """
    running: Any
    if compression == 1:
        running = zlib.decompressobj()
    elif compression == 5:
        running = lzma.LZMADecompressor(lzma.FORMAT_XZ, MEMORY_MAX)
    elif compression == 6:
        running = bz2.BZ2Decompressor()
    else:
        return None
    try:
        expanded: bytes = running.decompress(data, PACKET_SIZE_MAX + 1)
    except (zlib.error, lzma.LZMAError, OSError, EOFError) as problem:
        raise ValueError(str(problem)) from problem
    if len(expanded) > PACKET_SIZE_MAX or not running.eof:
        raise ValueError(f"the data is truncated or decompresses to more than {PACKET_SIZE_MAX} bytes")
    return expanded
