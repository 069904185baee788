"""The messages that a daemon exchanges with the witness, the other node and totemd-files (protocol/, "Witness").

The witness is a server outside the ring. It gives its vote to at most one of a cluster's two nodes, the *holder*.
"""

from enum import IntEnum, StrEnum
from struct import Struct
from typing import Final, TypeVar

import msgpack

from totemd.errors import BadPacket, printable
from totemd.record import record

MESSAGE_BYTES_MAX: Final = 1024
"""Maximum size of an encoded request, reply or record."""
IDENT_SIZE: Final = 16
KEY_SIZE: Final = 32
DAEMON_SIZE: Final = 8
HOST_SIZE: Final = 4
"""The first bytes of a daemon id stand for its host, and are zero if that is unknown. The others are random."""
NUMBER_MAX: Final = 2**63 - 1
REMOVED_KEYS_MAX: Final = 8
"""The number of removed nodes that a record remembers. Earlier ones are unknown to the witness."""

_FORMAT: Final = 1
_ADDED: Final = 2
_STORAGE_FAULT: Final = "storage"
_TEXT_BYTES_MAX: Final = 300
_PEER_STATE: Final = Struct("<QQQ?")

_Code = TypeVar("_Code", bound=IntEnum)


class Action(IntEnum):
    """The types of request that a node sends to the witness, the tie-breaking server of a two-node cluster."""

    POLL = 0
    """A periodic request that reads the witness's state for the cluster.

    It also reports the stored versions of corosync.conf and the shared files, so that an outdated node can be detected.
    """
    CLAIM = 1
    """A request for the witness's vote. It is refused if the other node has the vote."""
    RELEASE = 2
    """A request to give the witness's vote back, because both nodes are up to date again."""
    TAKEOVER = 3
    """A request to take the witness's vote from the other node by force, on an operator's command."""
    RETIRE = 4
    """A notice that the witness was removed from corosync.conf, so that it refuses later requests for its vote.

    The notice carries the config_version of the removal.
    """


class Result(IntEnum):
    """The result codes in replies from the witness, the tie-breaking server of a two-node cluster."""

    OK = 0
    CONFLICT = 1
    """The request was refused because the witness's state has changed since the sender last read it."""
    HELD = 2
    """The request was refused because the other node has the witness's vote."""
    OUTDATED = 3
    """The sender's configuration is older than the recorded one, as after a restore from a backup."""
    ENROLLING = 4
    """The witness cannot vote yet: the nodes have not confirmed that both have it in their configuration."""
    UNKNOWN = 5
    """The witness has no record of this cluster, or the record does not list the sender."""
    REMOVED = 6
    """The other node has reported that the sender was removed or replaced."""
    DUPLICATE = 7
    """Another daemon with the sender's key is in contact with the witness."""
    ELSEWHERE = 8
    """The other node shares a ring with another daemon that has the sender's key."""

    MOVED = 9
    """The sender's node got the vote on another host, whose daemon may still be running."""
    DEFERRED = 10
    """The vote is free, but the claim yields, and the other node has more at stake."""

    @property
    def refuses_sender(self) -> bool:
        """Whether the sender may not act for its node."""
        return Result.REMOVED <= self <= Result.MOVED


class Stake(IntEnum):
    """What would stop if a node lost quorum. In a partition, the witness prefers the node with the higher value."""

    NONE = 0
    LOCKS = 1
    OWNER = 2
    """The node has a service."""
    INDISPENSABLE = 3
    """The node is the only one that can run a service."""


