"""The protocol that turns a hand-configured ring into a managed cluster (protocol/, chapter "Joining").

`totemctl cluster adopt` runs on every node. The commands join one process group on the ring, so they see the same
messages in the same order and know who is present. One of them is the leader:

    follower: Registration -> leader: Offer (new configuration, encrypted keys) -> follower: Ready -> leader: Go

The ring may be unencrypted, so each message is authenticated with a code that the administrator copies from the leader
to the other nodes. This module does no IO: the commands do the sending, storing and starting.
"""

import base64
import binascii
import hmac
from collections.abc import Callable, Mapping
from typing import Any, Final

import msgpack

from totemd.config.identity import is_low_order
from totemd.errors import BadPacket, OperatorError
from totemd.ids import NodeId
from totemd.managed.boxes import BOX_DATA_MAX, BOX_OVERHEAD_BYTES, open_box, seal_boxes
from totemd.managed.change import TEXT_MAX_BYTES
from totemd.managed.identity import KEY_SIZE, UUID_SIZE, Identity
from totemd.managed.pasted_codes import candidates
from totemd.record import record

GROUP: Final = b"totemd cluster adopt"
CODE_PREFIX: Final = "adopt1-"
SECRET_SIZE: Final = 16
IDENT_SIZE: Final = 16

_MAC_SIZE: Final = 32
_TEXT_MAX: Final = 1024


@record
class LeaderAnnouncement:
    """The message by which one node tells the others that it coordinates `totemctl cluster adopt`.

    That command runs on all nodes at once, and hands the management of corosync.conf over to totemd. `digest` is a hash
    of the settings in the sender's corosync.conf.
    """

    # The leader sends this whenever the command starts on another node. The hash ignores comments and formatting.

    digest: bytes


@record
class Registration:
    """A node's registration for `totemctl cluster adopt`: its identity, totemd version and configuration digest."""

    name: str
    uuid: bytes
    public_key: bytes
    version: str
    digest: bytes


@record
class Offer:
    """The message in which the leader of `totemctl cluster adopt` proposes the new configuration and cluster keys.

    `ident` is the offer's random id. `boxes` holds the cluster keys, encrypted separately for each node. A node needs
    the leader's `public_key` to decrypt its copy.
    """

    ident: bytes
    public_key: bytes
    text: str
    boxes: Mapping[NodeId, bytes]


@record
class Ready:
    """A node's confirmation, during `totemctl cluster adopt`, that it has stored the new configuration and keys."""

    ident: bytes


@record
class OfferRejected:
    """A node's rejection of the configuration proposed during `totemctl cluster adopt`, with the reason."""

    ident: bytes
    reason: str


@record
class Go:
    """The final message of `totemctl cluster adopt`: all nodes have stored the new configuration and must switch to
    it.
    """

    ident: bytes


type Message = LeaderAnnouncement | Registration | Offer | Ready | OfferRejected | Go


class WrongCode(OperatorError):
    """Raised when `totemctl cluster adopt` is given a secret code other than the one that the first node printed."""


def code_of(secret: bytes) -> str:
    """Encode `secret` as the code that the administrator passes to `totemctl cluster adopt` on the other nodes."""
    return CODE_PREFIX + base64.b32encode(secret).decode().rstrip("=").lower()


def parse_code(text: str) -> bytes:
    """Decode the shared secret from the code that `totemctl cluster adopt` printed on the first node.

    `text` is what the user pasted. Raise OperatorError if it contains no valid code.
    """
    for body in candidates(text, CODE_PREFIX):
        try:
            secret = base64.b32decode(body.upper() + "=" * (-len(body) % 8))
        except binascii.Error:
            secret = b""
        if len(secret) == SECRET_SIZE:
            return secret
    raise OperatorError(
        f'invalid code: expected "{CODE_PREFIX}" followed by 26 letters and digits; copy the whole line that '
        "`totemctl cluster adopt` printed on the first node"
    )


