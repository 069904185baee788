"""Typed request arguments: validation, conversion and error messages.

Every error names the request, the argument, the value found and the values allowed, because it is read by a person who
typed a command or wrote a client.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from difflib import get_close_matches
from typing import Any, Final

from totemd.errors import BadRequest as BadRequest
from totemd.record import record

type Arguments = dict[str, Any]
"""A client request's validated arguments, by name. Omitted optional arguments have their default value."""

SHOWN_CHARACTERS_MAX: Final = 80
"""Maximum number of characters of an invalid value that an error message shows."""

U32_MAX: Final = 2**32 - 1
U64_MAX: Final = 2**64 - 1


@record
class Kind:
    """The type of a request argument. `allowed` describes the valid values for error messages; `convert` returns the
    value to use, or raises ValueError."""

    allowed: str
    convert: Callable[[object], Any]


@record
class Argument:
    """The definition of one request argument. An optional argument that is absent or None gets the value `default`."""

    name: str
    kind: Kind
    required: bool = True
    default: object = None


def integer(low: int, high: int) -> Kind:
    """Return an argument type that accepts integers from `low` to `high` inclusive. Booleans are rejected."""

    def convert(value: object) -> int:
        if type(value) is not int or not low <= value <= high:
            raise ValueError
        return value

    return Kind(f"an integer from {low} to {high}", convert)


def choice(*words: str) -> Kind:
    """Return an argument type that accepts only the strings in `words`."""

    def convert(value: object) -> str:
        if type(value) is not str or value not in words:
            raise ValueError
        return value

    return Kind("one of " + ", ".join(f'"{word}"' for word in words), convert)


def text(characters_max: int, *, empty: bool = False) -> Kind:
    """Return an argument type that accepts strings of up to `characters_max` characters, and the empty string only if
    `empty` is true."""

    def convert(value: object) -> str:
        if type(value) is not str or len(value) > characters_max or not (value or empty):
            raise ValueError
        return value

    return Kind(f"a string of {0 if empty else 1} to {characters_max} characters", convert)


def _octets(value: object) -> bytes:
    if type(value) is bytes:
        return value
    if type(value) is str:
        return value.encode()
    raise ValueError


def _boolean(value: object) -> bool:
    if type(value) is not bool:
        raise ValueError
    return value


def _scalar(value: object) -> int | float | str | bytes:
    if type(value) is int or type(value) is float or type(value) is str or type(value) is bytes:
        return value
    raise ValueError


BYTES: Final = Kind("bytes, or a string (taken as UTF-8)", _octets)
BOOLEAN: Final = Kind("true or false", _boolean)
SCALAR: Final = Kind("a number, a string or bytes", _scalar)
NODE_ID: Final = integer(1, U32_MAX)
IDENT: Final = integer(0, U64_MAX)
"""The validator for the id that a client gives each request: an unsigned 64-bit integer."""


def check_arguments(request: str, specification: Iterable[Argument], given: Mapping[Any, object]) -> Arguments:
    """Validate and convert a request's arguments according to `specification`. Raise BadRequest for the first invalid,
    unknown or missing argument."""
    checked: Arguments = {}
    known = 0
    for argument in specification:
        value = given.get(argument.name)
        if argument.name in given:
            known += 1
        if value is None:
            if argument.required:
                allowed = argument.kind.allowed
                raise BadRequest(f'{request}: argument "{argument.name}" is missing; it must be {allowed}')
            checked[argument.name] = argument.default
            continue
        try:
            checked[argument.name] = argument.kind.convert(value)
        except ValueError:
            raise BadRequest(
                f'{request}: argument "{argument.name}" is {shown(value)}; it must be {argument.kind.allowed}'
            ) from None
    if known != len(given):
        _refuse_unknown(request, [argument.name for argument in specification], given)
    return checked


def _refuse_unknown(request: str, names: list[str], given: Mapping[Any, object]) -> None:
    unknown = next(name for name in given if name not in names)
    takes = f"it takes {', '.join(names)}" if names else "it takes none"
    raise BadRequest(f"{request}: unknown argument {shown(unknown)}{suggestion(unknown, names)}; {takes}")


def suggestion(word: object, known: Collection[str]) -> str:
    """Return a "did you mean" hint if one of `known` is close to `word`; otherwise an empty string."""
    if type(word) is not str:
        return ""
    near = get_close_matches(word[:SHOWN_CHARACTERS_MAX], known, n=1)
    return f' (did you mean "{near[0]}"?)' if near else ""


def shown(value: object) -> str:
    """Format a client's value for an error message, with its type and truncated if long."""
    if value is None:
        return "null"
    if type(value) is str:
        return f'"{_cut(value)}"'
    if type(value) is bytes:
        return f"bytes {_cut(repr(value[:SHOWN_CHARACTERS_MAX]))}"
    if type(value) is bool:
        return "true" if value else "false"
    if type(value) is int or type(value) is float:
        return f"the number {value}"
    if type(value) is dict:
        return f"a map of {len(value)} entries"
    return f"a {type(value).__name__}"


def _cut(word: str) -> str:
    return word if len(word) <= SHOWN_CHARACTERS_MAX else word[:SHOWN_CHARACTERS_MAX] + "..."
