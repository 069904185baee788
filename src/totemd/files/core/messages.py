"""The messages that replicas exchange in their process group, and their encoding."""

from collections.abc import Iterable
from typing import Any, Final

import msgpack

from totemd.errors import BadPacket
from totemd.files.core.entry import Entry, entry_from
from totemd.files.core.operation_bytes import unpack
from totemd.files.core.operations import NUMBER_MAX, REPLICA_ID_BYTES
from totemd.files.core.state import EPOCH_MAX
from totemd.files.core.tree import BUCKETS, bucket_of
from totemd.packed import packed_up_to_bytes
from totemd.record import record

PROTOCOL: Final = 2
"""The replication protocol version. If two nodes differ, writes stop and the older node is reported as needing an
upgrade."""

FEATURE_MARKS: Final = 1
"""Feature bit: the sender detects replicas that have lost writes, and does not count them towards a majority."""
FEATURE_PRIVATE_RIGHTS: Final = 2
"""Feature bit: the sender supports changing permissions below /private (`SetRights.in_private`)."""
FEATURES: Final = FEATURE_MARKS | FEATURE_PRIVATE_RIGHTS

ROUND_BYTES: Final = 8
INCARNATION_BYTES: Final = 8
MEMBERS_MAX: Final = 384
NODE_NAME_MAX: Final = 255

Member = tuple[int, int]
"""A process in the group: node id, and process id."""


@record
class Begin:
    """The message that starts a replication round, in which all members compare their state and continue from the
    newest.

    `round` is a fresh id each time.
    """

    round: bytes
    without: tuple[Member, ...] = ()
    """Unresponsive members whose state report the others do not wait for."""


@record
class Hello:
    """The message in which a member reports its replica's state to the others, in reply to `Begin`."""

    round: bytes
    protocol: int
    life: bytes
    copy: bytes
    name: str
    """The node's name."""
    quorate: bool
    store: bytes
    """The id of the file system; empty if the member has none yet."""
    copies: tuple[bytes, ...]
    """The ids of the replicas that count towards the write majority, as far as the sender knows."""
    version: int
    digest: bytes
    promised: int
    """The highest replication epoch (like a Paxos ballot) that the sender has accepted. It rejects older ones."""
    listed: int
    """The number of nodes in the member's configuration."""
    founds: bool
    """Whether the operator has asked to create the file system here if no member has one."""
    goes_on: bool
    """Whether the operator has declared the absent replicas lost and wants to continue without them."""
    features: int = 0
    marks: tuple[tuple[bytes, int], ...] = ()
    """High-water marks: the newest version that each replica is known to have had on disk."""


@record
class Promised:
    """Confirms that the sender has the new replication epoch on disk, like a promise in Paxos.

    The sender will accept only higher epochs from now on.
    """

    round: bytes


@record
class Submitted:
    """A batch of operations, each with a number that identifies it within the sender's incarnation."""

    round: bytes
    time_ns: int
    operations: tuple[tuple[int, bytes], ...]


@record
class Progress:
    """The highest versions that the sender has applied and has written to disk."""

    round: bytes
    applied: int
    stored: int


@record
class Slow:
    """Notice that `member` is slow: replies to clients no longer wait for it to apply changes, until it reports
    progress."""

    round: bytes
    member: Member


@record
class Digests:
    """The digests of all buckets (hash partitions of the tree), from which an outdated replica finds the ones it
    needs."""

    round: bytes
    digests: bytes


@record
class BucketRequest:
    """An outdated replica's request for buckets (hash partitions of the tree). `buckets` is a bitmap of their
    numbers."""

    round: bytes
    buckets: bytes


@record
class TransferChunk:
    """A state transfer message: some buckets (hash partitions of the tree) from the source replica's snapshot."""

    round: bytes
    buckets: tuple[tuple[int, tuple[Entry, ...]], ...]


@record
class TransferEnd:
    """The last message of a state transfer: the locks, limits and other non-file state, and the overall digest."""

    round: bytes
    version: int
    digest: bytes
    items: dict[str, bytes]


@record
class CaughtUp:
    """Notice that the sender has finished its state transfer, so that its replica is up to date."""

    round: bytes


@record
class RoundRequest:
    """A request that all replicas compare their state again, for example after a change of quorum."""


SEVERITIES: Final = "error", "warning", "notice", "info"

LOG_MAX: Final = 1000
"""Maximum number of entries in the cluster log."""

LOG_TEXT_MAX: Final = 1000
"""Maximum number of characters in a log entry."""

