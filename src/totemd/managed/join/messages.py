"""The messages between a joining node and its sponsor, the member that admits it (protocol/, chapter "Joining").

Each message is a 4-byte big-endian length followed by a msgpack map, whose `do` field gives the type. All input is
validated here for types, sizes and ranges.
"""

from collections.abc import Callable
from ipaddress import ip_address
from typing import Any, Final

import msgpack

from totemd.config.identity import is_low_order
from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import LINKS_MAX, VOTES_MAX
from totemd.managed.boxes import BOX_OVERHEAD_BYTES
from totemd.managed.change import CHANGE_SIZE_MAX
from totemd.managed.editing.nodelist import Links
from totemd.managed.identity import KEY_SIZE, UUID_SIZE
from totemd.managed.join.probe import (
    ANSWER_PROOF_SIZE,
    ASK_ECHO,
    ASK_UNICAST,
    MEMBERS_MAX,
    PROBE_ID_SIZE,
    PROBE_SIZE_MAX,
    PROBE_SIZE_MIN,
    ProbeOrder,
    Proofs,
    Target,
)
from totemd.managed.join.ticket import CLUSTER_SIZE_MAX, FINGERPRINT_SIZE, SECRET_SIZE
from totemd.record import record

VERSION: Final = 1
"""The protocol version that a new node must state in `Hello`, its request to be added to the cluster.

It never changes. Features are negotiated through a separate field, `Hello.newest`.
"""

NEWEST: Final = 3
"""The revision of the join protocol. A host with an older one is refused."""

PROOF_SIZE: Final = 32
LENGTH_SIZE: Final = 4
# The largest message is a report of many connectivity problems.
FROM_JOINER_MAX: Final = 64 * 1024
"""Maximum size in bytes of a message from a joining node."""

FIRST_MAX: Final = 2048
"""Maximum size in bytes of the first message on a join connection, whose sender is not authenticated yet."""

GUARDS_MAX: Final = 8 * 1024 * 1024
FROM_MEMBER_MAX: Final = CHANGE_SIZE_MAX + GUARDS_MAX + FROM_JOINER_MAX + 64 * 1024
"""Maximum size in bytes of a message to a joining node. It must have room for the whole configuration."""

KEYS_MAX: Final = 64 * 1024
TEXT_MAX: Final = 1024
TEXTS_MAX: Final = 100

_INVALID_MESSAGE: Final = "malformed message in the `totemctl cluster join` protocol"


@record
class Hello:
    """The request that opens a join, in which the new node identifies itself.

    `secret` authorizes the join, and comes from a ticket that the cluster issued. `nodeid` is the requested id, or None
    for any. `newest` is the highest protocol revision that the new node supports.
    """

    version: int
    secret: bytes
    cluster: str
    name: str
    uuid: bytes
    public_key: bytes
    address: str
    votes: int
    nodeid: NodeId | None
    newest: int = 1


@record
class Refused:
    """A member's rejection of a join, with a machine-readable `code` and the reasons. Code "busy" permits a retry."""

    code: str
    reasons: tuple[str, ...]


@record
class Prove:
    """A challenge that tests whether the joining node has the private key matching the public key in its `Hello`.

    The node must decrypt `box`, a random value, and send it back. `public_key` is the challenging member's ephemeral
    key for this connection (`totemd.managed.join.authentication`).
    """

    public_key: bytes
    box: bytes


@record
class Proof:
    """The joining node's proof that it owns its private key: the random value from the `Prove` message, decrypted."""

    value: bytes


@record
class Report:
    """The result of the connectivity test that a joining node runs against the cluster's members.

    `problems` lists the failures. On success, `proofs` holds the HMACs from the members' replies, which prove that the
    joining node received the replies.
    """

    problems: tuple[str, ...]
    proofs: Proofs = ()
    links: Links = ()
    """The joining node's addresses on the links other than link 0."""


