"""The messages that replicas exchange in their process group, and their encoding."""

from collections.abc import Iterable
from typing import Any, Final

from totemd.errors import BadPacket
from totemd.files.core.entry import Entry, entry_from
from totemd.files.core.operation_bytes import unpack
from totemd.files.core.operations import NUMBER_MAX, REPLICA_ID_BYTES
from totemd.files.core.tree import BUCKETS, bucket_of
from totemd.packed import pack, packed_up_to_bytes
from totemd.record import record
from totemd.releases import UNKNOWN, Release, release_of
from totemd.wire.epochs import BLOCK, EPOCH_MAX

PROTOCOL: Final = 2
"""The replication protocol's number. A store takes no part in a round with another. Release 0.6 has also used 3."""

ROUND_BYTES: Final = 8
INCARNATION_BYTES: Final = 8
MEMBERS_MAX: Final = 384
NODE_NAME_MAX: Final = 255

Member = tuple[int, int]
"""A totemd-files process in the replicas' cpg group, as (node id, pid)."""


@record
class Begin:
    """A message that asks all file replicas to report their state, to find out which replica has the newest data.

    Every replica answers with a `Hello` message, and replication then resumes from the newest data. This exchange is
    called a round.
    """

    # `round` is a new random id. The replies and all later messages repeat it, which tells them from stale ones.

    round: bytes
    without: tuple[Member, ...] = ()
    """The unresponsive replicas to leave out when file replication resumes.

    A `Begin` message asks every replica to report its state in a `Hello`. No node waits for these replicas' reports.
    """


@record
class WitnessView:
    """The witness status that one file replica reports to the other in a two-node cluster.

    The witness is a third host that provides the tie-breaking vote.
    """

    ident: bytes = b""
    """The id of the witness; empty if the cluster has none."""
    covers: bool = False
    """Whether the witness has recorded this file system's id. Until it has, its vote does not count for writes."""
    floor: int = 0
    """A committed file system version that the witness has recorded. A replica with an older version lacks writes."""
    has_vote: bool = False
    """Whether this replica has the witness's vote, and so may commit writes without the other replica."""


NO_WITNESS: Final = WitnessView()


@record
class Hello:
    """The message in which a replica reports its state to the others after a change of membership or quorum."""

    round: bytes
    protocol: int
    life: bytes
    copy: bytes
    name: str
    """The node's name."""
    quorate: bool
    store: bytes
    """The unique id of the replicated file system on the sender's disk; empty if the sender has none yet."""
    copies: tuple[bytes, ...]
    """The ids of the replicas of which a majority must store each write, as far as the sender knows."""
    version: int
    digest: bytes
    promised: int
    """The highest epoch that the sender has promised. As with Paxos ballots, it rejects lower ones."""
    listed: int
    """The number of nodes that the sender's corosync.conf lists."""
    founds: bool
    """Whether the operator has told the sender to found (create) the file system, in case no node has one yet."""
    goes_on: bool
    """Whether the operator has told the sender to go on without the absent replicas, because they are lost for good."""
    release: Release = UNKNOWN
    """UNKNOWN if the hello names none."""
    marks: tuple[tuple[bytes, int], ...] = ()
    """The highest file system version that the sender has seen each replica save, as (replica id, version) pairs.

    A replica that now reports less has lost writes.
    """
    witness: WitnessView = NO_WITNESS
    abstains: bool = False
    """Whether the sender's node has no vote, so that its replica must not be added in this round."""


@record
class Promised:
    """The message in which a replica agrees to resume replication under a new epoch number (a Paxos ballot).

    The sender has saved that number to disk, and rejects all lower ones from now on.
    """

    # From now on, the sender accepts a new epoch only if its number is higher.

    round: bytes


@record
class Submitted:
    """A message with a batch of file or lock operations for all replicas to apply.

    Each operation has a number, by which the sender finds its outcome. Numbers are unique only until the sender
    restarts.
    """

    round: bytes
    time_ns: int
    operations: tuple[tuple[int, bytes], ...]


@record
class Portion:
    """A part of a large operation, whose end follows in a `Submitted`."""

    round: bytes
    offset: int
    data: bytes


@record
class Progress:
    """A replica's acknowledgement: the newest file system version that it has applied, and the newest on its disk."""

    round: bytes
    applied: int
    stored: int


@record
class Standing:
    """The newest versions that a store is known to have applied and stored."""

    applied: int
    stored: int


@record
class Summary:
    """The progress of all stores of the round, as far as the sender knows it."""

    round: bytes
    collector: Member
    """Who collected when this was sent. If that is not the sender, the sender offers to replace it."""
    batches: int
    """The number of `Submitted` messages that the sender has received in this round."""
    committed: int
    standings: tuple[Standing, ...]
    """One for each member of the round, in ascending order of the members."""
    slow: tuple[Member, ...]
    """The members for which this message counts as a `Slow`."""


