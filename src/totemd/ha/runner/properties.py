"""Decodes D-Bus messages from systemd. A unit has hundreds of properties, and jeepney decodes only whole messages.

systemd writes in the host's byte order.
"""

import struct
from functools import lru_cache
from typing import Any, Final

FIXED_HEADER_BYTES: Final = 16
_BODY_SIZE_AT: Final = 4
_FIELDS_SIZE_AT: Final = 12
_RUN_LENGTH: Final = 8
_RUN_KEY_BYTES: Final = 24
_RUNS_MAX: Final = 1024
_RUN_BYTES_MAX: Final = 2048
_U32: Final = struct.Struct("=I")
_NUMBERS: Final = {code: struct.Struct(f"={form}") for code, form in zip("ybnqiuxtdh", "BIhHiIqQdI", strict=True)}
_EIGHT_ALIGNED: Final = "xtd({"

_runs: Final[dict[bytes, tuple[bytes, dict[str, Any]]]] = {}
"""Runs of properties, encoded and decoded, by their first bytes. Most are the same in all units."""


def message_size(start: bytearray) -> int:
    """Return the size of the message whose first FIXED_HEADER_BYTES are at the beginning of `start`."""
    fields_size: int = _U32.unpack_from(start, _FIELDS_SIZE_AT)[0]
    body_size: int = _U32.unpack_from(start, _BODY_SIZE_AT)[0]
    return FIXED_HEADER_BYTES + fields_size + -fields_size % 8 + body_size


def decode_header(message: bytes) -> dict[int, Any]:
    """Return the header's fields by their codes."""
    at = FIXED_HEADER_BYTES
    end = at + _U32.unpack_from(message, _FIELDS_SIZE_AT)[0]
    fields: dict[int, Any] = {}
    while at < end:
        code = message[at]
        (_, fields[code]), at = _decode_value(message, at + 1, "v")
        at += -at % 8
    return fields


def body_start(message: bytes) -> int:
    """Return the position of the first argument."""
    size: int = _U32.unpack_from(message, _BODY_SIZE_AT)[0]
    return len(message) - size


def decode_body(message: bytes, signature: str) -> tuple[Any, ...]:
    """Return the arguments."""
    # The body is laid out like a struct.
    arguments, _ = _decode_value(message, body_start(message), f"({signature})")
    return tuple(arguments)


def changed_properties(message: bytes, interface: bytes) -> dict[str, Any]:
    """Return the values in a PropertiesChanged signal; none unless it is about `interface`, which ends with a zero."""
    name_at = body_start(message) + _U32.size
    if not message.startswith(interface, name_at):
        return {}
    return decode_properties(message, name_at + len(interface))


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
    at = start
    values: dict[str, Any] = {}
    while at < end and len(values) < _RUN_LENGTH:
        key, at = _decode_value(message, at + -at % 8, "s")
        (_, values[key]), at = _decode_value(message, at, "v")
    return message[start:at], values


def _decode_value(message: bytes, at: int, signature: str) -> tuple[Any, int]:
    """Return the value of one complete type that follows the position `at`, in jeepney's form, and its end."""
    code = signature[0]
    if code in "so":
        at += -at % 4 + 4
        end = at + _U32.unpack_from(message, at - 4)[0]
        return message[at:end].decode(), end + 1
    if number := _NUMBERS.get(code):
        at += -at % number.size
        (value,) = number.unpack_from(message, at)
        return bool(value) if code == "b" else value, at + number.size
    if code in "gv":
        end = at + 1 + message[at]
        text = message[at + 1 : end].decode()
        if code == "g":
            return text, end + 1
        value, end = _decode_value(message, end + 1, text)
        return (text, value), end
    if code == "a":
        return _decode_array(message, at, signature[1:])
    at += -at % 8
    fields = []
    for field in _complete_types(signature[1:-1]):
        value, at = _decode_value(message, at, field)
        fields.append(value)
    return tuple(fields), at


def _decode_array(message: bytes, at: int, element: str) -> tuple[Any, int]:
    size, at = _decode_value(message, at, "u")
    if element[0] in _EIGHT_ALIGNED:
        at += -at % 8
    end = at + size
    if element == "y":
        return message[at:end], end
    items = []
    while at < end:
        item, at = _decode_value(message, at, element)
        items.append(item)
    return dict(items) if element[0] == "{" else items, at


@lru_cache(256)
def _complete_types(signature: str) -> tuple[str, ...]:
    types = []
    start = depth = 0
    for at, code in enumerate(signature):
        depth += (code in "({") - (code in ")}")
        if depth == 0 and code != "a":
            types.append(signature[start : at + 1])
            start = at + 1
    return tuple(types)