@record
class WitnessRecord:
    """The witness's durable state for one cluster. Nodes are identified by their public keys."""

    nodes: tuple[bytes, ...]
    number: int = 0
    """The revision number of the witness's state, used for compare-and-swap.

    It is incremented whenever a node obtains the witness's vote, gives it back, or takes it by force.
    """
    holder: bytes = b""
    """The public key of the node that has the witness's vote. Only that node is known to be up to date.

    Empty if both nodes are up to date.
    """
    config_version: int = 0
    """The minimum config_version. A node with a lower version is known to be out of date.

    It is 0 until both nodes have saved a configuration that includes the witness.
    """
    store: bytes = b""
    """The id of the replicated file system; empty until both file stores have agreed to use the witness."""
    floor: int = 0
    """The minimum version of the shared files. A replica with a lower version is known to be out of date."""
    files_alone: bool = False
    """Whether the node that has the witness's vote may have accepted file writes without the other node."""
    daemon: bytes = b""
    """The id of the daemon that has got the vote; empty if there is no holder, or the stored record names none."""
    removed: tuple[bytes, ...] = ()
    """The public keys of removed nodes, newest first."""
    nodes_since: int = 0
    """A config_version since which `nodes` has not changed; 0 if unknown."""

    def encode(self) -> bytes:
        """Serialize this record, to be sent to a node or saved on the witness server's disk."""
        versions = self.config_version, self.store, self.floor
        added = _added(self.daemon, self.removed, self.nodes_since)
        return _pack(self.nodes, self.number, self.holder, *versions, self.files_alone, *added)

    @staticmethod
    def decode(data: bytes) -> "WitnessRecord":
        """Parse the state that the witness server keeps for one cluster. Raise BadPacket if `data` is invalid."""
        fields = _Fields(data, "record")
        nodes, number, holder = fields.nodes(), fields.number(), fields.blob(0, KEY_SIZE)
        if holder and holder not in nodes:
            raise fields.invalid(
                f"the witness's vote is assigned to public key {holder.hex()}, expected the key of a cluster node"
            )
        first = nodes, number, holder, *fields.versions(), fields.flag()
        if not fields.enter_added():
            return WitnessRecord(*first)
        return WitnessRecord(*first, fields.blob(0, DAEMON_SIZE), fields.nodes(REMOVED_KEYS_MAX), fields.number())


@record
class Request:
    """A node's request to the witness server, for example to obtain the witness's tie-breaking vote.

    These fields are values for the server to save:

    - `nodes`: the public keys of the cluster's nodes.
    - `config_version`: a corosync.conf version. The server will treat a node with an older one as out of date.
    - `store`: the id of the replicated file system.
    - `floor`: a version of that file system. A replica with an older one will count as out of date.
    - `files_alone`: whether the node with the witness's vote may accept file writes without its peer.
    """

    witness: bytes
    """The id under which the witness keeps this cluster's record (quorum.witness.id)."""
    serial: int
    """A number that the reply repeats."""
    action: Action
    number: int
    """The revision number of the witness's state, as the sender last saw it. It is used for compare-and-swap."""
    nodes: tuple[bytes, ...] = ()
    config_version: int = 0
    store: bytes = b""
    floor: int = 0
    files_alone: bool = False
    daemon: bytes = b""
    """The id of the sender's daemon, which changes with each start."""
    peer_daemon: bytes = b""
    """The id of the other node's daemon, if that is in the sender's ring."""
    removed: bytes = b""
    """The public key of a former voting node that the sender's configuration no longer lists."""
    removed_in: int = 0
    """The latest config_version that removed or replaced a node."""
    stake: int = 0
    """The sender's `Stake`. Later releases may send other values."""
    reserve_ms: int = 0
    """For how long the witness is to keep a free vote from a node with a lower stake."""
    yields: bool = False
    """Whether this claim may be deferred."""

    def encode(self) -> bytes:
        """Serialize the request."""
        versions = self.config_version, self.store, self.floor
        head = self.witness, self.serial, self.action, self.number
        preference = self.stake, self.reserve_ms, self.yields
        added = _added(self.daemon, self.peer_daemon, self.removed, self.removed_in, *preference)
        return _pack(*head, self.nodes, *versions, self.files_alone, *added)

    @staticmethod
    def decode(data: bytes) -> "Request":
        """Parse a request. Raise BadPacket if `data` is invalid."""
        fields = _Fields(data, "request")
        head = fields.blob(IDENT_SIZE), fields.number(), fields.code(Action), fields.number()
        first = *head, fields.nodes(), *fields.versions(), fields.flag()
        if not fields.enter_added():
            return Request(*first)
        daemons = fields.blob(0, DAEMON_SIZE), fields.blob(0, DAEMON_SIZE)
        return Request(
            *first,
            *daemons,
            removed=fields.blob(0, KEY_SIZE),
            removed_in=fields.number(),
            stake=fields.number(),
            reserve_ms=fields.number(),
            yields=fields.flag(),
        )


