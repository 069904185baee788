"""A change of the replicated configuration, and its history entry (protocol/, chapter "Replicated configuration").

Both are sent and stored as msgpack lists with a fixed field order. The input is untrusted: each field has a type and a
bound, and violations raise BadPacket.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, Literal, cast, get_args

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NodeId

Kind = Literal["create", "edit", "join", "count", "abort-join", "remove", "leave", "rotate-key", "rollback"]
KINDS: Final[tuple[str, ...]] = get_args(Kind)

# The text must fit into one ring message together with any new keys. A configuration with 64 nodes has about 10 KiB.
TEXT_MAX_BYTES: Final = 256 * 1024
"""Maximum size in bytes of a replicated corosync.conf."""

BOXES_MAX_BYTES: Final = 256 * 1024
"""Maximum total size of the encrypted copies of the cluster keys (one per node) in a configuration change."""

CHANGE_SIZE_MAX: Final = TEXT_MAX_BYTES + BOXES_MAX_BYTES + 16 * 1024
"""Maximum size in bytes of a serialized configuration change."""

IDENT_SIZE: Final = 16
WHO_MAX: Final = 256
"""Maximum size, in bytes of UTF-8, of the name of a configuration change's author."""
WHAT_MAX: Final = 1024
"""Maximum size, in bytes of UTF-8, of a configuration change's description."""
REASON_MAX: Final = 1024
"""Maximum size, in bytes of UTF-8, of a node's reason for rejecting a configuration change."""

VERSION_MAX: Final = 2**63 - 1
ROLLBACK_AFTER_DEFAULT_S: Final = 30
ROLLBACK_AFTER_MAX_S: Final = 24 * 3600

REASONS_MAX: Final = 384
"""Maximum number of nodes whose reasons for rejecting a change are kept in its history entry."""

_FORMAT: Final = 1
_NO_REASONS: Final[Mapping[NodeId, str]] = {}
_U32_MAX: Final = 2**32 - 1


@dataclass(frozen=True, slots=True)
class Change:
    """One revision of the replicated corosync.conf, with its complete text, author and time.

    - `ident`: a random 16-byte id.
    - `base_version`: the config_version of the text that was edited.
    - `when`: the proposing node's wall-clock time, in Unix seconds.
    - `boxes`: new cluster keys, if any. The node `proposer` encrypts one copy for each node.
    - `rollback_after_s`: how long a node may be without quorum after applying this revision, before it rolls back.
    """

    ident: bytes
    kind: Kind
    base_version: int
    version: int
    text: str
    who: str = ""
    when: int = 0
    what: str = ""
    boxes: Mapping[NodeId, bytes] = field(default_factory=dict)
    rollback_after_s: int = ROLLBACK_AFTER_DEFAULT_S
    proposer: NodeId = 0

    def encode(self) -> bytes:
        """Serialize the configuration change as msgpack. Raise ValueError if a field exceeds its limit."""
        fields = [_FORMAT, *_heading(self), self.text, dict(self.boxes), self.rollback_after_s, self.proposer]
        data: bytes = msgpack.packb(fields)
        try:
            Change.decode(data)
        except BadPacket as error:
            raise ValueError(str(error)) from None
        return data

    @staticmethod
    def decode(data: bytes) -> Change:
        """Parse a serialized configuration change. Raise BadPacket if `data` is invalid."""
        reader = _Reader(data, "change", 12, CHANGE_SIZE_MAX)
        if reader.number(1) != _FORMAT:
            raise reader.bad(f"unknown format version: expected {_FORMAT}")
        heading = reader.heading()
        text = reader.text(TEXT_MAX_BYTES)
        boxes = reader.boxes()
        rollback_after_s, proposer = reader.number(ROLLBACK_AFTER_MAX_S), reader.number(_U32_MAX)
        ident, kind, base_version, version, who, when, what = heading
        return Change(ident, kind, base_version, version, text, who, when, what, boxes, rollback_after_s, proposer)


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """An entry in the configuration history: one change and its outcome.

    - `outcome`: committed, rejected, aborted, rolled-back, superseded or reverted.
    - `reasons`: the error from each node that rejected the change.
    - `text`: the configuration file's content, kept only for the latest changes.
    - `why`: a cause of rejection that is not specific to one node, such as a timeout.
    """

    # `why` is omitted when the history is sent to an outdated node.

    ident: bytes
    kind: Kind
    base_version: int
    version: int
    who: str
    when: int
    what: str
    outcome: str
    reasons: Mapping[NodeId, str] = field(default_factory=dict)
    text: str | None = None
    why: str = ""

    def encode(self) -> bytes:
        """Serialize this configuration history entry as msgpack."""
        fields = [_FORMAT, *_heading(self), self.outcome, dict(self.reasons), self.text]
        if self.why:
            fields.append(self.why)
        data: bytes = msgpack.packb(fields)
        return data

    @staticmethod
    def decode(data: bytes) -> HistoryEntry:
        """Parse a serialized configuration history entry. Raise BadPacket if `data` is invalid."""
        size_max = TEXT_MAX_BYTES + REASONS_MAX * (REASON_MAX + 16) + 16 * 1024
        reader = _Reader(data, "history entry", 11, size_max, more=1)
        if reader.number(1) != _FORMAT:
            raise reader.bad(f"unknown format version: expected {_FORMAT}")
        ident, kind, base_version, version, who, when, what = reader.heading()
        outcome = reader.text(32)
        reasons = reader.reasons()
        text = reader.optional_text(TEXT_MAX_BYTES)
        why = reader.text(REASON_MAX) if reader.has_more else ""
        return HistoryEntry(ident, kind, base_version, version, who, when, what, outcome, reasons, text, why)


