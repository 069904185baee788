"""The wire format of the file and lock operations that replicas exchange. Decoding validates every field."""

from typing import Any, Final, get_args, get_type_hints

import msgpack

from totemd.errors import BadPacket
from totemd.files.core.errors import FileError
from totemd.files.core.operations import (
    GROUPS_MAX,
    NAME_MAX,
    NUMBER_MAX,
    OPERATION_BYTES_MAX,
    REPLICA_ID_BYTES,
    STEPS_MAX,
    TEXT_MAX,
    Acquire,
    AddReplica,
    Change,
    Expire,
    Operation,
    Release,
    RemoveReplica,
    Renew,
    SetLimits,
    Withdraw,
)
from totemd.files.core.rights import Caller
from totemd.files.core.steps import (
    CheckLock,
    CheckVersion,
    MakeDirectory,
    MakeLink,
    Put,
    Remove,
    Rename,
    SetRights,
    Step,
)
from totemd.files.core.tree import Rights
from totemd.packed import pack

_STEPS: Final[tuple[type[Any], ...]] = (
    Put,
    MakeDirectory,
    MakeLink,
    Remove,
    Rename,
    SetRights,
    CheckVersion,
    CheckLock,
)
_OPERATIONS: Final[tuple[type[Any], ...]] = (
    Change,
    Acquire,
    Renew,
    Release,
    Withdraw,
    Expire,
    AddReplica,
    RemoveReplica,
    SetLimits,
)


_ADDED_FIELDS: Final[dict[type[Any], list[object]]] = {SetRights: [False], Put: ["", 0]}
"""The defaults of the last fields of a step. They are not sent, and the journals of older releases lack them."""


def checked_operation(operation: Operation, *, is_good: bool = False) -> tuple[bytes, Operation]:
    """Encode a file or lock operation, and validate it by decoding it again. Return (bytes, decoded operation).

    Raise FileError if it is invalid or too large. Pass `is_good=True` to skip decoding an operation known to be valid.
    """
    fields: list[object]
    if isinstance(operation, Change):
        if len(operation.steps) > STEPS_MAX:
            raise FileError(
                "too_big",
                f"too many steps in one change: {len(operation.steps)}, the limit is {STEPS_MAX}. "
                "Split the file operations into several changes",
            )
        steps = [[_STEPS.index(type(step)), *_fields(step)] for step in operation.steps]
        fields = [operation.caller.user, operation.caller.groups, *steps]
    else:
        fields = _fields(operation)
    try:
        packed = pack([_OPERATIONS.index(type(operation)), *fields])
        decoded = operation if is_good else decode_operation(packed)
    except (BadPacket, ValueError, OverflowError) as error:
        raise FileError("invalid", f"invalid operation: {error}") from None
    if len(packed) > OPERATION_BYTES_MAX:
        text = f"the file or lock request is too large: {len(packed)} bytes, the limit is {OPERATION_BYTES_MAX}"
        raise FileError("too_big", text)
    return packed, decoded


def _fields(value: object) -> list[object]:
    names = value.__slots__  # type: ignore[attr-defined]
    found = [getattr(value, name) for name in names]
    added = _ADDED_FIELDS.get(type(value))
    if added is not None and found[-len(added) :] == added:
        del found[-len(added) :]
    return [[one.mode, one.owner, one.group] if isinstance(one, Rights) else one for one in found]


def decode_operation(data: bytes) -> Operation:
    """Decode a replicated file or lock operation. Raise BadPacket if `data` is malformed."""
    match unpack(data):
        case [0, str(user), list(groups), *steps] if (
            0 < len(steps) <= STEPS_MAX
            and 0 < len(groups) <= GROUPS_MAX
            and all(isinstance(name, str) and len(name) <= NAME_MAX for name in (user, *groups))
        ):
            return Change(tuple(map(_step, steps)), Caller(user, tuple(groups)))
        case [int(kind), *fields] if 0 < kind < len(_OPERATIONS):
            return _build_record(_OPERATIONS[kind], fields)  # type: ignore[no-any-return]
        case _:
            raise BadPacket(
                "files operation",
                text="a replicated file or lock operation matches no known operation format",
            )


def unpack(data: bytes) -> object:
    """Unpack msgpack data. Raise BadPacket if it is malformed."""
    try:
        return msgpack.unpackb(data, max_ext_len=0, use_list=True, strict_map_key=True)
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        raise BadPacket(
            "files message", text=f"the data cannot be decoded as msgpack ({type(error).__name__})"
        ) from None


def _step(fields: object) -> Step:
    match fields:
        case [int(kind), *rest] if 0 <= kind < len(_STEPS):
            added = _ADDED_FIELDS.get(_STEPS[kind], [])
            if len(rest) + len(added) == len(_FIELDS[_STEPS[kind]]):
                rest += added
            return _build_record(_STEPS[kind], rest)  # type: ignore[no-any-return]
        case _:
            raise BadPacket("files operation", text="a file transaction contains an operation of unknown type")


def _field_types(record_type: type[Any]) -> tuple[tuple[str, frozenset[type], int], ...]:
    """Return (name, allowed msgpack types, maximum string length) for each field of the class `record_type`."""
    found = []
    for name, hint in get_type_hints(record_type).items():
        kinds = frozenset(list if one is Rights else one for one in get_args(hint) or (hint,))
        found.append((name, kinds, NAME_MAX if name in ("owner", "group") else TEXT_MAX))
    return tuple(found)


_FIELDS: Final = {made: _field_types(made) for made in (*_STEPS, *_OPERATIONS[1:])}


def _build_record(record_type: Any, values: list[Any]) -> Any:
    """Create a file or lock operation of the class `record_type` from its field values, as decoded from msgpack.

    Raise BadPacket if the number of `values` is wrong, or if one lacks its field's annotated type or is out of bounds.
    """
    fields = _FIELDS[record_type]
    if len(values) != len(fields):
        raise BadPacket(
            "files operation",
            text=f"{record_type.__name__} has {len(values)} fields, expected {len(fields)}",
        )
    for index, (name, kinds, max_length) in enumerate(fields):
        value = values[index]
        kind = type(value)
        if kind is str:
            is_valid = len(value) <= max_length and "\0" not in value
        elif kind is int:
            is_valid = 0 <= value <= NUMBER_MAX
        else:
            is_valid = name != "copy" or (kind is bytes and len(value) == REPLICA_ID_BYTES)
        if kind not in kinds or not is_valid:
            raise BadPacket(
                "files operation",
                text=f"the field {record_type.__name__}.{name} has an invalid type or value",
            )
        if kind is list:
            values[index] = _rights(value)
    return record_type(*values)


def _rights(value: list[object]) -> Rights:
    match value:
        case [int(mode), str(owner), str(group)] if (
            0 <= mode <= NUMBER_MAX and len(owner) <= NAME_MAX and len(group) <= NAME_MAX
        ):
            return Rights(mode, owner, group)
        case _:
            raise BadPacket(
                "files operation",
                text="malformed file permissions: expected mode, owner and group",
            )
