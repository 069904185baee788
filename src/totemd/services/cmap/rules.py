"""Validation of cmap keys and values, and the keys that clients may not change (cmap_keys(7); chapter "Services").

These are pure functions. All errors are ServiceError.
"""

import re
from struct import Struct
from typing import Final

from totemd.config.directives import SCHEMA
from totemd.config.logs import names_log_file
from totemd.config.model import CmapEntry, CmapType, CmapValue
from totemd.errors import Code, ServiceError
from totemd.limits import CMAP_KEY_MAX, CMAP_KEY_MIN, CMAP_VALUE_MAX
from totemd.services.cmap.tracking import CmapChanged, TrackKind

_KEY_CHARACTERS: Final = re.compile(r"[A-Za-z0-9._/:-]*\Z")
_FLOAT: Final = Struct("<f")

_READ_ONLY_PREFIXES: Final = (
    "internal_configuration.",
    "runtime.services.",
    "runtime.config.",
    "runtime.totem.",
    "uidgid.config.",
    "system.",
    "nodelist.",
    "removed.",
    "readers.",
)
_READ_ONLY_TOTEM: Final = (
    "crypto_cipher crypto_hash crypto_model keyfile key secauth ip_version rrp_mode transport cluster_name netmtu"
    " threads version nodeid clear_node_high_bit cluster_id join_port"
)
_READ_ONLY_QUORUM: Final = (
    "allow_downscale wait_for_all last_man_standing last_man_standing_window expected_votes_tracking auto_tie_breaker"
    " auto_tie_breaker_node"
)
_READ_ONLY_KEYS: Final = frozenset(
    [f"totem.{name}" for name in _READ_ONLY_TOTEM.split()]
    + [f"quorum.{name}" for name in _READ_ONLY_QUORUM.split()]
    + ["applications.uid", "applications.gid", "applications.process_groups"]
    + ["config.reload_in_progress", "config.totemconfig_reload_in_progress"]
)

# These keys grant access to the daemon, or tell corosync-qdevice, which runs as root, where to connect and which
# programs to run.
_ADMINISTRATIVE_PREFIXES: Final = ("uidgid.", "quorum.device.")
"""Prefixes of the cmap keys that would let a client gain privileges by writing them."""

_VOTING_KEYS: Final = frozenset(("quorum.expected_votes", "quorum.two_node", "quorum.cancel_wait_for_all"))

_DAEMONS_PREFIXES: Final = ("config.", "internal_configuration.", "nodelist.", "runtime.", "stats.")
"""Prefixes of the keys that the daemon publishes itself."""

_INTEGER_BITS: Final = {
    CmapType.I8: (8, True),
    CmapType.U8: (8, False),
    CmapType.I16: (16, True),
    CmapType.U16: (16, False),
    CmapType.I32: (32, True),
    CmapType.U32: (32, False),
    CmapType.I64: (64, True),
    CmapType.U64: (64, False),
}


def is_read_only(key: str) -> bool:
    """Return whether only the daemon may change the key."""
    return key in _READ_ONLY_KEYS or key.startswith(_READ_ONLY_PREFIXES)


def is_administrative(key: str) -> bool:
    """Return whether writing the cmap key could give a client privileges.

    Such keys grant access, or name a file to write or a program to run.
    """
    return key.startswith(_ADMINISTRATIVE_PREFIXES) or names_log_file(key)


def decides_quorum(key: str) -> bool:
    """Return whether a client could make this node quorate by writing the cmap key `key`."""
    return key in _VOTING_KEYS


def is_public(key: str) -> bool:
    """Return whether read-only users may see a cmap key. They see only daemon status and known corosync.conf
    options.
    """
    # Any other key might hold a secret: another program may have stored one, or a secret option may be misspelled.
    if key.startswith(_DAEMONS_PREFIXES):
        return True
    directive = SCHEMA.of_key(key)
    return directive is not None and key != "totem.key"


def check_key(key: str) -> None:
    """Check that a cmap key name has 3 to 255 characters from `A-Za-z0-9._-/:`.

    Otherwise raise ServiceError with NAME_TOO_LONG, corosync's code for any invalid name.
    """
    if not CMAP_KEY_MIN <= len(key) <= CMAP_KEY_MAX:
        raise ServiceError(
            Code.NAME_TOO_LONG, f"a key name must have {CMAP_KEY_MIN} to {CMAP_KEY_MAX} characters, not {len(key)}"
        )
    check_prefix(key)


def why_missing(key: str) -> str:
    """Return the error text for a cmap key that does not exist. If the key's name is invalid, the text says why."""
    try:
        check_key(key)
    except ServiceError as error:
        return f"there is no key {key!r}, and the name is invalid: {error}"
    return f"there is no key {key}"


