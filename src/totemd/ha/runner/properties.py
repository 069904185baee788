"""Decodes D-Bus messages from systemd. A unit has hundreds of properties, and the general decoder is slow."""

import struct
from functools import lru_cache
from typing import Any, Final

from jeepney.low_level import Endianness, parse_signature

_BODY_SIZE_AT: Final = 4
_FIELDS_SIZE_AT: Final = 12
_RUN_LENGTH: Final = 8
_RUN_KEY_BYTES: Final = 24
_RUNS_MAX: Final = 1024
_RUN_BYTES_MAX: Final = 2048
_U32: Final = struct.Struct("=I")
_NUMBERS: Final = {
    b"t": struct.Struct("=Q"),
    b"u": _U32,
    b"i": struct.Struct("=i"),
}
# systemd writes in the host's byte order.
_NATIVE: Final = Endianness.little if _U32.pack(1)[0] else Endianness.big

_runs: Final[dict[bytes, tuple[bytes, dict[str, Any]]]] = {}
"""Runs of properties, encoded and decoded, by their first bytes. Most are the same in all units."""


@lru_cache(256)
def _type_of(signature: bytes) -> Any:
    return parse_signature(list(signature.decode()))


def decode_header(message: bytes) -> dict[int, Any]:
    """Return the header's fields by their codes."""
    at = _FIELDS_SIZE_AT + 4
    end = at + _U32.unpack_from(message, _FIELDS_SIZE_AT)[0]
    fields: dict[int, Any] = {}
    while at < end:
        code = message[at]
        value_at = at + 3 + message[at + 1]
        signature = message[at + 2 : value_at - 1]
        if signature in (b"s", b"o"):
            at = value_at + 5 + _U32.unpack_from(message, value_at)[0]
            fields[code] = message[value_at + 4 : at - 1].decode()
        else:
            fields[code], at = _type_of(signature).parse_data(message, value_at, _NATIVE)
        at += -at % 8
    return fields


def body_start(message: bytes) -> int:
    """Return the position of the first argument."""
    size: int = _U32.unpack_from(message, _BODY_SIZE_AT)[0]
    return len(message) - size


def decode_body(message: bytes, signature: str) -> tuple[Any, ...]:
    """Return the arguments."""
    arguments, _ = _type_of(f"({signature})".encode()).parse_data(message, body_start(message), _NATIVE)
    return tuple(arguments)


def changed_properties(message: bytes, interface: bytes) -> dict[str, Any]:
    """Return the values in a PropertiesChanged signal; none unless it is about `interface`, which ends with a zero."""
    name_at = body_start(message) + _U32.size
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
    """Return the values in the array of type a{sv} that follows the position `start`. Do not change the lists."""
    at = start + -start % 4
    (size,) = _U32.unpack_from(message, at)
    at += 4
    at += -at % 8
    end = at + size
    values: dict[str, Any] = {}
    while at < end:
        at += -at % 8
        key = message[at : at + _RUN_KEY_BYTES]
        run = _runs.get(key)
        if run is None or not message.startswith(run[0], at, end):
            run = _decode_run(message, at, end)
            if len(_runs) >= _RUNS_MAX:
                _runs.clear()
            if len(run[0]) <= _RUN_BYTES_MAX:
                _runs[key] = run
        encoded, decoded = run
        values.update(decoded)
        at += len(encoded)
    return values


def _decode_run(message: bytes, start: int, end: int) -> tuple[bytes, dict[str, Any]]:
    read_u32 = _U32.unpack_from
    at = start
    values: dict[str, Any] = {}
    while at < end and len(values) < _RUN_LENGTH:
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
    return message[start:at], values