@record
class Reservation:
    """Tells the joining node that `nodeid` is reserved for it in the nodelist, with no votes yet.

    The node must store the serialized corosync.conf (`record`) and the cluster's keys (`keys`).
    """

    # The keys are encrypted with the joining node's public key if the node was asked to prove its identity.

    nodeid: NodeId
    record: bytes
    keys: bytes
    patience_s: int
    """Seconds within which the joining node must enter the ring, or else be removed from the nodelist."""
    guards: bytes = b""
    """The units and payloads of the cluster's services, which the node must guard first. Release 0.6 sends none."""


@record
class Stored:
    """The joining node's confirmation that it has stored the configuration and the keys on disk."""


@record
class Welcome:
    """The last message of a join, in which the admitting member tells the new node to start its daemon."""


@record
class WitnessHello:
    """A host's request to become the cluster's witness (tie-breaker), reachable at `address` and `port`.

    The host sends this message twice. The first time, the reply contains the cluster's initial voting state. After
    saving that state to disk, the host sends the message again with `stored` set.
    """

    secret: bytes
    witness_id: bytes
    address: str
    port: int
    fingerprint: bytes
    stored: bool


@record
class WitnessOffer:
    """A node's first reply to a host that asks to become the cluster's witness.

    `record` is the initial voting state that the host must save. It includes the nodes' public keys.
    """

    record: bytes


@record
class WitnessLogin:
    """The message with which a node identifies itself to the witness server after connecting.

    The server answers with an authentication challenge (`Prove`). `name` is the node's name, for display only.
    """

    witness_id: bytes
    public_key: bytes
    name: str


type Message = (
    Hello
    | Refused
    | Prove
    | Proof
    | ProbeOrder
    | Report
    | Reservation
    | Stored
    | Welcome
    | WitnessHello
    | WitnessOffer
    | WitnessLogin
)


def encode(message: Message) -> bytes:
    """Serialize a join protocol message, with its length prefix."""
    return framed(msgpack.packb({"do": _TYPE_NAMES[type(message)], **_fields(message)}))


def framed(body: bytes) -> bytes:
    """Return `body` with its length prefix."""
    return len(body).to_bytes(LENGTH_SIZE, "big") + body


def decode(body: bytes) -> Message:
    """Parse a message body. Raise BadPacket if it is invalid."""
    try:
        fields = msgpack.unpackb(body, strict_map_key=True)
        type_name = fields.pop("do") if isinstance(fields, dict) else None
        return _READERS[type_name](fields)
    except BadPacket:
        raise
    except Exception as error:
        # msgpack raises half a dozen exception types, and the readers add others for missing or mistyped fields.
        raise BadPacket(_INVALID_MESSAGE, f"{type(error).__name__}: {error}"[:200]) from None


def _fields(message: Message) -> dict[str, Any]:
    fields = {name: getattr(message, name) for name in message.__slots__}  # type: ignore[union-attr] # records have them
    if isinstance(message, ProbeOrder):
        fields["members"] = [[target.nodeid, target.name, target.address] for target in message.members]
        del fields["link"]
        fields["further"] = [{**_fields(order), "link": order.link} for order in message.further]
    elif isinstance(message, Report):
        fields["proofs"] = [list(proof) for proof in message.proofs]
        fields["links"] = [list(link) for link in message.links]
    return fields


def _octets(value: object, size: int) -> bytes:
    if type(value) is not bytes or len(value) != size:
        raise BadPacket(_INVALID_MESSAGE, text=f"a message field must contain {size} bytes of binary data")
    return value


def _public_key(value: object) -> bytes:
    key = _octets(value, KEY_SIZE)
    if is_low_order(key):
        raise BadPacket(_INVALID_MESSAGE, "the peer sent an unusable public key (a low-order X25519 point)")
    return key


