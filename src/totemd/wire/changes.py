"""Messages of the "changes" service, which replicates corosync.conf (protocol/, "Replicated configuration").

Encoding and decoding include the 16-byte service header. Each message names the ring in which it was sent, and is
ignored if delivered in another. This module does not parse the configuration changes inside the messages.
"""

from enum import IntEnum
from struct import Struct
from typing import Any, Final

from totemd.errors import BadPacket
from totemd.ids import NodeId, RingId
from totemd.limits import MESSAGE_SIZE_MAX, PROCESSOR_COUNT_MAX
from totemd.record import record
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

SERVICE_CHANGES: Final = 32
IDENT_SIZE: Final = 16
NO_IDENT: Final = bytes(IDENT_SIZE)

REASON_MAX: Final = 1024
"""Maximum length, in UTF-8 bytes, of the text that explains why a configuration change was rejected or failed."""

DATA_MAX: Final = MESSAGE_SIZE_MAX - 1024
"""Maximum size in bytes of the configuration change or configuration text that one message carries."""

VERSION_LIMIT: Final = 1 << 62
"""A received config_version must be below this, so that a bad message cannot push the counter to overflow."""

FLAG_CONFIRMED: Final = 1
FLAG_REVERTED: Final = 2
FLAG_FIRM: Final = 4
# Release 0.6 reads this; it goes with the next release.
FLAGS_IMPLIED: Final = 8 | 16
"""The flags for what every totemd supports: UNABLE, and a witness."""


class ChangesFunction(IntEnum):
    """The message types of the "changes" service, which replicates the cluster configuration."""

    STATE = 0
    RECORD = 1
    PROPOSE = 2
    PREPARED = 3
    REJECTED = 4
    COMMIT = 5
    WITHDRAW = 6
    CONFIRM = 7
    REVERT = 10
    UNABLE = 11


@record
class State:
    """The message in which a node tells a new ring's members which changes to corosync.conf it has stored.

    It is sent during service synchronization. A change is first proposed, then accepted (stored) by the members, and
    finally committed.

    - `version`, `ident`: the config_version and id of the sender's last committed change.
    - `digest`: a hash of the settings after that change.
    - `highest`: the highest config_version that the sender has ever accepted.
    - `accepted_*`: the change that the sender has accepted but not committed, and the ring in which it was proposed.
      `accepted_seq` is that ring's sequence number, or 0 if there is no such change.
    """

    ring: RingId
    version: int
    ident: bytes
    digest: bytes
    flags: int
    highest: int
    accepted_seq: int
    accepted_number: int
    accepted_version: int
    accepted_ident: bytes  # All zeros for an empty proposal, which only supersedes earlier ones.
    accepted_members: tuple[NodeId, ...]


@record
class Record:
    """A committed configuration change, sent during synchronization to members that lack it."""

    ring: RingId
    data: bytes


@record
class Propose:
    """Asks the members to accept a change to corosync.conf. `data` is the encoded change."""

    ring: RingId
    data: bytes


@record
class Prepared:
    """The acknowledgement that the sender has stored a proposed configuration change on disk. `number` identifies the
    proposal within the ring."""

    ring: RingId
    number: int


@record
class Rejected:
    """The sender's rejection of a proposed configuration change. `number` identifies the proposal within the ring."""

    ring: RingId
    number: int
    reason: str


@record
class Unable:
    """A node's reply that it finds a proposed change to corosync.conf valid, but cannot save it to disk.

    `number` identifies the proposal. `remembers` is true if the node may still have an earlier, uncommitted proposal on
    disk, and could load that proposal after a restart.
    """

    ring: RingId
    number: int
    remembers: bool
    reason: str


@record
class Commit:
    """The decision to commit configuration proposal `number`, once all voting members have stored it on disk."""

    ring: RingId
    number: int


@record
class Withdraw:
    """The notice that the proposed configuration change `number` has failed and is withdrawn."""

    # A no-op proposal then supersedes the failed one.

    ring: RingId
    number: int
    reason: str


@record
class Confirm:
    """The notice that configuration version `version` is known to work, because a ring that uses it has quorum."""

    ring: RingId
    version: int
    ident: bytes


@record
class Revert:
    """A message that tells the members to roll back to the previous corosync.conf.

    It is sent if the cluster stays inquorate for too long after a configuration change. `version` is the config_version
    to abandon. The members undo the rollback if they later learn that the rest of the cluster has confirmed that
    version.
    """

    ring: RingId
    version: int
    ident: bytes


type ChangesMessage = State | Record | Propose | Prepared | Rejected | Unable | Commit | Withdraw | Confirm | Revert

_STATE: Final = Struct("<IQQ16s16sIQQIQ16sI")
_NUMBER: Final = Struct("<IQI")
_NUMBER_TEXT: Final = Struct("<IQIH")
_UNABLE: Final = Struct("<IQIIH")
_CONFIRM: Final = Struct("<IQQ16s")
_DATA: Final = Struct("<IQI")


def encode_changes(message: ChangesMessage) -> bytes:
    """Encode a configuration replication message, with its header. Raise ValueError if a text or data field is too
    long.
    """
    function, body = _encode(message)
    size = SERVICE_HEADER_SIZE + len(body)
    return encode_service_header(SERVICE_CHANGES, function, size) + body