VALUES_MAX: Final = 256
"""Maximum number of status values per node."""

VALUES_BYTES_MAX: Final = 64 * 1024
"""Maximum total size of a node's status values, including their names."""


@record
class LogEntry:
    """An entry of the cluster log.

    Entries are ordered by `turn`, a logical clock that exceeds that of every entry known to the sending node. A wrong
    wall clock therefore neither hides new entries nor keeps old ones.
    """

    turn: int
    nodeid: int
    time_ns: int
    severity: str
    text: str


@record
class LogEntries:
    """A message with entries for the cluster log. It is accepted even while file replication is blocked."""

    entries: tuple[LogEntry, ...]


@record
class LogDigest:
    """The digest of the sender's cluster log at the last membership change."""

    digest: bytes


@record
class Values:
    """The changed status values of the sender's node; None deletes a value. With `whole`, they replace all values."""

    values: dict[str, bytes | None]
    whole: bool


_KINDS: Final[tuple[type[Any], ...]] = (
    Begin,
    Hello,
    Promised,
    Submitted,
    Progress,
    Slow,
    Digests,
    BucketRequest,
    TransferChunk,
    TransferEnd,
    CaughtUp,
    RoundRequest,
    LogEntries,
    LogDigest,
    Values,
)

Note = LogEntries | LogDigest | Values
Message = (
    Begin
    | Hello
    | Promised
    | Submitted
    | Progress
    | Slow
    | Digests
    | BucketRequest
    | TransferChunk
    | TransferEnd
    | CaughtUp
    | RoundRequest
    | Note
)


def encode_message(message: Message) -> bytes:
    """Encode a message as its type number followed by its fields."""
    fields: list[object]
    if isinstance(message, TransferChunk):
        fields = [message.round, [[bucket, [one.encode() for one in entries]] for bucket, entries in message.buckets]]
    elif isinstance(message, LogEntries):
        fields = [encode_log(message.entries)]
    elif isinstance(message, Hello):
        named = {name: getattr(message, name) for name in Hello.__match_args__}
        # Older stores skip anything in this list that is not a replica id, so new fields can go here.
        named["copies"] = [*message.copies, {"features": named.pop("features"), "marks": dict(named.pop("marks"))}]
        fields = list(named.values())
    else:
        kind: Any = type(message)
        fields = [getattr(message, name) for name in kind.__match_args__]
    packed: bytes = msgpack.packb([_KINDS.index(type(message)), *fields])
    return packed


def encode_submitted(message: Submitted) -> tuple[bytes, bytes]:
    """Encode like `encode_message`, but in two pieces, to avoid copying a large last operation."""
    *others, (number, last) = message.operations
    fields = [_KINDS.index(Submitted), message.round, message.time_ns, [*others, (number, b"")]]
    return packed_up_to_bytes(fields, len(last)), last


def encode_log(entries: Iterable[LogEntry]) -> list[list[object]]:
    """Convert log entries to lists for msgpack."""
    return [[one.turn, one.nodeid, one.time_ns, one.severity, one.text] for one in entries]


