"""The messages that a daemon exchanges with the witness, its peer and its file store (protocol/, chapter "Witness").

The witness is a server outside the ring. It gives its vote to at most one of a cluster's two nodes, the *holder*.
"""

from enum import IntEnum, StrEnum
from struct import Struct
from typing import Final, TypeVar

import msgpack

from totemd.errors import BadPacket
from totemd.record import record

MESSAGE_BYTES_MAX: Final = 1024
"""Maximum size of an encoded request, reply or record."""
IDENT_SIZE: Final = 16
KEY_SIZE: Final = 32
NUMBER_MAX: Final = 2**63 - 1

_FORMAT: Final = 1
_PEER_STATE: Final = Struct("<QQQ?")

_Code = TypeVar("_Code", bound=IntEnum)


class Action(IntEnum):
    """The kinds of request to the witness."""

    POLL = 0
    """Read the record, and raise its minimum versions."""
    CLAIM = 1
    """Become the holder, unless the other node is."""
    RELEASE = 2
    """Stop being the holder, because both nodes are up to date."""
    TAKEOVER = 3
    """Replace the holder on an operator's command."""
    RETIRE = 4
    """Report the configuration version that removed the witness, so that all later claims are refused."""


class Result(IntEnum):
    """The witness's answers to a request."""

    OK = 0
    CONFLICT = 1
    """The compare-and-swap failed: the record's number is not the one in the request."""
    HELD = 2
    """The other node is the holder."""
    OUTDATED = 3
    """The sender's configuration is older than the recorded one, as after a restore from a backup."""
    ENROLLING = 4
    """The nodes have not yet reported that both have the witness in their configuration."""
    UNKNOWN = 5
    """The witness has no record of this cluster, or the record does not list the sender."""


@record
class WitnessRecord:
    """The witness's durable state for one cluster. Nodes are identified by their public keys."""

    nodes: tuple[bytes, ...]
    number: int = 0
    """The compare-and-swap counter. Every successful claim, release and takeover increments it."""
    holder: bytes = b""
    """The node that has the witness's vote and alone is known to be up to date; empty if both are up to date."""
    config_version: int = 0
    """The lowest configuration version that an up-to-date node can have; 0 until enrolment is complete."""
    store: bytes = b""
    """The id of the replicated file system; empty until both file stores have agreed to use the witness."""
    floor: int = 0
    """The lowest version of the shared files that an up-to-date replica can have."""
    files_alone: bool = False
    """Whether the holder's file store may have accepted writes without the other replica."""

    def encode(self) -> bytes:
        """Serialize the cluster's voting state, for a reply to a node or for the witness server's disk."""
        versions = self.config_version, self.store, self.floor
        return _pack(self.nodes, self.number, self.holder, *versions, self.files_alone)

    @staticmethod
    def decode(data: bytes) -> "WitnessRecord":
        """Parse a record. Raise BadPacket if `data` is invalid."""
        fields = _Fields(data, "record")
        nodes, number, holder = fields.nodes(), fields.number(), fields.blob(0, KEY_SIZE)
        if holder and holder not in nodes:
            raise fields.invalid("the witness's vote is assigned to a node that is not in the cluster")
        return WitnessRecord(nodes, number, holder, *fields.versions(), fields.flag())


@record
class Request:
    """A node's request to the witness server, for example for its vote.

    `nodes` and the fields after it are values that the node asks the server to store for the cluster.
    """

    witness: bytes
    """The id under which the witness keeps this cluster's record (quorum.witness.id)."""
    serial: int
    """A number that the reply repeats."""
    action: Action
    number: int
    """The record's number as the sender last saw it."""
    nodes: tuple[bytes, ...] = ()
    config_version: int = 0
    store: bytes = b""
    floor: int = 0
    files_alone: bool = False

    def encode(self) -> bytes:
        """Serialize the request."""
        versions = self.config_version, self.store, self.floor
        return _pack(self.witness, self.serial, self.action, self.number, self.nodes, *versions, self.files_alone)

    @staticmethod
    def decode(data: bytes) -> "Request":
        """Parse a request. Raise BadPacket if `data` is invalid."""
        fields = _Fields(data, "request")
        head = fields.blob(IDENT_SIZE), fields.number(), fields.code(Action), fields.number()
        return Request(*head, fields.nodes(), *fields.versions(), fields.flag())