def _encode(message: ChangesMessage) -> tuple[ChangesFunction, bytes]:
    ring = (message.ring.rep, message.ring.seq)
    match message:
        case State():
            fields = (message.version, message.ident, message.digest, message.flags, message.highest)
            accepted = (message.accepted_seq, message.accepted_number, message.accepted_version)
            members = message.accepted_members
            head = _STATE.pack(*ring, *fields, *accepted, message.accepted_ident, len(members))
            return ChangesFunction.STATE, head + Struct(f"<{len(members)}I").pack(*members)
        case Record() | Propose():
            function = ChangesFunction.RECORD if isinstance(message, Record) else ChangesFunction.PROPOSE
            return function, _DATA.pack(*ring, len(message.data)) + _sized(message.data, DATA_MAX)
        case Prepared() | Commit():
            function = ChangesFunction.PREPARED if isinstance(message, Prepared) else ChangesFunction.COMMIT
            return function, _NUMBER.pack(*ring, message.number)
        case Rejected() | Withdraw():
            function = ChangesFunction.REJECTED if isinstance(message, Rejected) else ChangesFunction.WITHDRAW
            text = _sized(message.reason.encode(), REASON_MAX)
            return function, _NUMBER_TEXT.pack(*ring, message.number, len(text)) + text
        case Unable():
            text = _sized(message.reason.encode(), REASON_MAX)
            head = _UNABLE.pack(*ring, message.number, message.remembers, len(text))
            return ChangesFunction.UNABLE, head + text
        case Confirm() | Revert():
            function = ChangesFunction.CONFIRM if isinstance(message, Confirm) else ChangesFunction.REVERT
            return function, _CONFIRM.pack(*ring, message.version, message.ident)


def _sized(data: bytes, size_max: int) -> bytes:
    if len(data) > size_max:
        raise ValueError(
            f"field of a configuration change message is too long: {len(data)} bytes, expected at most {size_max}"
        )
    return data


def decode_changes(function: int, message: bytes) -> ChangesMessage:
    """Decode a configuration replication message of type `function`. Raise BadPacket if it is malformed.

    Trailing bytes are ignored.
    """
    reader = _Reader(message)
    match function:
        case ChangesFunction.STATE:
            return _decode_state(reader)
        case ChangesFunction.RECORD | ChangesFunction.PROPOSE:
            rep, seq, size = reader.take(_DATA)
            data = reader.data(size, DATA_MAX)
            return (Record if function == ChangesFunction.RECORD else Propose)(RingId(rep, seq), data)
        case ChangesFunction.PREPARED | ChangesFunction.COMMIT:
            rep, seq, number = reader.take(_NUMBER)
            return (Prepared if function == ChangesFunction.PREPARED else Commit)(RingId(rep, seq), number)
        case ChangesFunction.REJECTED | ChangesFunction.WITHDRAW:
            rep, seq, number, size = reader.take(_NUMBER_TEXT)
            reason = reader.text(size)
            return (Rejected if function == ChangesFunction.REJECTED else Withdraw)(RingId(rep, seq), number, reason)
        case ChangesFunction.UNABLE:
            rep, seq, number, remembers, size = reader.take(_UNABLE)
            return Unable(RingId(rep, seq), number, bool(remembers), reader.text(size))
        case ChangesFunction.CONFIRM | ChangesFunction.REVERT:
            rep, seq, version, ident = reader.take(_CONFIRM)
            return (Confirm if function == ChangesFunction.CONFIRM else Revert)(RingId(rep, seq), version, ident)
        case _:
            raise BadPacket(
                "changes unknown function", text=f"a configuration replication message has the unknown type {function}"
            )


def _decode_state(reader: _Reader) -> State:
    rep, seq, version, ident, digest, flags, highest, *accepted, count = reader.take(_STATE)
    if count > PROCESSOR_COUNT_MAX:
        raise BadPacket(
            "changes members",
            text=f"a configuration replication message lists too many members: {count}, "
            f"expected at most {PROCESSOR_COUNT_MAX}",
        )
    members = reader.take(Struct(f"<{count}I"))
    accepted_seq, number, accepted_version, accepted_ident = accepted
    if max(version, highest, accepted_version) >= VERSION_LIMIT:
        raise BadPacket(
            "changes absurd version",
            text="another node reports an out-of-range configuration version: "
            f"{max(version, highest, accepted_version)}, expected less than {VERSION_LIMIT}",
        )
    known = (version, ident, digest, flags, highest)
    return State(RingId(rep, seq), *known, accepted_seq, number, accepted_version, accepted_ident, members)


class _Reader:
    def __init__(self, message: bytes) -> None:
        self._message = message
        self._at = SERVICE_HEADER_SIZE

    def take(self, struct: Struct) -> tuple[Any, ...]:
        if len(self._message) < self._at + struct.size:
            raise BadPacket(
                "changes message truncated",
                text=f"a configuration replication message has {len(self._message)} bytes, "
                f"expected at least {self._at + struct.size}",
            )
        fields = struct.unpack_from(self._message, self._at)
        self._at += struct.size
        return fields

    def data(self, size: int, size_max: int) -> bytes:
        data = self._message[self._at : self._at + size]
        if size > size_max or len(data) < size:
            raise BadPacket(
                "changes message truncated",
                text=f"a configuration replication message declares a field of {size} bytes, "
                f"but has room for at most {min(size_max, len(data))}",
            )
        return bytes(data)

    def text(self, size: int) -> str:
        return self.data(size, REASON_MAX).decode("utf-8", "replace")
