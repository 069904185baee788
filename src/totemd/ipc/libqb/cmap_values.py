"""libcmap's encoding of values: numbers in host byte order, strings NUL-terminated.

A client sends a string without the NUL, and the length excludes it. In responses the string has the NUL, and the length
includes it.
"""

from struct import Struct
from typing import Final

from totemd.config.model import CmapEntry, CmapType
from totemd.errors import Code, ServiceError
from totemd.limits import CMAP_KEY_MAX

NAME: Final = Struct("=H6x256s")
"""The binary layout of a key name in libcmap messages: a 16-bit length and a 256-byte buffer."""

_NUMBERS: Final = {
    CmapType.I8: Struct("=b"),
    CmapType.U8: Struct("=B"),
    CmapType.I16: Struct("=h"),
    CmapType.U16: Struct("=H"),
    CmapType.I32: Struct("=i"),
    CmapType.U32: Struct("=I"),
    CmapType.I64: Struct("=q"),
    CmapType.U64: Struct("=Q"),
    CmapType.FLOAT: Struct("=f"),
    CmapType.DOUBLE: Struct("=d"),
}
_TYPES: Final = {kind.value: kind for kind in CmapType}


def encode_value(entry: CmapEntry) -> bytes:
    """Encode a stored cmap value in libcmap's format."""
    # The value was validated when it was stored.
    value = entry.value
    if isinstance(value, str):
        return value.encode() + b"\0"
    if isinstance(value, bytes):
        return value
    return _NUMBERS[entry.type].pack(value)


def value_size(entry: CmapEntry) -> int:
    """Return the length of the encoded value."""
    return len(encode_value(entry))


def decode_value(kind: int, data: bytes) -> CmapEntry:
    """Decode a value sent by a libcmap client. Raise ServiceError (INVALID_PARAM) if its type or bytes are invalid.

    Strings must be UTF-8, because every reader of the map treats them as text.
    """
    known = _TYPES.get(kind)
    if known is None:
        raise ServiceError(Code.INVALID_PARAM, f"unknown cmap value type {kind}")
    if known is CmapType.BINARY:
        return CmapEntry(known, data)
    if known is CmapType.STRING:
        return CmapEntry(known, _text(data))
    number = _NUMBERS[known]
    if len(data) != number.size:
        raise ServiceError(
            Code.INVALID_PARAM, f"invalid cmap value of type {known.name}: {len(data)} bytes, expected {number.size}"
        )
    return CmapEntry(known, number.unpack(data)[0])


def _text(data: bytes) -> str:
    text = data[:-1] if data.endswith(b"\0") else data
    if b"\0" in text:
        raise ServiceError(Code.INVALID_PARAM, "invalid cmap string value: it contains a NUL byte")
    try:
        return text.decode()
    except UnicodeDecodeError:
        raise ServiceError(Code.INVALID_PARAM, "invalid cmap string value: it is not UTF-8") from None


def encode_name(key: str) -> bytes:
    """Encode a cmap key name as the fixed-size (264-byte) name field of a libcmap message."""
    raw = key.encode()
    return NAME.pack(len(raw), raw)


def decode_name(message: bytes, offset: int) -> str:
    """Decode the cmap key name at `offset` in a request. Raise ServiceError (NAME_TOO_LONG) if the name is too long."""
    # The name ends at its declared length or at the first NUL. The cmap service validates its characters later.
    length, room = NAME.unpack_from(message, offset)
    if length > CMAP_KEY_MAX:
        raise ServiceError(Code.NAME_TOO_LONG, f"cmap key is too long: {length} characters, limit {CMAP_KEY_MAX}")
    name: bytes = room[:length]
    return name.partition(b"\0")[0].decode("latin-1")
