"""Decodes D-Bus messages with a unit's properties. A unit has hundreds, and the general decoder is slow."""

import struct
from functools import lru_cache
from typing import Any, Final

from jeepney.low_level import Endianness, parse_signature

_BODY_SIZE_AT: Final = 4
_U32: Final = struct.Struct("=I")
_NUMBERS: Final = {
    b"t": struct.Struct("=Q"),
    b"u": _U32,
    b"i": struct.Struct("=i"),
}
# systemd writes in the host's byte order.
_NATIVE: Final = Endianness.little if _U32.pack(1)[0] else Endianness.big


@lru_cache(256)
def _type_of(signature: bytes) -> Any:
    return parse_signature(list(signature.decode()))


def changed_properties(message: bytes, interface: bytes) -> dict[str, Any]:
    """Return the values in a PropertiesChanged signal; none unless it is about `interface`, which ends with a zero."""
    (body_size,) = _U32.unpack_from(message, _BODY_SIZE_AT)
    name_at = len(message) - body_size + _U32.size
    if not message.startswith(interface, name_at):
        return {}
    return decode_properties(message, name_at + len(interface))


def _decode_texts(message: bytes, start: int) -> tuple[list[str], int]:
    at = start + -start % 4 + 4
    end = at + _U32.unpack_from(message, at - 4)[0]
    texts = []
    while at < end:
        at += -at % 4
        text_end = at + 4 + _U32.unpack_from(message, at)[0]
        texts.append(message[at + 4 : text_end].decode())
        at = text_end + 1
    return texts, at


def decode_properties(message: bytes, start: int) -> dict[str, Any]:
    """Return the values in the array of type a{sv} that follows the position `start`."""
    read_u32 = _U32.unpack_from
    at = start + -start % 4
    (size,) = read_u32(message, at)
    at += 4
    at += -at % 8
    end = at + size
    values: dict[str, Any] = {}
    while at < end:
        at += -at % 8
        key_end = at + 4 + read_u32(message, at)[0]
        key = message[at + 4 : key_end].decode()
        at = key_end + 3 + message[key_end + 1]
        signature = message[key_end + 2 : at - 1]
        if number := _NUMBERS.get(signature):
            at += -at % number.size
            (values[key],) = number.unpack_from(message, at)
            at += number.size
        elif signature == b"b":
            at += -at % 4
            values[key] = bool(read_u32(message, at)[0])
            at += 4
        elif signature == b"s":
            at += -at % 4
            text_end = at + 4 + read_u32(message, at)[0]
            values[key] = message[at + 4 : text_end].decode()
            at = text_end + 1
        elif signature == b"as":
            values[key], at = _decode_texts(message, at)
        else:
            values[key], at = _type_of(signature).parse_data(message, at, _NATIVE)
    return values