def entry_of(change: Change, outcome: str, reasons: Mapping[NodeId, str] = _NO_REASONS) -> HistoryEntry:
    """Build the configuration history entry that records `change` and its outcome, such as "committed"."""
    text = change.text
    return HistoryEntry(*_heading(change), outcome, reasons, text)


def box_context(cluster_id: bytes, change: Change) -> bytes:
    """Return the AES-GCM associated data for encrypting the new cluster keys that a configuration change carries.

    The data includes the cluster id and the change id. The encrypted keys therefore cannot be replayed in a different
    cluster or change.
    """
    # The version number cannot be included, because it is assigned after the keys are encrypted.
    return b"totemd key ring" + cluster_id + change.ident


def clipped(text: str, size_max: int = REASON_MAX) -> str:
    """Return `text` as one printable line of at most `size_max` bytes of UTF-8."""
    line = "".join(character if character.isprintable() else " " for character in text)
    return line.encode("utf-8", "replace")[:size_max].decode("utf-8", "ignore")


def _heading(source: Change | HistoryEntry) -> tuple[bytes, Kind, int, int, str, int, str]:
    return source.ident, source.kind, source.base_version, source.version, source.who, source.when, source.what


class _Reader:
    """Reads and validates the fields of a configuration change or history entry, encoded as a msgpack list."""

    def __init__(self, data: bytes, name: str, count: int, size_max: int, more: int = 0) -> None:
        """Unpack `data`, a configuration change or history entry that is serialized as a msgpack list.

        The list must have between `count` and `count + more` fields, and `data` must not exceed `size_max` bytes. Raise
        BadPacket otherwise.
        """
        self._name = name
        if len(data) > size_max:
            raise self.bad(
                f"the configuration change record has {len(data)} bytes, more than the maximum of {size_max}"
            )
        try:
            # Strings and blobs are bounded by `data`; only containers can claim more memory than was sent.
            fields = msgpack.unpackb(data, strict_map_key=False, max_array_len=count + more, max_map_len=REASONS_MAX)
        except (ValueError, TypeError, msgpack.exceptions.ExtraData, msgpack.exceptions.UnpackException) as error:
            raise self.bad(f"invalid msgpack ({type(error).__name__})") from None
        except RecursionError:  # No valid record is nested this deeply.
            raise self.bad("the change record is nested too deeply") from None
        if not isinstance(fields, list) or not count <= len(fields) <= count + more:
            raise self.bad(f"a configuration change record must be a list of {count} fields")
        self.has_more = len(fields) > count
        self._fields = iter(fields)

    def bad(self, text: str) -> BadPacket:
        return BadPacket(f"bad {self._name}", text=text)

    def number(self, most: int) -> int:
        value = next(self._fields)
        if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= most:
            found = value if isinstance(value, int) else type(value).__name__
            raise self.bad(f"a field of the change record must be a number from 0 to {most}, got {found}")
        return value

    def text(self, size_max: int) -> str:
        value = next(self._fields)
        if not isinstance(value, str):
            raise self.bad(f"a field of the change record must be a string, got {type(value).__name__}")
        try:
            size = len(value.encode())
        except UnicodeEncodeError:
            raise self.bad("a configuration change record's text field is not valid UTF-8") from None
        if size > size_max:
            raise self.bad(
                f"a configuration change record's text field has {size} bytes, more than the maximum of {size_max}"
            )
        return value

    def optional_text(self, size_max: int) -> str | None:
        value = next(self._fields)
        if value is None:
            return None
        self._fields = iter([value, *self._fields])
        return self.text(size_max)

    def heading(self) -> tuple[bytes, Kind, int, int, str, int, str]:
        ident = next(self._fields)
        if not isinstance(ident, bytes) or len(ident) != IDENT_SIZE:
            raise self.bad(f"a field of the change record must be a change id of {IDENT_SIZE} bytes")
        kind = self.text(16)
        if kind not in KINDS:
            raise self.bad(f"unknown kind of configuration change: {kind!r}")
        base_version, version = self.number(VERSION_MAX), self.number(VERSION_MAX)
        who, when, what = self.text(WHO_MAX), self.number(VERSION_MAX), self.text(WHAT_MAX)
        return ident, cast("Kind", kind), base_version, version, who, when, what

    def boxes(self) -> dict[NodeId, bytes]:
        value = self._by_node(bytes)
        if sum(map(len, value.values())) > BOXES_MAX_BYTES:
            raise self.bad(f"the encrypted cluster keys exceed the maximum of {BOXES_MAX_BYTES} bytes")
        return value

    def reasons(self) -> dict[NodeId, str]:
        value = self._by_node(str)
        if any(len(text) > REASON_MAX for text in value.values()):
            raise self.bad(f"a node's reason for rejecting the change exceeds {REASON_MAX} characters")
        return value

    def _by_node(self, kind: type) -> dict[NodeId, Any]:
        value = next(self._fields)
        if not isinstance(value, dict):
            raise self.bad(f"a field of the change record must be a map keyed by node id, got {type(value).__name__}")
        for nodeid, item in value.items():
            if not isinstance(nodeid, int) or not 0 < nodeid <= _U32_MAX or not isinstance(item, kind):
                raise self.bad(
                    f"a field of the change record must be a map from valid node ids to {kind.__name__} values"
                )
        return cast("dict[NodeId, Any]", value)
