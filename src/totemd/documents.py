"""JSON encoding and decoding for the state files of highly available services and leader elections."""

import json
from collections.abc import Callable
from dataclasses import MISSING, fields, is_dataclass
from enum import StrEnum
from functools import cache
from math import isfinite
from typing import Any, Final, TypeVar, get_args, get_origin

from totemd.errors import OperatorError

T = TypeVar("T")

BLOCK_BYTES: Final = 1024

INTEGER_MAX: Final = 2**63 - 1

_REPORT_ENTRIES: Final = "services"
"""Most values in this field are the same on all nodes, and in a node's next report."""
_CONDITIONS: Final = "conditions"
"""It is left out if it has a value that only a later release knows, since the rest of a report must still count."""
_REMEMBERED_MAX: Final = 4096
_REMEMBERED_LENGTH_MAX: Final = 1000

_OMITTED_IF_DEFAULT: Final = (
    "account_ids",
    "awaits_job",
    "blame",
    "discarded_runs",
    "disks_to_fence",
    "drained_live",
    "drained_save",
    "durations",
    "engine_use",
    "escapes",
    "fencing",
    "fixed_startup",
    "guards_since",
    "has_receiver",
    "is_unchecked",
    "is_unproven",
    "last_writes",
    "left_for_shutdown",
    "manner",
    "memory_mib",
    "migration",
    "migration_bandwidth_mbit",
    "migration_network",
    "migration_timeout_s",
    "needs_stop_command",
    "outside_work",
    "payloads",
    "ran_with",
    "routes",
    "stall_timeout_s",
    "stopped_for_handover",
    "unfenced_disk",
    "unloadable_runs",
    "used_mount",
    "used_mounts",
    "was_present",
)
"""Fields that are written only if they are set.

The previous release must encode a definition and the policy as the same bytes, which `ha.store.steering` compares.
So a new field of those belongs here, and no other may be added or removed.
"""


class InvalidDocument(OperatorError):
    """A service's settings or state file is malformed, or has a value that is out of range."""


def encode(document: Any) -> bytes:
    """Encode a dataclass instance as one line of JSON."""
    return json.dumps(document, default=_as_object).encode() + b"\n"


def encode_tersely(document: Any) -> bytes:
    """Like `encode`, without the fields that have their default value."""
    return json.dumps(document, default=_without_defaults, separators=(",", ":")).encode() + b"\n"


def padded(encoded: bytes) -> bytes:
    """Pad a result of `encode` with spaces to a multiple of BLOCK_BYTES.

    An election's file is an application's, and has no reserved room. Padded, it can be updated in full files.
    """
    return encoded[:-1] + b" " * (-len(encoded) % BLOCK_BYTES) + b"\n"


def decode(kind: Callable[..., T], data: bytes) -> T:
    """Parse the JSON in `data` into an instance of the dataclass `kind`, ignoring unknown keys.

    Raise InvalidDocument if the JSON is malformed or has an invalid value.
    """
    try:
        value = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise InvalidDocument(f"invalid JSON: {error}") from None
    if not isinstance(value, dict):
        raise InvalidDocument("the file must contain a JSON object")
    try:
        document: T = _converter(kind, "the file")(value)
    except RecursionError:
        raise InvalidDocument("the JSON is nested too deeply") from None
    return document


@cache
def _field_names(kind: Any) -> tuple[str, ...]:
    return tuple(field.name for field in fields(kind))


@cache
def _omitted_defaults(kind: Any) -> dict[str, Any]:
    return {field.name: field.default for field in fields(kind) if field.name in _OMITTED_IF_DEFAULT}


def _as_object(document: Any) -> dict[str, Any]:
    values = {name: getattr(document, name) for name in _field_names(document.__class__)}
    for name, default in _omitted_defaults(document.__class__).items():
        if values[name] == default:
            del values[name]
    return values


@cache
def _defaults(kind: Any) -> dict[str, Any]:
    return {field.name: field.default for field in fields(kind)}


def _without_defaults(document: Any) -> dict[str, Any]:
    defaults = _defaults(document.__class__).items()
    return {name: value for name, default in defaults if (value := getattr(document, name)) != default}


def _invalid(key: str) -> InvalidDocument:
    return InvalidDocument(f"the field {key!r} is missing, has the wrong type or is out of range")


@cache
def _converter(kind: Any, key: str) -> Callable[[Any], Any]:
    """Return a function that checks the JSON value of the field `key`, and converts it to `kind`."""
    if is_dataclass(kind):
        to_record = _record_converter(kind, key)
        return _remembering(to_record) if key == _REPORT_ENTRIES else to_record
    item = _converter(get_args(kind)[0], key) if get_origin(kind) is tuple else None
    members = {member.value: member for member in kind} if isinstance(kind, type) and issubclass(kind, StrEnum) else {}

    def convert(value: Any) -> Any:
        if type(value) is kind and (kind is str or kind is bool or (kind is float and isfinite(value))):
            return value
        if type(value) is int and kind in (int, float) and 0 <= value <= INTEGER_MAX:
            return kind(value)
        if type(value) is list and item is not None:
            return tuple(map(item, value))
        if type(value) is str and value in members:
            return members[value]
        raise _invalid(key)

    return _empty_if_invalid(convert) if item is not None and key == _CONDITIONS else convert


def _empty_if_invalid(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def try_to_convert(value: Any) -> Any:
        try:
            return convert(value)
        except InvalidDocument:
            return ()

    return try_to_convert


def _remembering(convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return a converter that gives the same record for an equal value, which saves time and memory."""
    records: dict[str, Any] = {}

    def recall(value: Any) -> Any:
        text = repr(value)
        if known := records.get(text):
            return known
        made = convert(value)
        if len(records) >= _REMEMBERED_MAX:
            records.clear()
        if len(text) <= _REMEMBERED_LENGTH_MAX:
            records[text] = made
        return made

    return recall


def _record_converter(kind: Any, key: str) -> Callable[[Any], Any]:
    declared: Any = fields(kind)
    parts = [(field.name, field.default is MISSING, _converter(field.type, field.name)) for field in declared]

    def convert(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _invalid(key)
        made = kind(**{name: part(value.get(name)) for name, required, part in parts if required or name in value})
        if hasattr(made, "validate"):
            made.validate()
        return made

    return convert
