"""Decodes the daemon's replies and events from msgpack maps into dataclasses.

Each field is read from the key of the same name, and checked against its type annotation. Unknown keys are ignored, so
that newer daemons can add some.

The daemon may omit a key or send nil. The field then gets its default value. A field without a default gets the
empty value of its type: None, "", () or {}. If the type has no such value, decoding fails.

The libraries msgspec and cattrs are not used: they would need hooks for these rules, and importing either slows down
the start of every command.
"""

from collections.abc import Callable, Mapping
from dataclasses import MISSING, fields
from functools import cache, partial
from types import NoneType, UnionType
from typing import Annotated, Any, Final, TypeAlias, TypeVar, get_args, get_origin, get_type_hints

from totemd.client.errors import ProtocolError

T = TypeVar("T")

_Decoder: TypeAlias = Callable[[Any], Any]

REQUIRED: Final = "required"
"""An `Annotated` marker for a string field that the daemon must send."""


class IfEmpty:
    """An `Annotated` marker that sets the value to use when a field of the daemon's reply is missing or empty."""

    # Empty means nil, "" or an empty map. A dataclass default would make the constructor argument optional; this marker
    # leaves it required.

    def __init__(self, value: object) -> None:
        self.value = value

    def __repr__(self) -> str:
        return f"IfEmpty({self.value!r})"


def decode(kind: type[T], value: object, /, **decoded: object) -> T:
    """Convert a dict received from the daemon into an instance of the dataclass `kind`.

    Keyword arguments supply fields that the caller has already converted. Raise ProtocolError if a required field is
    missing or a value has the wrong type.
    """
    sent = expect_map(value, kind.__name__)
    record_class: type = kind
    for name, default, decoder in _field_decoders(record_class, tuple(decoded)):
        item = sent.get(name)
        decoded[name] = default if item is None and default is not MISSING else decoder(item)
    return kind(**decoded)


def decode_list(kind: type[T], reply: object, key: str) -> tuple[T, ...]:
    """Decode the list under `key` in a reply, whose items have the type `kind`. A missing list counts as empty."""
    return _tuple(_decoder(kind, key), key, expect_map(reply, "the reply").get(key))


def expect_map(value: object, where: str) -> dict[str, Any]:
    """Return a received `value` if it is a dict; otherwise raise ProtocolError. `where` names the value in the
    error.
    """
    if not isinstance(value, dict):
        raise _mismatch(where, "a map", value)
    return value


@cache
def _field_decoders(kind: type, skipped: tuple[str, ...]) -> list[tuple[str, object, _Decoder]]:
    """Return (name, default value, decoder) for each field of the dataclass `kind` that is not named in `skipped`.

    A decoder is a function that checks a value received from the daemon and converts it to the field's type.
    """
    hints = get_type_hints(kind, include_extras=True)
    return [
        (field.name, field.default, _decoder(hints[field.name], f"{kind.__name__}.{field.name}"))
        for field in fields(kind)
        if field.name not in skipped
    ]


def _decoder(hint: Any, where: str) -> _Decoder:
    """Return a function that checks a received value and converts it to the type `hint`. `where` is the field name
    to use in error messages.
    """
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        if arguments[1] == REQUIRED:
            return partial(_scalar, arguments[:1], where)
        inner = _decoder(arguments[0], where)
        return lambda value: arguments[1].value if value in (None, "", {}) else inner(value)
    if origin is UnionType and arguments[1:] == (NoneType,):
        inner = _decoder(arguments[0], where)
        return lambda value: None if value is None else inner(value)
    if origin is UnionType and set(arguments) <= {int, float, str, bytes}:
        return partial(_scalar, arguments, where)
    if origin is tuple and arguments[1:] == (...,):
        return partial(_tuple, _decoder(arguments[0], f"an item of {where}"), where)
    if origin is Mapping:
        return lambda value: {} if value is None else expect_map(value, where)
    if hint is dict:
        return lambda value: expect_map(value, where)
    if hint is str:
        return lambda value: "" if value is None else str(_scalar((str,), where, value))
    if hint is bytes:
        return lambda value: value.encode() if isinstance(value, str) else _scalar((bytes,), where, value)
    if hint is float:
        return lambda value: float(_scalar((float, int), where, value))
    if hint in (int, bool):
        return partial(_scalar, (hint,), where)
    # `is_dataclass` would build the metadata of records that the reply may not even contain.
    if isinstance(hint, type) and "__dataclass_fields__" in vars(hint):
        return lambda value: decode(hint, expect_map(value, where))
    raise TypeError(f"cannot decode the reply field {where}: its declared type {hint} is not supported")


def _scalar(types: tuple[type, ...], where: str, value: object) -> Any:
    """Return `value` if it has one of `types`, else raise ProtocolError. A bool does not count as a number."""
    if not isinstance(value, types) or (isinstance(value, bool) and bool not in types):
        raise _mismatch(where, " or ".join(kind.__name__ for kind in types), value)
    return value


def _tuple(decode_item: _Decoder, where: str, value: object) -> tuple[Any, ...]:
    if value is None:
        return ()
    if not isinstance(value, list | tuple):
        raise _mismatch(where, "a list", value)
    return tuple(map(decode_item, value))


def _mismatch(where: str, expected: str, value: object) -> ProtocolError:
    if value is None:
        return ProtocolError(f"invalid message from the server: {where} is missing, expected {expected}")
    return ProtocolError(
        f"invalid message from the server: {where} has type {type(value).__name__}, expected {expected}"
    )