def encode(secret: bytes, sender: NodeId, message: Message) -> bytes:
    """Serialize a `totemctl cluster adopt` message from node `sender`, with a MAC keyed by the shared `secret`."""
    fields = {name: getattr(message, name) for name in message.__slots__}  # type: ignore[union-attr] # records have them
    body: bytes = msgpack.packb({"do": _TYPE_NAMES[type(message)], **fields})
    return _mac(secret, sender, body) + body


def decode(secret: bytes, sender: NodeId, data: bytes) -> Message | None:
    """Authenticate and decode a `totemctl cluster adopt` message from node `sender`.

    Return None if the message's MAC does not match the shared `secret`. As an exception, a mismatch in a
    LeaderAnnouncement raises WrongCode, so that the operator learns of a mistyped secret. Raise BadPacket if the
    message is malformed.
    """
    mac, body = data[:_MAC_SIZE], data[_MAC_SIZE:]
    try:
        fields = msgpack.unpackb(body, strict_map_key=False)
        type_name = fields.pop("do")
        if not hmac.compare_digest(mac, _mac(secret, sender, body)):
            if type_name == _TYPE_NAMES[LeaderAnnouncement]:
                raise WrongCode(
                    f"node {sender} is running totemctl cluster adopt with a different code (shared secret) "
                    "than the one given on this node"
                )
            return None
        return _READERS[type_name](fields)
    except BadPacket, WrongCode:
        raise
    except Exception as error:
        # msgpack raises half a dozen exception types, and the readers add others for missing or mistyped fields.
        raise BadPacket("bad adoption message", f"{type(error).__name__}: {error}"[:200]) from None


def _mac(secret: bytes, sender: NodeId, body: bytes) -> bytes:
    return hmac.digest(secret, b"totemd adopt 1" + sender.to_bytes(4, "big") + body, "sha256")


def _octets(value: object, least: int, most: int) -> bytes:
    if type(value) is not bytes or not least <= len(value) <= most:
        raise BadPacket(
            "bad adoption message",
            text=f"invalid field in a message from `totemctl cluster adopt` on another node: expected {least} to "
            f"{most} bytes of binary data",
        )
    return value


def _text(value: object, most: int = _TEXT_MAX) -> str:
    if type(value) is not str or len(value) > most:
        raise BadPacket(
            "bad adoption message",
            text="invalid field in a message from `totemctl cluster adopt` on another node: expected a string of at "
            f"most {most} characters",
        )
    return value


def _public_key(value: object) -> bytes:
    key = _octets(value, KEY_SIZE, KEY_SIZE)
    if is_low_order(key):
        raise BadPacket("bad adoption message", "a node sent an unusable public key (a low-order X25519 point)")
    return key


def _decode_registration(fields: dict[str, Any]) -> Registration:
    return Registration(
        name=_text(fields["name"]),
        uuid=_octets(fields["uuid"], UUID_SIZE, UUID_SIZE),
        public_key=_public_key(fields["public_key"]),
        version=_text(fields["version"]),
        digest=_octets(fields["digest"], 0, 64),
    )


def _offer(fields: dict[str, Any]) -> Offer:
    boxes = {
        nodeid: _octets(box, BOX_OVERHEAD_BYTES, BOX_OVERHEAD_BYTES + BOX_DATA_MAX)
        for nodeid, box in fields["boxes"].items()
    }
    text = _text(fields["text"], TEXT_MAX_BYTES)
    return Offer(_ident(fields), _public_key(fields["public_key"]), text, boxes)


def _ident(fields: dict[str, Any]) -> bytes:
    return _octets(fields["ident"], IDENT_SIZE, IDENT_SIZE)