@record
class Promises:
    """Counts as a `Promised` of each of `members`, which have whispered theirs to the sender."""

    round: bytes
    members: tuple[Member, ...]


@record
class CommitPoint:
    """Announces that `version` is committed, so that the other stores may show it."""

    round: bytes
    version: int


@record
class Poll:
    """Asks a store for its `Position`, on behalf of waiting reads."""

    round: bytes
    serial: int


@record
class Position:
    """The answer to a poll by `asker`. `has_vote` says that the sender commits alone, with a witness's vote."""

    round: bytes
    asker: Member
    serial: int
    stored: int
    committed: int
    has_vote: bool


@record
class Slow:
    """A message that tells all nodes to acknowledge writes without waiting for the slow replica `member`.

    Normally a write is acknowledged only after all up-to-date replicas have applied it. The nodes start waiting for
    `member` again when it next reports its progress.
    """

    round: bytes
    member: Member


@record
class Digests:
    """The first message of a state transfer, with checksums of the sender's files.

    The files are grouped into numbered buckets, with one checksum per bucket. An outdated replica requests the buckets
    whose checksums differ from its own.
    """

    round: bytes
    digests: bytes


@record
class BucketRequest:
    """An outdated replica's request for the parts of the file tree that differ from its own.

    The tree is divided into numbered buckets. `buckets` is a bitmap of those wanted.
    """

    round: bytes
    buckets: bytes


@record
class TransferChunk:
    """A message that carries files and directories to an outdated replica.

    They are grouped into numbered buckets. `buckets` holds (bucket number, its entries) pairs.
    """

    round: bytes
    buckets: tuple[tuple[int, tuple[Entry, ...]], ...]


@record
class DifferenceRequest:
    """Asks for `NewerEntries` of the buckets in the bitmap, or with `idents` for `BucketIdents`."""

    round: bytes
    buckets: bytes
    idents: bool


@record
class NewerEntries:
    """Like `TransferChunk`, with only the entries that have changed since the outdated replicas fell behind."""

    round: bytes
    buckets: tuple[tuple[int, tuple[Entry, ...]], ...]


@record
class BucketIdents:
    """The idents in some buckets, from which an outdated replica learns what was removed."""

    round: bytes
    buckets: tuple[tuple[int, tuple[int, ...]], ...]


@record
class TransferEnd:
    """The message that completes the update of an outdated replica.

    `items` is the state other than files, such as locks and limits. `digest` is the checksum of the whole state.
    """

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
    """A request for the file replicas to determine again which has the newest data, e.g. after a quorum change."""


SEVERITIES: Final = "error", "warning", "notice", "info"

LOG_MAX: Final = 1000
"""Maximum number of entries in the cluster log."""

LOG_TEXT_MAX: Final = 1000
"""Maximum number of characters in a log entry."""

VALUES_MAX: Final = 256
"""Maximum number of status values (in-memory key-value pairs, visible on all nodes) that one node may publish."""

VALUES_BYTES_MAX: Final = 64 * 1024
"""Maximum total size in bytes of the key-value pairs that one node publishes as its status, including the keys."""


@record
class LogEntry:
    """One line of the cluster log, which totemd-files keeps in memory and replicates to all nodes."""

    # Entries are ordered by `turn`, a Lamport clock, so a wrong wall clock cannot affect which count as the newest.

    turn: int
    nodeid: int
    time_ns: int
    severity: str
    text: str


@record
class LogEntries:
    """A message that adds entries to the log that all nodes share. It works even while file writes are blocked."""

    entries: tuple[LogEntry, ...]


@record
class LogDigest:
    """A checksum of the sender's copy of the cluster log, the list of messages for operators that all nodes share.

    It is sent after each membership change, to detect copies that differ.
    """

    digest: bytes


@record
class Values:
    """A message that updates the key-value pairs that the sending node publishes as its status.

    A value of None deletes its key. If `whole` is true, the pairs replace all earlier ones from that node.
    """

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
    CommitPoint,
    Poll,
    Position,
    DifferenceRequest,
    NewerEntries,
    BucketIdents,
    Portion,
    Summary,
    Promises,
)

Note = LogEntries | LogDigest | Values
Message = (
    Begin
    | Hello
    | Promised
    | Submitted
    | Portion
    | Progress
    | Summary
    | Promises
    | CommitPoint
    | Poll
    | Position
    | Slow
    | Digests
    | BucketRequest
    | TransferChunk
    | DifferenceRequest
    | NewerEntries
    | BucketIdents
    | TransferEnd
    | CaughtUp
    | RoundRequest
    | Note
)