def _octets_up_to(value: object, size: int) -> bytes:
    if type(value) is not bytes or len(value) > size:
        raise BadPacket(
            _INVALID_MESSAGE,
            text=f"a message field must contain up to {size} bytes of binary data",
        )
    return value


def _text(value: object, size: int = TEXT_MAX) -> str:
    if type(value) is not str or len(value) > size:
        raise BadPacket(
            _INVALID_MESSAGE,
            text=f"a message field must contain a string of up to {size} characters",
        )
    return value


def _number(value: object, low: int, high: int) -> int:
    if type(value) is not int or not low <= value <= high:
        found = value if type(value) is int else type(value).__name__
        raise BadPacket(
            _INVALID_MESSAGE,
            text=f"a message field must contain a number from {low} to {high}, got {found}",
        )
    return value


def _texts(value: object) -> tuple[str, ...]:
    if type(value) is not list or len(value) > TEXTS_MAX:
        raise BadPacket(
            _INVALID_MESSAGE,
            text=f"a message field must contain a list of up to {TEXTS_MAX} strings",
        )
    return tuple(_text(item) for item in value)


def _address(value: object) -> str:
    return str(ip_address(_text(value, 64)))


def _hello(fields: dict[str, Any]) -> Hello:
    nodeid = fields.get("nodeid")
    return Hello(
        version=_number(fields["version"], 1, 0xFFFF),
        secret=_octets(fields["secret"], SECRET_SIZE),
        cluster=_text(fields["cluster"], CLUSTER_SIZE_MAX),
        name=_text(fields["name"], 256),
        uuid=_octets(fields["uuid"], UUID_SIZE),
        public_key=_public_key(fields["public_key"]),
        address=_address(fields["address"]),
        votes=_number(fields["votes"], 0, VOTES_MAX),
        nodeid=None if nodeid is None else _number(nodeid, 1, 0xFFFFFFFF),
        newest=_number(fields.get("newest", 1), 1, 0xFFFF),
    )


def _refused(fields: dict[str, Any]) -> Refused:
    return Refused(_text(fields["code"], 64), _texts(fields["reasons"]))


def _prove(fields: dict[str, Any]) -> Prove:
    return Prove(_public_key(fields["public_key"]), _octets(fields["box"], PROOF_SIZE + BOX_OVERHEAD_BYTES))


def _probe_order(fields: dict[str, Any]) -> ProbeOrder:
    further = fields.get("further", [])
    if type(further) is not list or len(further) >= LINKS_MAX:
        raise BadPacket(
            _INVALID_MESSAGE,
            text=f"a message field must contain a list of up to {LINKS_MAX - 1} links",
        )
    return _order(fields, 0, tuple(_order(order, _number(order["link"], 1, LINKS_MAX - 1)) for order in further))


def _order(fields: dict[str, Any], link: int, further: tuple[ProbeOrder, ...] = ()) -> ProbeOrder:
    members, group = fields["members"], fields["mcast_address"]
    if type(members) is not list or len(members) > MEMBERS_MAX:
        raise BadPacket(
            _INVALID_MESSAGE,
            text=f"a message field must contain a list of up to {MEMBERS_MAX} members to probe",
        )
    return ProbeOrder(
        probe_id=_octets(fields["probe_id"], PROBE_ID_SIZE),
        key=_octets(fields["key"], 32),
        port=_number(fields["port"], 2, 65535),
        mcast_address=None if group is None else _address(group),
        ttl=_number(fields["ttl"], 0, 255),
        size_bytes=_number(fields["size_bytes"], PROBE_SIZE_MIN, PROBE_SIZE_MAX),
        members=tuple(_target(member) for member in members),
        link=link,
        further=further,
    )


def _target(value: object) -> Target:
    if type(value) is not list or len(value) != 3:
        raise BadPacket(
            _INVALID_MESSAGE,
            text="a message field must contain a member's node id, name and address",
        )
    nodeid, name, address = value
    return Target(_number(nodeid, 1, 0xFFFFFFFF), _text(name, 256), _address(address))