_TYPE_NAMES: Final[dict[type, str]] = {
    LeaderAnnouncement: "here",
    Registration: "card",
    Offer: "offer",
    Ready: "ready",
    OfferRejected: "unfit",
    Go: "go",
}
_READERS: Final[dict[object, Callable[[dict[str, Any]], Message]]] = {
    "here": lambda fields: LeaderAnnouncement(_octets(fields["digest"], 0, 64)),
    "card": _decode_registration,
    "offer": _offer,
    "ready": lambda fields: Ready(_ident(fields)),
    "unfit": lambda fields: OfferRejected(_ident(fields), _text(fields["reason"])),
    "go": lambda fields: Go(_ident(fields)),
}


def keys_in(offer: Offer, nodeid: NodeId, identity: Identity) -> bytes:
    """Decrypt and return the new cluster keys that `offer` carries for this node. Raise BadPacket if that fails."""
    return open_box(identity, offer.public_key, offer.boxes.get(nodeid, b""), _context(offer.ident))


def _context(ident: bytes) -> bytes:
    return b"totemd adopt keys" + ident


class Leader:
    """The coordinator of `totemctl cluster adopt`, the command that hands corosync.conf over to totemd.

    The leader collects a registration from every node, proposes a new corosync.conf, and tracks which nodes have
    accepted the proposal. The callback `compose` builds the new file from the registrations, or raises OperatorError.
    """

    def __init__(
        self,
        nodeids: frozenset[NodeId],
        nodeid: NodeId,
        card: Registration,
        identity: Identity,
        key_ring: bytes,
        compose: Callable[[Mapping[NodeId, Registration]], str],
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self.cards = {nodeid: card}
        self.offer: Offer | None = None
        self.unfit: dict[NodeId, str] = {}
        """The nodes that rejected the proposed configuration, with their reasons."""
        self._nodeids = nodeids
        self._nodeid = nodeid
        self._identity = identity
        self._key_ring = key_ring
        self._compose = compose
        self._random_bytes = random_bytes
        self._ready: set[NodeId] = set()

    @property
    def missing(self) -> frozenset[NodeId]:
        """The nodes on which `totemctl cluster adopt` is not running."""
        return self._nodeids - self.cards.keys()

    @property
    def complete(self) -> bool:
        """Whether all nodes have saved the new corosync.conf and keys that `totemctl cluster adopt` has sent them."""
        return self.offer is not None and self._ready == self._nodeids

    def receive(self, sender: NodeId, message: Message) -> None:
        """Record a node's message during `totemctl cluster adopt`.

        The message either registers the node and its public key, or accepts or rejects the new configuration.
        """
        match message:
            case Registration() if sender in self._nodeids and self.cards.get(sender) != message:
                self.cards[sender] = message
                self._forget_offer()
            case Ready() if self.offer is not None and message.ident == self.offer.ident:
                self._ready.add(sender)
            case OfferRejected() if self.offer is not None and message.ident == self.offer.ident:
                self.unfit[sender] = message.reason

    def gone(self, nodeid: NodeId) -> None:
        """Drop the registration of node `nodeid`, on which `totemctl cluster adopt` has exited.

        Any proposed corosync.conf is discarded too, because adoption needs all nodes to take part.
        """
        self.cards.pop(nodeid, None)
        self._forget_offer()

    def next_offer(self) -> Offer | None:
        """Build the offer: the `totemctl cluster adopt` message that proposes the new configuration and keys.

        Return None if some node has not registered yet, or if an offer has already been made.
        """
        if self.missing or self.offer is not None:
            return None
        text = self._compose(self.cards)
        ident = self._random_bytes(IDENT_SIZE)
        recipients = {nodeid: card.public_key for nodeid, card in self.cards.items()}
        boxes = seal_boxes(self._identity, recipients, self._key_ring, _context(ident), self._random_bytes)
        self.offer = Offer(ident, self._identity.public_key, text, boxes)
        return self.offer

    def _forget_offer(self) -> None:
        self.offer = None
        self._ready.clear()
        self.unfit.clear()