@record
class Reply:
    """The witness server's reply to a node's request.

    `record` is the cluster's voting state after the request. It is None only if the server does not know the cluster or
    the node (result UNKNOWN).
    """

    serial: int
    result: Result
    record: WitnessRecord | None

    def encode(self) -> bytes:
        """Serialize the reply."""
        return _pack(self.serial, self.result, b"" if self.record is None else self.record.encode())

    @staticmethod
    def decode(data: bytes) -> "Reply":
        """Parse a reply. Raise BadPacket if `data` is invalid."""
        fields = _Fields(data, "reply")
        serial, result, inner = fields.number(), fields.code(Result), fields.blob()
        return Reply(serial, result, None if result is Result.UNKNOWN else WitnessRecord.decode(inner))


@record
class PeerState:
    """The message in which a node tells the ring whether it counts the witness server's vote.

    It also has the node's stored config_version. Each voting node multicasts it whenever a field changes.
    """

    ring_seq: int
    stored_version: int
    """The version of the sender's configuration, if that is on its disk and no change is undecided; otherwise 0."""
    revoked_at: int
    """The number of the latest record that the sender has seen, or 0 if that names the other node as the holder."""
    holds: bool
    """Whether the sender counts the witness's vote."""

    def encode(self) -> bytes:
        """Serialize the message, without the service header."""
        return _PEER_STATE.pack(self.ring_seq, self.stored_version, self.revoked_at, self.holds)

    @staticmethod
    def decode(data: bytes) -> "PeerState":
        """Parse the message, ignoring trailing bytes. Raise BadPacket if `data` is too short."""
        if len(data) < _PEER_STATE.size:
            raise BadPacket("witness state truncated", f"{len(data)} bytes, expected {_PEER_STATE.size}")
        return PeerState(*_PEER_STATE.unpack_from(data))


class StoreState(StrEnum):
    """The state of the local replica of the shared files, relative to the other node's replica."""

    ALONE = "alone"
    """The store asks for permission to accept writes without the other replica."""
    SYNCING = "syncing"
    """The store asks for nothing, but the other replica may lack some of its writes."""
    SETTLED = "settled"
    """All acknowledged writes are on both disks, and the store has given up any permission to write alone."""


@record
class StoreReport:
    """A message in which totemd-files tells the local daemon the state of its replica of the shared files.

    It is sent whenever a field changes.
    """

    witness: bytes = b""
    """The id of the witness to which the report applies."""
    serial: int = 0
    """A number that the store increments whenever it enters the state ALONE."""
    state: StoreState = StoreState.SYNCING
    store: bytes = b""
    """The id of the replicated file system."""
    floor: int = 0
    """A version of the shared files that is on both disks, or on the local disk while the store may write alone."""
    has_locks: bool = False
    """Whether local clients hold locks, which makes this node the preferred survivor of a partition."""


@record
class StoreView:
    """A message in which the daemon tells totemd-files whether the witness lets it write without the other node."""

    witness: bytes = b""
    """The witness's id; empty if the cluster has no witness."""
    store: bytes = b""
    """The id of the file system that the witness has recorded; empty if there is none or it is not known yet."""
    floor: int = 0
    """The lowest version of the shared files with which a replica may write alone."""
    granted: int = 0
    """The serial number of the store's request to write alone, if that is permitted; otherwise 0."""


def _pack(*fields: object) -> bytes:
    data: bytes = msgpack.packb([_FORMAT, *fields])
    return data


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
            raise self.invalid("a binary field is missing or has the wrong length")
        return value

    def nodes(self) -> tuple[bytes, ...]:
        keys = next(self._rest, None)
        if not isinstance(keys, list) or len(keys) > 2 or any(type(k) is not bytes or len(k) != KEY_SIZE for k in keys):
            raise self.invalid(f"expected at most two public keys of {KEY_SIZE} bytes")
        return tuple(keys)

    def versions(self) -> tuple[int, bytes, int]:
        return self.number(), self.blob(0, IDENT_SIZE), self.number()