def encode_message(message: Message) -> bytes:
    """Encode a file replication message as a msgpack list: its type number, followed by its fields."""
    fields: list[object]
    if isinstance(message, (TransferChunk, NewerEntries)):
        fields = [message.round, [[bucket, [one.encode() for one in entries]] for bucket, entries in message.buckets]]
    elif isinstance(message, LogEntries):
        fields = [encode_log(message.entries)]
    elif isinstance(message, Summary):
        standings = [[standing.applied, standing.stored] for standing in message.standings]
        fields = [message.round, message.collector, message.batches, message.committed, standings, message.slow]
    elif isinstance(message, Hello):
        named = {name: getattr(message, name) for name in Hello.__match_args__}
        # Stores skip anything in this list that is not a replica id, so new fields can go here.
        extension: dict[str, object] = {
            "marks": dict(named.pop("marks")),
            "release": str(named.pop("release")),
        }
        if named.pop("abstains"):
            extension["abstains"] = True
        # The fixed field counts whole blocks.
        named["promised"], within_block = divmod(message.promised, BLOCK)
        if within_block:
            extension["promised"] = within_block
        witness = named.pop("witness")
        if witness.ident:
            extension["witness"] = [witness.ident, witness.covers, witness.floor, witness.has_vote]
        named["copies"] = [*message.copies, extension]
        fields = list(named.values())
    else:
        kind: Any = type(message)
        fields = [getattr(message, name) for name in kind.__match_args__]
    return pack([_KINDS.index(type(message)), *fields])


def encode_submitted(message: Submitted) -> tuple[bytes, bytes]:
    """Encode a batch of file or lock operations as two byte strings that together form one message.

    The second string is the batch's last operation. It may be large, so it is kept separate to avoid copying it.
    """
    *others, (number, last) = message.operations
    fields = [_KINDS.index(Submitted), message.round, message.time_ns, [*others, (number, b"")]]
    return packed_up_to_bytes(fields, len(last)), last


def encode_log(entries: Iterable[LogEntry]) -> list[list[object]]:
    """Convert log entries to lists for msgpack."""
    return [[one.turn, one.nodeid, one.time_ns, one.severity, one.text] for one in entries]


def decode_message(data: bytes) -> Message:
    """Decode a file replication message. Raise BadPacket if `data` is malformed."""
    match unpack(data):
        # The cases are tried in order, and every write causes these three.
        case [3, bytes(round_), int(time_ns), list(operations)] if _are_numbers(time_ns):
            return Submitted(_check_round_id(round_), time_ns, tuple(map(_decode_numbered_operation, operations)))
        case [4, bytes(round_), int(applied), int(stored)] if _are_numbers(applied, stored):
            return Progress(_check_round_id(round_), applied, stored)
        case [15, bytes(round_), int(version)] if _are_numbers(version):
            return CommitPoint(_check_round_id(round_), version)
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
            and 0 <= promised <= EPOCH_MAX // BLOCK
        ):
            known = tuple(one for one in replica_ids if isinstance(one, bytes) and len(one) == REPLICA_ID_BYTES)
            extension = _hello_extension(replica_ids)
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
                promised * BLOCK + _hello_number(extension, "promised", BLOCK - 1),
                listed,
                initializes,
                accepts_loss,
                _hello_release(extension),
                _hello_marks(extension),
                _hello_witness(extension),
                extension.get("abstains") is True,
            )
        case [1, bytes(round_), int(protocol), *_] if protocol > PROTOCOL:
            return Hello(_check_round_id(round_), protocol, b"", b"", "", False, b"", (), 0, b"", 0, 0, False, False)
        case [2, bytes(round_)]:
            return Promised(_check_round_id(round_))
        case [16, bytes(round_), int(serial)] if _are_numbers(serial):
            return Poll(_check_round_id(round_), serial)
        case [17, bytes(round_), list(member), int(serial), int(stored), int(version), bool(has_vote)] if _are_numbers(
            serial, stored, version
        ):
            return Position(_check_round_id(round_), _decode_member(member), serial, stored, version, has_vote)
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
        case [18, bytes(round_), bytes(buckets), bool(idents)] if len(buckets) == BUCKETS // 8:
            return DifferenceRequest(_check_round_id(round_), buckets, idents)
        case [19, bytes(round_), list(buckets)]:
            return NewerEntries(_check_round_id(round_), tuple(map(_decode_bucket, buckets)))
        case [20, bytes(round_), list(buckets)]:
            return BucketIdents(_check_round_id(round_), tuple(map(_decode_idents, buckets)))
        case [21, bytes(round_), int(offset), bytes(portion)] if _are_numbers(offset):
            return Portion(_check_round_id(round_), offset, portion)
        case [22, bytes(round_), list(member), int(batches), int(version), list(standings), list(members)] if (
            _are_numbers(batches, version) and max(len(standings), len(members)) <= MEMBERS_MAX
        ):
            return Summary(
                _check_round_id(round_),
                _decode_member(member),
                batches,
                version,
                tuple(map(_decode_standing, standings)),
                tuple(map(_decode_member, members)),
            )
        case [23, bytes(round_), list(members)] if len(members) <= MEMBERS_MAX:
            return Promises(_check_round_id(round_), tuple(map(_decode_member, members)))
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
            raise BadPacket(
                "files message", text=f"a file replication message of {len(data)} bytes matches no known message format"
            )


