"""Encodes and encrypts the corosync.conf and cluster keys that a member sends to a node that was offline.

The data is serialized, compressed and split into parts. Each part is encrypted and authenticated with the two nodes'
key pairs (`totemd.managed.boxes`). The result is called a parcel.

If the nodes have no key pairs, the parcel is unencrypted and omits the cluster keys. See protocol/, chapter "Replicated
configuration", section "Catching up".
"""

import zlib
from collections.abc import Callable
from struct import Struct
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.managed.boxes import BOX_DATA_MAX, open_box, seal_box
from totemd.managed.identity import Identity
from totemd.record import record

# A cluster of 384 nodes needs a fifth of this.
PARCEL_SIZE_MAX: Final = 1024 * 1024
"""Maximum compressed size in bytes of the configuration and keys sent to an outdated node."""

HANDOVER_SIZE_MAX: Final = 4 * 1024 * 1024
"""Maximum size in bytes of the received configuration and keys after decompression."""

_PLAIN: Final = b"\0"
_BOXED: Final = b"\1"
_LENGTH: Final = Struct("<I")
_DROP_REASON: Final = "bad handover"


@record
class Handover:
    """The data that a member sends to a node that missed changes to corosync.conf.

    `record` is the serialized form of the committed file and its recent history. `key_ring` holds the cluster's
    encryption keys, or is None if they do not change.
    """

    record: bytes
    key_ring: bytes | None


def wrap(
    handed: Handover,
    identity: Identity | None,
    recipient_public_key: bytes | None,
    context: bytes,
    random_bytes: Callable[[int], bytes],
) -> bytes:
    """Serialize and encrypt the corosync.conf and cluster keys in `handed`, for an outdated node to download.

    `identity` is this node's key pair, and `context` identifies the download request. If the nodes have no key pairs,
    the result is unencrypted and omits the cluster keys.

    Raise BadPacket if the recipient's key is invalid, and ValueError if the result is too large.
    """
    if identity is None or recipient_public_key is None:
        return _bounded(_PLAIN + _pack(Handover(handed.record, None)))
    data = _pack(handed)
    parts = [data[start : start + BOX_DATA_MAX] for start in range(0, len(data), BOX_DATA_MAX)]
    wrapped = [_BOXED]
    for number, part in enumerate(parts):
        its_context = _context(context, number, number == len(parts) - 1)
        box = seal_box(identity, recipient_public_key, part, its_context, random_bytes)
        wrapped += [_LENGTH.pack(len(box)), box]
    return _bounded(b"".join(wrapped))


def unwrap(parcel: bytes, identity: Identity | None, sender_public_key: bytes | None, context: bytes) -> Handover:
    """Decrypt and decode the corosync.conf and cluster keys that this node has downloaded from a member.

    - `parcel` is the downloaded data, as produced by `wrap`.
    - `identity` is this node's key pair, or None. The data must be encrypted if and only if there is a key pair.
    - `context` identifies this node's download request.

    Raise BadPacket if the data is damaged, comes from another sender, or answers another request.
    """
    if identity is None:
        if parcel[:1] != _PLAIN:
            raise BadPacket(
                _DROP_REASON,
                text="the configuration downloaded from another node is encrypted, but this node has no private key "
                "to decrypt it; check the file 'identity' in the state directory",
            )
        return _unpack(parcel[1:])
    if parcel[:1] != _BOXED:
        raise BadPacket(_DROP_REASON, text="the downloaded configuration is ignored because it is not encrypted")
    if sender_public_key is None:
        raise BadPacket(
            _DROP_REASON,
            text="the downloaded configuration is ignored because its sender's public key is unknown",
        )
    parts: list[bytes] = []
    at = 1
    while at < len(parcel):
        if at + _LENGTH.size > len(parcel):
            raise BadPacket(_DROP_REASON, text="the configuration downloaded from another node is truncated")
        (size,) = _LENGTH.unpack_from(parcel, at)
        at += _LENGTH.size
        box, at = parcel[at : at + size], at + size
        parts.append(open_box(identity, sender_public_key, box, _context(context, len(parts), at >= len(parcel))))
    return _unpack(b"".join(parts))


def _context(context: bytes, number: int, last: bool) -> bytes:
    """Return the AES-GCM associated data for part `number` of an encrypted corosync.conf download.

    `context` identifies the download request, and `last` marks the final part. All three values are authenticated, so
    decryption fails if parts are reordered or missing.
    """
    return context + number.to_bytes(4, "little") + bytes((last,))


def _bounded(parcel: bytes) -> bytes:
    if len(parcel) > PARCEL_SIZE_MAX:
        raise ValueError(
            f"the configuration and keys are too large to send: {len(parcel)} bytes, at most {PARCEL_SIZE_MAX}"
        )
    return parcel


def _pack(handed: Handover) -> bytes:
    fields: bytes = msgpack.packb([handed.record, handed.key_ring])
    return zlib.compress(fields)


def _unpack(data: bytes) -> Handover:
    try:
        inflater = zlib.decompressobj()
        fields = inflater.decompress(data, HANDOVER_SIZE_MAX)
        if not inflater.eof:
            raise BadPacket(
                _DROP_REASON,
                text="the configuration downloaded from another node is truncated, "
                f"or expands to more than {HANDOVER_SIZE_MAX} bytes",
            )
        match msgpack.unpackb(fields, max_array_len=2, max_map_len=0):
            case [bytes(handed), bytes() | None as key_ring]:
                return Handover(handed, key_ring)
    except zlib.error, ValueError, RecursionError, msgpack.exceptions.ExtraData, msgpack.exceptions.UnpackException:
        pass
    raise BadPacket(
        _DROP_REASON, text="the configuration downloaded from another node cannot be decompressed or decoded"
    )
