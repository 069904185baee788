"""Validates the arguments of client requests to totemd-files, and converts them to file operations.

The checks are strict enough that no replica will reject a resulting operation as malformed.
"""

from collections.abc import Mapping
from typing import Any, Final

from totemd.files.core.operations import GROUPS_MAX, NUMBER_MAX, STEPS_MAX, TEXT_MAX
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
from totemd.ipc.native.arguments import (
    BOOLEAN,
    BYTES,
    Argument,
    Arguments,
    BadRequest,
    Kind,
    check_arguments,
    integer,
    shown,
    suggestion,
)

TIMEOUT_S: Final = 10.0
"""The default timeout of a request that changes files, in seconds."""

TIMEOUT_MAX_S: Final = 3600.0
WAIT_MAX_S: Final = 1e9
"""The longest time, in seconds, that a client may ask to wait for a lock. It is effectively unlimited."""

NAME_MAX: Final = 64
"""Maximum number of characters in a user or group name."""


def _text(value: object) -> str:
    if type(value) is not str or len(value) > TEXT_MAX or "\0" in value:
        raise ValueError
    return value


def _name(value: object) -> str:
    if type(value) is not str or not 0 < len(value) <= NAME_MAX or "\0" in value:
        raise ValueError
    return value


def _target(value: object) -> str | int:
    return NUMBER.convert(value) if type(value) is int else _text(value)


def _names(value: object) -> Caller:
    if type(value) is not list or not 2 <= len(value) <= GROUPS_MAX + 1:
        raise ValueError
    user, *groups = map(_name, value)
    return Caller(user, tuple(groups))


def _seconds(maximum: float) -> Kind:
    def convert(value: object) -> float:
        if (type(value) is not int and type(value) is not float) or not 0 <= value <= maximum:
            raise ValueError
        return float(value)

    return Kind(f"seconds from 0 to {maximum:g}", convert)


def _list(value: object) -> list[object]:
    if type(value) is not list or not 0 < len(value) <= STEPS_MAX:
        raise ValueError
    return value


NUMBER: Final = integer(0, NUMBER_MAX)
TEXT: Final = Kind(f"a string of at most {TEXT_MAX} characters", _text)
NAME: Final = Kind(f"a name of 1 to {NAME_MAX} characters", _name)
TARGET: Final = Kind("a path, or an entry's ident", _target)
TIMEOUT: Final = Argument("timeout_s", _seconds(TIMEOUT_MAX_S), required=False, default=TIMEOUT_S)
WAIT: Final = Argument("wait_s", _seconds(WAIT_MAX_S), required=False, default=0.0)
CALLER: Final = Argument("caller", Kind("a list of names: first the user, then the groups", _names), required=False)
STEPS: Final = Argument("steps", Kind(f"a list of 1 to {STEPS_MAX} steps", _list))

_RIGHTS: Final = (
    # Clients that copy files pass bits beyond 0777, so those are accepted and then dropped.
    Argument("mode", integer(0, 0o7777), required=False),
    Argument("owner", NAME, required=False),
    Argument("group", NAME, required=False),
)
_AT: Final = Argument("path", TARGET)
_NEW: Final = Argument("path", TEXT)
_TO: Final = Argument("to", TEXT)
_IF_VERSION: Final = Argument("if_version", NUMBER, required=False)
_LOCK: Final = Argument("lock", TEXT, required=False), Argument("token", NUMBER, required=False)
_SECRET: Final = Argument("secret", BOOLEAN, required=False)


def _optional(name: str, default: bool) -> Argument:
    return Argument(name, BOOLEAN, required=False, default=default)


STEP_ARGUMENTS: Final[Mapping[str, tuple[Argument, ...]]] = {
    "put": (_AT, Argument("data", BYTES), _IF_VERSION, *_RIGHTS, *_LOCK, _SECRET),
    "directory": (_NEW, _optional("may_exist", False), *_RIGHTS, _SECRET),
    "link": (_NEW, _TO),
    "remove": (_AT, _optional("whole", False), _IF_VERSION),
    "rename": (_AT, _TO, _optional("replaces", True)),
    "rights": (_AT, *_RIGHTS, Argument("mtime_ns", NUMBER, required=False), _SECRET),
    "check": (Argument("path", TARGET, required=False), _IF_VERSION, *_LOCK),
}
"""The arguments that clients may give for each kind of file operation ("put", "rename", ...)."""


def step_from(given: object, number: int) -> Step:
    """Convert one file operation in a client's request from a map to a `Step`. Raise BadRequest if it is invalid.

    `number` is the operation's position in the request, for error messages.
    """
    if not isinstance(given, dict):
        raise BadRequest(
            f"step {number} of the request must be a map that describes one file operation, got {shown(given)}"
        )
    named = dict(given)
    what = named.pop("do", None)
    specification = STEP_ARGUMENTS.get(what) if type(what) is str else None
    if specification is None:
        operations = ", ".join(STEP_ARGUMENTS)
        raise BadRequest(
            f"step {number}: unknown file operation {shown(what)}{suggestion(what, STEP_ARGUMENTS)}; "
            f'the "do" field must be one of {operations}'
        )
    return _build_step(what, check_arguments(f"step {number} ({what})", specification, named))


def _build_step(what: str, given: Arguments) -> Step:
    match what:
        case "put":
            rights = _rights(given, 0o600 if given["secret"] else 0o644)
            return Put(given["path"], given["data"], given["if_version"], rights, *_lock(given))
        case "check":
            present = {name for name in ("path", "if_version", "lock", "token") if given[name] is not None}
            if present == {"path", "if_version"}:
                return CheckVersion(given["path"], given["if_version"])
            if present == {"lock", "token"}:
                return CheckLock(*_lock(given))
            raise BadRequest("a check needs either 'path' and 'if_version', or 'lock' and 'token'")
        case "directory":
            return MakeDirectory(given["path"], given["may_exist"], _rights(given, 0o700 if given["secret"] else 0o755))
        case "link":
            return MakeLink(given["path"], given["to"])
        case "remove":
            return Remove(given["path"], given["whole"], given["if_version"])
        case "rename":
            return Rename(given["path"], given["to"], given["replaces"])
        case _:
            return SetRights(given["path"], given["mode"], given["owner"], given["group"], given["mtime_ns"])


def _lock(given: Arguments) -> tuple[str, int]:
    if given["lock"] is None and given["token"] is None:
        return "", 0
    if not given["lock"] or not given["token"]:
        raise BadRequest("'lock' and 'token' go together: give the name of a held lock and its fencing token")
    return given["lock"], given["token"]


def _rights(given: Mapping[str, Any], default_mode: int) -> Rights:
    mode = default_mode if given["mode"] is None else given["mode"]
    return Rights(mode, given["owner"] or "root", given["group"] or "root")