def check_prefix(prefix: str) -> None:
    """Check that `prefix` is empty or a valid start of a cmap key. Otherwise raise ServiceError (NAME_TOO_LONG)."""
    if len(prefix) > CMAP_KEY_MAX:
        raise ServiceError(
            Code.NAME_TOO_LONG, f"a key name may have at most {CMAP_KEY_MAX} characters, not {len(prefix)}"
        )
    if not _KEY_CHARACTERS.match(prefix):
        raise ServiceError(Code.NAME_TOO_LONG, f"key {prefix!r} has characters other than A-Z a-z 0-9 . _ - / :")


def checked(entry: CmapEntry) -> CmapEntry:
    """Validate a cmap entry, and return it in the form in which it is stored.

    Raise ServiceError (INVALID_PARAM) if its value does not fit its declared type.
    """
    value = entry.value
    if entry.type in _INTEGER_BITS:
        low, high = _range(entry.type)
        if type(value) is not int or not low <= value <= high:
            raise _invalid_value(entry, f"the cmap value must be a whole number from {low} to {high}")
        return entry
    if entry.type is CmapType.STRING:
        return _checked_string(entry)
    if entry.type is CmapType.BINARY:
        if not isinstance(value, bytes) or len(value) > CMAP_VALUE_MAX:
            raise _invalid_value(entry, f"the cmap value must be at most {CMAP_VALUE_MAX} bytes")
        return entry
    return _checked_float(entry)


def _checked_string(entry: CmapEntry) -> CmapEntry:
    value = entry.value
    if not isinstance(value, str) or "\0" in value:
        raise _invalid_value(entry, "the cmap value must be text without NUL")
    try:
        size = len(value.encode("utf-8"))
    except UnicodeEncodeError:
        raise _invalid_value(entry, "the cmap value must be text that can be encoded as UTF-8") from None
    if size > CMAP_VALUE_MAX:
        raise _invalid_value(entry, f"the cmap value must be text of at most {CMAP_VALUE_MAX} bytes, not {size}")
    return entry


def _checked_float(entry: CmapEntry) -> CmapEntry:
    if type(entry.value) not in (int, float):
        raise _invalid_value(entry, "the cmap value must be a number")
    try:
        number = float(entry.value)
        if entry.type is CmapType.FLOAT:
            number = _FLOAT.unpack(_FLOAT.pack(number))[0]
    except OverflowError:
        raise _invalid_value(entry, "the cmap value must be a number within the floating-point type's range") from None
    return CmapEntry(entry.type, number)


def _invalid_value(entry: CmapEntry, requirement: str) -> ServiceError:
    return ServiceError(Code.INVALID_PARAM, f"invalid value of type {entry.type.name}: {requirement}")


def _range(kind: CmapType) -> tuple[int, int]:
    bits, signed = _INTEGER_BITS[kind]
    return (-(1 << bits - 1), (1 << bits - 1) - 1) if signed else (0, (1 << bits) - 1)


def adjusted(entry: CmapEntry, step: int) -> CmapEntry:
    """Return an integer cmap entry incremented by `step`, wrapping on overflow. Raise INVALID_PARAM for other types."""
    if entry.type not in _INTEGER_BITS or not isinstance(entry.value, int):
        raise ServiceError(Code.INVALID_PARAM, f"cannot increment or decrement a key of type {entry.type.name}")
    low, high = _range(entry.type)
    return CmapEntry(entry.type, low + (entry.value + step - low) % (high - low + 1))


def entry_of(value: CmapValue) -> CmapEntry:
    """Wrap a Python value in a cmap entry of a matching type. For an integer, try U32, I32, U64 and I64 in that
    order.
    """
    if type(value) is int:
        for kind in (CmapType.U32, CmapType.I32, CmapType.U64, CmapType.I64):
            low, high = _range(kind)
            if low <= value <= high:
                return CmapEntry(kind, value)
        raise ServiceError(Code.INVALID_PARAM, f"the value {value} does not fit in 64 bits")
    if isinstance(value, str):
        return CmapEntry(CmapType.STRING, value)
    if isinstance(value, bytes):
        return CmapEntry(CmapType.BINARY, value)
    return CmapEntry(CmapType.DOUBLE, value)


def size_of(key: str, entry: CmapEntry) -> int:
    """Return the approximate memory use of a key and its value, in bytes."""
    return len(key) + (len(entry.value) if isinstance(entry.value, str | bytes) else 8)


def change_of(key: str, old: CmapEntry | None, new: CmapEntry | None) -> CmapChanged | None:
    """Return the event for a cmap key whose value changes from `old` to `new`; None if the values are equal."""
    if old == new:
        return None
    kind = TrackKind.ADD if old is None else TrackKind.DELETE if new is None else TrackKind.MODIFY
    return CmapChanged(kind, key, new, old)