@record
class Reply:
    """The witness server's reply to a node's request.

    `record` is the cluster's voting state after the request. It is None only if the server does not know the cluster or
    the node (result UNKNOWN).
    """

    serial: int
    result: Result
    record: WitnessRecord | None
    reserved: bytes = b""
    """The bytes with which the id of a daemon must begin if it is to act for the holder."""
    version: bytes = b""
    """The witness's version of totemd."""
    sees_peer: bool = False
    """Whether the other node's daemon is in contact with the witness."""

    def encode(self) -> bytes:
        """Serialize the reply."""
        inner = b"" if self.record is None else self.record.encode()
        return _pack(self.serial, self.result, inner, *_added(self.reserved, self.version, self.sees_peer))

    @staticmethod
    def decode(data: bytes) -> "Reply":
        """Parse a reply. Raise BadPacket if `data` is invalid."""
        fields = _Fields(data, "reply")
        serial, result, inner = fields.number(), fields.code(Result), fields.blob()
        state = None if result is Result.UNKNOWN else WitnessRecord.decode(inner)
        if not fields.enter_added():
            return Reply(serial, result, state)
        reserved = fields.blob(0, HOST_SIZE, DAEMON_SIZE)
        return Reply(serial, result, state, reserved, fields.blob(), fields.flag())


@record
class StorageFault:
    """The witness's last message on a connection, in place of a reply: it could not write the cluster's record.

    `kind` is "read_only", "full" or "unwritable", and `path` is the witness's state directory.
    """

    kind: str
    path: str
    error: str

    def encode(self) -> bytes:
        """Serialize the message, with its texts cut to fit."""
        texts = self.kind, self.path, self.error
        return _pack(_STORAGE_FAULT, *[text.encode(errors="replace")[:_TEXT_BYTES_MAX] for text in texts])


def decode_answer(data: bytes) -> Reply | StorageFault:
    """Parse what the witness has sent after a request. Raise BadPacket if `data` is invalid."""
    fields = _Fields(data, "reply")
    if not fields.is_next(_STORAGE_FAULT):
        return Reply.decode(data)
    kind, path, error = [printable(fields.blob().decode(errors="replace")) for _ in range(3)]
    return StorageFault(kind, path, error)


@record
class PeerState:
    """A message by which the two nodes of a cluster coordinate their use of the witness, their tie-breaker.

    It says whether the sender counts the witness's vote. It also gives the sender's config_version, so that the nodes
    can tell the witness which version both have stored. Each node multicasts the message whenever a field changes.
    """

    ring_seq: int
    stored_version: int
    """The sender's config_version; 0 if that version is not on its disk yet, or a change is in progress."""
    revoked_at: int
    """The latest revision number of the witness's state that the sender has seen.

    A receiver that knows only an older revision stops counting the witness's vote. The field is 0 if the revision
    assigns the vote to the sender's peer.
    """
    holds: bool
    """Whether the sender counts the witness's vote."""
    daemon: bytes = b""
    """The id of the sender's daemon."""

    def encode(self) -> bytes:
        """Serialize the message, without the service header."""
        return _PEER_STATE.pack(self.ring_seq, self.stored_version, self.revoked_at, self.holds) + self.daemon

    @staticmethod
    def decode(data: bytes) -> "PeerState":
        """Parse the message, ignoring trailing bytes. Raise BadPacket if `data` is too short."""
        if len(data) < _PEER_STATE.size:
            raise BadPacket("witness state truncated", f"{len(data)} bytes, expected {_PEER_STATE.size}")
        ring_seq, stored_version, revoked_at, holds = _PEER_STATE.unpack_from(data)
        daemon = data[_PEER_STATE.size : _PEER_STATE.size + DAEMON_SIZE]
        return PeerState(ring_seq, stored_version, revoked_at, holds, daemon if len(daemon) == DAEMON_SIZE else b"")


class StoreState(StrEnum):
    """The state of this node's replica of the shared files, relative to its peer's in a two-node cluster."""

    ALONE = "alone"
    """This replica is asking for permission to accept writes without the other node's replica."""
    SYNCING = "syncing"
    """The other replica may lack some of this replica's writes, but this replica is not asking to write alone."""
    SETTLED = "settled"
    """Both nodes have all acknowledged writes on disk, and this replica has given up any right to write alone."""