def decode_message(data: bytes) -> Message:
    """Decode a message. Raise BadPacket if `data` is malformed."""
    match unpack(data):
        case [0, bytes(round_), list(without)]:
            return Begin(_check_round_id(round_), tuple(map(_decode_member, without[:MEMBERS_MAX])))
        case [
            1,
            bytes(round_),
            int(protocol),
            bytes(incarnation),
            bytes(replica_id),
            str(name),
            bool(quorate),
            bytes(store),
            list(replica_ids),
            int(version),
            bytes(digest),
            int(promised),
            int(listed),
            bool(initializes),
            bool(accepts_loss),
        ] if (
            len(replica_id) == REPLICA_ID_BYTES
            and len(incarnation) == INCARNATION_BYTES
            and len(name) <= NODE_NAME_MAX
            and _are_numbers(protocol, version, listed)
            and 0 <= promised < EPOCH_MAX
        ):
            known = tuple(one for one in replica_ids if isinstance(one, bytes) and len(one) == REPLICA_ID_BYTES)
            return Hello(
                _check_round_id(round_),
                protocol,
                incarnation,
                replica_id,
                name,
                quorate,
                store,
                known,
                version,
                digest,
                promised,
                listed,
                initializes,
                accepts_loss,
                *_hello_extension(replica_ids),
            )
        case [1, bytes(round_), int(protocol), *_] if protocol > PROTOCOL:
            return Hello(_check_round_id(round_), protocol, b"", b"", "", False, b"", (), 0, b"", 0, 0, False, False)
        case [2, bytes(round_)]:
            return Promised(_check_round_id(round_))
        case [3, bytes(round_), int(time_ns), list(operations)] if _are_numbers(time_ns):
            return Submitted(_check_round_id(round_), time_ns, tuple(map(_decode_numbered_operation, operations)))
        case [4, bytes(round_), int(applied), int(stored)] if _are_numbers(applied, stored):
            return Progress(_check_round_id(round_), applied, stored)
        case [5, bytes(round_), list(member)]:
            return Slow(_check_round_id(round_), _decode_member(member))
        case [6, bytes(round_), bytes(digests)] if len(digests) == 8 * BUCKETS:
            return Digests(_check_round_id(round_), digests)
        case [7, bytes(round_), bytes(buckets)] if len(buckets) == BUCKETS // 8:
            return BucketRequest(_check_round_id(round_), buckets)
        case [8, bytes(round_), list(buckets)]:
            return TransferChunk(_check_round_id(round_), tuple(map(_decode_bucket, buckets)))
        case [9, bytes(round_), int(version), bytes(digest), dict(items)] if _are_numbers(version) and all(
            isinstance(name, str) and isinstance(value, bytes) for name, value in items.items()
        ):
            return TransferEnd(_check_round_id(round_), version, digest, items)
        case [10, bytes(round_)]:
            return CaughtUp(_check_round_id(round_))
        case [11]:
            return RoundRequest()
        case [12, list(entries)] if len(entries) <= LOG_MAX:
            return LogEntries(tuple(map(_decode_log_entry, entries)))
        case [13, bytes(digest)]:
            return LogDigest(digest)
        case [14, dict(values), bool(whole)] if all(
            isinstance(name, str) and isinstance(value, bytes | None) for name, value in values.items()
        ):
            return Values(values, whole)
        case _:
            raise BadPacket("files message", f"unknown type or invalid fields in a message of {len(data)} bytes")


def _hello_extension(replica_ids: list[object]) -> tuple[int, tuple[tuple[bytes, int], ...]]:
    """Return the feature bits and high-water marks that newer senders append to the replica list of a `Hello`
    message."""
    match replica_ids:
        case [*_, {"features": int(features), "marks": dict(marks)}]:
            if not _are_numbers(features) or not all(
                isinstance(replica_id, bytes)
                and len(replica_id) == REPLICA_ID_BYTES
                and type(version) is int
                and _are_numbers(version)
                for replica_id, version in marks.items()
            ):
                raise BadPacket("files message", "invalid feature bits or replica versions in a Hello message")
            return features, tuple(marks.items())
        case _:
            return 0, ()


def _check_round_id(value: bytes) -> bytes:
    if len(value) != ROUND_BYTES:
        raise BadPacket("files message", f"invalid round id: {len(value)} bytes, expected {ROUND_BYTES}")
    return value


def _are_numbers(*values: int) -> bool:
    return all(0 <= value <= NUMBER_MAX for value in values)


def _decode_member(value: object) -> Member:
    match value:
        case [int(nodeid), int(pid)] if _are_numbers(nodeid, pid):
            return nodeid, pid
        case _:
            raise BadPacket("files message", "malformed group member: expected a node id and a pid")


def _decode_numbered_operation(value: object) -> tuple[int, bytes]:
    match value:
        case [int(number), bytes(operation)] if _are_numbers(number):
            return number, operation
        case _:
            raise BadPacket("files message", "malformed operation: expected a sequence number and bytes")


def _decode_log_entry(value: object) -> LogEntry:
    match value:
        case [int(turn), int(nodeid), int(time_ns), str(severity), str(text)] if (
            _are_numbers(turn, nodeid, time_ns)
            and severity in SEVERITIES
            and len(text) <= LOG_TEXT_MAX
            and not any(letter < " " or "\x7f" <= letter <= "\x9f" for letter in text)
        ):
            return LogEntry(turn, nodeid, time_ns, severity, text)
        case _:
            raise BadPacket("files message", "a cluster log entry has invalid fields, severity or text")


def _decode_bucket(value: object) -> tuple[int, tuple[Entry, ...]]:
    match value:
        case [int(bucket), list(entries)] if 0 <= bucket < BUCKETS:
            found = tuple(entry_from(unpack(one)) for one in entries if isinstance(one, bytes))
            if len(found) == len(entries) and all(bucket_of(entry.ident) == bucket for entry in found):
                return bucket, found
    raise BadPacket("files message", "a state transfer has an invalid hash bucket, or an entry in the wrong bucket")