def _report(fields: dict[str, Any]) -> Report:
    proofs, links = fields.get("proofs", []), fields.get("links", [])
    if type(proofs) is not list or len(proofs) > 3 * MEMBERS_MAX * LINKS_MAX:
        raise BadPacket(
            _INVALID_MESSAGE,
            text=f"a message field must contain "
            f"a list of up to {3 * MEMBERS_MAX * LINKS_MAX} connectivity test results",
        )
    if type(links) is not list or len(links) >= LINKS_MAX:
        raise BadPacket(
            _INVALID_MESSAGE,
            text=f"a message field must contain a list of up to {LINKS_MAX - 1} links",
        )
    return Report(_texts(fields["problems"]), tuple(map(_proof, proofs)), tuple(map(_link, links)))


def _link(value: object) -> tuple[int, str]:
    if type(value) is not list or len(value) != 2:
        raise BadPacket(_INVALID_MESSAGE, text="a message field must contain a link number and an address")
    return _number(value[0], 1, LINKS_MAX - 1), _address(value[1])


def _proof(value: object) -> tuple[NodeId, int, bytes]:
    if type(value) is not list or len(value) != 3:
        raise BadPacket(
            _INVALID_MESSAGE,
            "the joining node sent an invalid connectivity test result: expected [node id, datagram kind, HMAC]",
        )
    nodeid, asked, proof = value
    return _number(nodeid, 1, 0xFFFFFFFF), _number(asked, ASK_UNICAST, ASK_ECHO), _octets(proof, ANSWER_PROOF_SIZE)


def _reservation(fields: dict[str, Any]) -> Reservation:
    return Reservation(
        nodeid=_number(fields["nodeid"], 1, 0xFFFFFFFF),
        record=_octets_up_to(fields["record"], CHANGE_SIZE_MAX),
        keys=_octets_up_to(fields["keys"], KEYS_MAX),
        patience_s=_number(fields["patience_s"], 0, 1 << 31),
        guards=_octets_up_to(fields.get("guards", b""), GUARDS_MAX),
    )


def _witness_hello(fields: dict[str, Any]) -> WitnessHello:
    return WitnessHello(
        secret=_octets(fields["secret"], SECRET_SIZE),
        witness_id=_octets(fields["witness_id"], UUID_SIZE),
        address=_address(fields["address"]),
        port=_number(fields["port"], 1, 65535),
        fingerprint=_octets(fields["fingerprint"], FINGERPRINT_SIZE),
        stored=fields["stored"] is True,
    )


def _witness_login(fields: dict[str, Any]) -> WitnessLogin:
    witness_id = _octets(fields["witness_id"], UUID_SIZE)
    return WitnessLogin(witness_id, _public_key(fields["public_key"]), _text(fields["name"], 256))


_TYPE_NAMES: Final[dict[type, str]] = {
    Hello: "hello",
    Refused: "refused",
    Prove: "prove",
    Proof: "proof",
    ProbeOrder: "probe",
    Report: "report",
    Reservation: "reserved",
    Stored: "stored",
    Welcome: "welcome",
    WitnessHello: "witness",
    WitnessOffer: "witness_offer",
    WitnessLogin: "witness_login",
}
_READERS: Final[dict[object, Callable[[dict[str, Any]], Message]]] = {
    "hello": _hello,
    "refused": _refused,
    "prove": _prove,
    "proof": lambda fields: Proof(_octets(fields["value"], PROOF_SIZE)),
    "probe": _probe_order,
    "report": _report,
    "reserved": _reservation,
    "stored": lambda fields: Stored(),
    "welcome": lambda fields: Welcome(),
    "witness": _witness_hello,
    "witness_offer": lambda fields: WitnessOffer(_octets_up_to(fields["record"], FIRST_MAX)),
    "witness_login": _witness_login,
}