@record
class StoreReport:
    """A message in which totemd-files tells the local daemon the state of its replica of the shared files.

    It is sent whenever a field changes.
    """

    witness: bytes = b""
    """The id of the witness to which the report applies."""
    serial: int = 0
    """A counter that totemd-files increments each time it starts asking to write without the other node."""
    state: StoreState = StoreState.SYNCING
    store: bytes = b""
    """The id of the replicated file system."""
    floor: int = 0
    """A version number of the shared files that is known to be safely stored.

    This normally means on both nodes' disks. While the witness lets this node write alone, the local disk is enough.
    """
    has_locks: bool = False
    """Whether clients on this node hold locks. If so, this node is favoured to keep quorum in a network split."""


@record
class StoreView:
    """The daemon's message to totemd-files that says whether the witness permits writes without the other node."""

    witness: bytes = b""
    """The witness's id; empty if the cluster has no witness."""
    store: bytes = b""
    """The id of the file system that the witness has recorded; empty if there is none or it is not known yet."""
    floor: int = 0
    """The minimum version of the shared files that a replica must have to accept writes without the other node."""
    granted: int = 0
    """Nonzero if totemd-files may accept writes without the other node, otherwise 0.

    The value is the serial number of the request in which totemd-files asked for that permission.
    """


def _pack(*fields: object) -> bytes:
    data: bytes = msgpack.packb([_FORMAT, *fields])
    return data


def _added(*fields: object) -> list[object]:
    """Return the element that holds the optional fields; none if all of them are empty."""
    return [[_ADDED, *fields]] if any(fields) else []


class _Fields:
    """Validates the fields of a msgpack list in order. Extra fields are ignored, so later releases can add some."""

    def __init__(self, data: bytes, name: str) -> None:
        self._name = name
        if len(data) > MESSAGE_BYTES_MAX:
            raise self.invalid(f"{len(data)} bytes, expected at most {MESSAGE_BYTES_MAX}")
        try:
            fields = msgpack.unpackb(data)
        except (ValueError, TypeError, RecursionError, msgpack.UnpackException):
            raise self.invalid("not msgpack") from None
        if not isinstance(fields, list) or fields[:1] != [_FORMAT]:
            raise self.invalid(f"expected a list in format {_FORMAT}")
        self._rest = iter(fields[1:])

    def invalid(self, text: str) -> BadPacket:
        return BadPacket(f"bad witness {self._name}", text)

    def is_next(self, marker: str) -> bool:
        return next(self._rest, None) == marker

    def enter_added(self) -> bool:
        """Continue with the optional fields. Return False if there are none."""
        added = next(self._rest, None)
        if not isinstance(added, list) or added[:1] != [_ADDED]:
            return False
        self._rest = iter(added[1:])
        return True

    def number(self) -> int:
        value = next(self._rest, None)
        if type(value) is not int or not 0 <= value <= NUMBER_MAX:
            raise self.invalid(f"expected a number from 0 to {NUMBER_MAX}")
        return value

    def code(self, kind: type[_Code]) -> _Code:
        value = self.number()
        if value >= len(kind):
            raise self.invalid(f"unknown {kind.__name__.lower()} {value}")
        return kind(value)

    def flag(self) -> bool:
        value = next(self._rest, None)
        if not isinstance(value, bool):
            raise self.invalid("expected a boolean")
        return value

    def blob(self, *sizes: int) -> bytes:
        value = next(self._rest, None)
        if not isinstance(value, bytes) or (sizes and len(value) not in sizes):
            found = f"{len(value)} bytes" if isinstance(value, bytes) else "no binary data"
            lengths = " or ".join([str(size) for size in sizes]) or "any number of"
            raise self.invalid(f"expected a key, id or other binary field of {lengths} bytes, found {found}")
        return value

    def nodes(self, most: int = 2) -> tuple[bytes, ...]:
        keys = next(self._rest, None)
        if (
            not isinstance(keys, list)
            or len(keys) > most
            or any(type(k) is not bytes or len(k) != KEY_SIZE for k in keys)
        ):
            raise self.invalid(
                f"the list of cluster nodes is malformed: expected at most {most} public keys of {KEY_SIZE} bytes each"
            )
        return tuple(keys)

    def versions(self) -> tuple[int, bytes, int]:
        return self.number(), self.blob(0, IDENT_SIZE), self.number()
