"""JSON encoding and decoding for the state files of highly available services and leader elections."""

import json
from dataclasses import MISSING, asdict, fields, is_dataclass
from math import isfinite
from typing import Any, Final, TypeVar, get_args, get_origin

from totemd.errors import OperatorError

T = TypeVar("T")

BLOCK_BYTES: Final = 1024
"""The JSON files of services and elections are padded to a multiple of this size.

The padding reserves space, so that they can still be updated when the replicated file system is full.
"""

INTEGER_MAX: Final = 2**63 - 1


class InvalidDocument(OperatorError):
    """A service's settings or state file is malformed, or has a value that is out of range."""


def encode(document: Any) -> bytes:
    """Encode a dataclass instance as JSON, padded with spaces to a multiple of BLOCK_BYTES."""
    text = json.dumps(asdict(document))
    return f"{text}{' ' * (-(len(text) + 1) % BLOCK_BYTES)}\n".encode()


def decode(kind: type[T], data: bytes) -> T:
    """Parse the JSON in `data` into an instance of the dataclass `kind`, ignoring unknown keys.

    Raise InvalidDocument if the JSON is malformed or has an invalid value.
    """
    try:
        value = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise InvalidDocument(f"invalid JSON: {error}") from None
    if not isinstance(value, dict):
        raise InvalidDocument("the file must contain a JSON object")
    document: T = _convert(kind, value, "the file")
    return document


def _convert(kind: Any, value: Any, key: str) -> Any:
    if isinstance(kind, type) and is_dataclass(kind) and isinstance(value, dict):
        given = [field for field in fields(kind) if field.name in value or field.default is MISSING]
        made = kind(**{field.name: _convert(field.type, value.get(field.name), field.name) for field in given})
        if hasattr(made, "validate"):
            made.validate()
        return made
    if get_origin(kind) is tuple and isinstance(value, list):
        return tuple(_convert(get_args(kind)[0], item, key) for item in value)
    if type(value) is int and kind in (int, float) and 0 <= value <= INTEGER_MAX:
        return kind(value)
    if type(value) is kind and (kind in (str, bool) or (kind is float and isfinite(value))):
        return value
    raise InvalidDocument(f"the field {key!r} is missing, has the wrong type or is out of range")