def _hello_extension(replica_ids: list[object]) -> dict[object, object]:
    """Return the map of named fields at the end of a hello's list of replicas."""
    if replica_ids and isinstance(last := replica_ids[-1], dict):
        return last
    return {}


def _hello_release(extension: dict[object, object]) -> Release:
    version = extension.get("release", "")
    if not isinstance(version, str):
        raise _malformed_hello("release")
    return release_of(version)


def _hello_marks(extension: dict[object, object]) -> tuple[tuple[bytes, int], ...]:
    marks = extension.get("marks", {})
    if not isinstance(marks, dict):
        raise _malformed_hello("marks")
    for replica_id, version in marks.items():
        is_replica_id = isinstance(replica_id, bytes) and len(replica_id) == REPLICA_ID_BYTES
        if not is_replica_id or type(version) is not int or not _are_numbers(version):
            raise _malformed_hello("marks")
    return tuple(marks.items())


def _hello_witness(extension: dict[object, object]) -> WitnessView:
    match extension.get("witness"):
        case None:
            return NO_WITNESS
        case [bytes(ident), bool(covers), int(floor), bool(has_vote), *_] if ident and _are_numbers(floor):
            return WitnessView(ident, covers, floor, has_vote)
        case _:
            raise _malformed_hello("witness")


def _hello_number(extension: dict[object, object], field: str, maximum: int) -> int:
    number = extension.get(field, 0)
    if type(number) is not int or not 0 <= number <= maximum:
        raise _malformed_hello(field)
    return number


def _malformed_hello(field: str) -> BadPacket:
    return BadPacket("files message", text=f"a replica's state report (Hello) has a malformed field '{field}'")


def _check_round_id(value: bytes) -> bytes:
    if len(value) != ROUND_BYTES:
        raise BadPacket(
            "files message",
            text=f"the field 'round' of a file replication message has {len(value)} bytes, expected {ROUND_BYTES}",
        )
    return value


def _are_numbers(*values: int) -> bool:
    return all(0 <= value <= NUMBER_MAX for value in values)


def _decode_member(value: object) -> Member:
    match value:
        case [int(nodeid), int(pid)] if _are_numbers(nodeid, pid):
            return nodeid, pid
        case _:
            raise BadPacket(
                "files message", text="malformed CPG member in a file replication message: expected a node id and a pid"
            )


def _decode_standing(value: object) -> Standing:
    match value:
        case [int(applied), int(stored)] if _are_numbers(applied, stored):
            return Standing(applied, stored)
    raise BadPacket("files message", text="malformed progress of a replica: expected two versions")


def _decode_numbered_operation(value: object) -> tuple[int, bytes]:
    match value:
        case [int(number), bytes(operation)] if _are_numbers(number):
            return number, operation
        case _:
            raise BadPacket(
                "files message",
                text="malformed operation in a file replication message: "
                "expected a sequence number and the encoded operation",
            )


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
            raise BadPacket("files message", text="a cluster log entry has invalid fields, severity or text")


def _decode_idents(value: object) -> tuple[int, tuple[int, ...]]:
    match value:
        case [int(bucket), list(idents)] if 0 <= bucket < BUCKETS and all(type(one) is int for one in idents):
            return bucket, tuple(idents)
    raise BadPacket("files message", text="the list of idents sent to update an outdated replica is malformed")


def _decode_bucket(value: object) -> tuple[int, tuple[Entry, ...]]:
    match value:
        case [int(bucket), list(entries)] if 0 <= bucket < BUCKETS:
            found = tuple(entry_from(unpack(one)) for one in entries if isinstance(one, bytes))
            if len(found) == len(entries) and all(bucket_of(entry.ident) == bucket for entry in found):
                return bucket, found
    raise BadPacket(
        "files message",
        text="the list of files sent to update an outdated replica is malformed",
    )
