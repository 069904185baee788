"""How the nodes of a ring that was made by hand become those of a managed cluster (protocol/, chapter "Joining").

`totemctl cluster adopt` runs on every node. The commands are members of one process group of the ring, so they see the
same messages in the same order, and who is there. One of them leads:

    led: Card ->  leader: Offer (the new text; the key in a box for each node) -> led: Ready -> leader: Go

Each message is authenticated by a code that the administrator carries from the leader to the others, for the ring may
be open to others. Nothing happens here: what is to be sent, stored and started is for the commands.
"""

import base64
import binascii
import hmac
from collections.abc import Callable, Mapping
from typing import Any, Final, TypeAlias

import msgpack

from totemd.config.identity import is_low_order
from totemd.errors import BadPacket, OperatorError
from totemd.ids import NodeId
from totemd.managed.boxes import BOX_DATA_MAX, BOX_OVERHEAD_BYTES, open_box, seal_boxes
from totemd.managed.carried_text import candidates
from totemd.managed.change import TEXT_MAX_BYTES
from totemd.managed.identity import KEY_SIZE, UUID_SIZE, Identity
from totemd.record import record

GROUP: Final = b"totemd cluster adopt"
CODE_PREFIX: Final = "adopt1-"
SECRET_SIZE: Final = 16
IDENT_SIZE: Final = 16

_MAC_SIZE: Final = 32
_TEXT_MAX: Final = 1024


@record
class Here:
    """Leader: this node leads; to whoever comes. `digest` is that of what its file means."""

    digest: bytes


@record
class Card:
    """Led: who it is, the version of its totemd, and the digest of its file."""

    name: str
    uuid: bytes
    public_key: bytes
    version: str
    digest: bytes


@record
class Offer:
    """Leader: the new text, and the new key ring in a box for each node, sealed with the leader's `public_key`."""

    ident: bytes
    public_key: bytes
    text: str
    boxes: Mapping[NodeId, bytes]


@record
class Ready:
    """Led: all of that offer is on its disk."""

    ident: bytes


@record
class Unfit:
    """Led: it cannot use that offer, and why."""

    ident: bytes
    reason: str


@record
class Go:
    """Leader: all have it, change over."""

    ident: bytes


Message: TypeAlias = Here | Card | Offer | Ready | Unfit | Go


class WrongCode(OperatorError):
    """The leader's code is another one."""


def code_of(secret: bytes) -> str:
    """The text that people carry."""
    return CODE_PREFIX + base64.b32encode(secret).decode().rstrip("=").lower()


def parse_code(text: str) -> bytes:
    """The secret of the code in `text`, which may have other text around it. OperatorError."""
    for body in candidates(text, CODE_PREFIX):
        try:
            secret = base64.b32decode(body.upper() + "=" * (-len(body) % 8))
        except binascii.Error:
            secret = b""
        if len(secret) == SECRET_SIZE:
            return secret
    raise OperatorError(
        f'this is no code: it begins with "{CODE_PREFIX}", and 26 letters and digits follow; copy the whole line that '
        "totemctl cluster adopt has printed on the first node"
    )


def encode(secret: bytes, sender: NodeId, message: Message) -> bytes:
    """The message as node `sender` multicasts it."""
    fields = {name: getattr(message, name) for name in message.__slots__}  # type: ignore[union-attr] # records have them
    body: bytes = msgpack.packb({"do": _WORDS[type(message)], **fields})
    return _mac(secret, sender, body) + body


def decode(secret: bytes, sender: NodeId, data: bytes) -> Message | None:
    """What node `sender` says; None if nobody with the code did. WrongCode if it leads, with another one. BadPacket."""
    mac, body = data[:_MAC_SIZE], data[_MAC_SIZE:]
    try:
        fields = msgpack.unpackb(body, strict_map_key=False)
        word = fields.pop("do")
        if not hmac.compare_digest(mac, _mac(secret, sender, body)):
            if word == _WORDS[Here]:
                raise WrongCode(f"node {sender} leads, and has another code")
            return None
        return _READERS[word](fields)
    except (BadPacket, WrongCode):
        raise
    except Exception as error:
        # msgpack raises half a dozen kinds, and the readers the usual ones for what is missing or of another type.
        raise BadPacket("bad adoption message", f"{type(error).__name__}: {error}"[:200]) from None


def _mac(secret: bytes, sender: NodeId, body: bytes) -> bytes:
    return hmac.digest(secret, b"totemd adopt 1" + sender.to_bytes(4, "big") + body, "sha256")


def _octets(value: object, least: int, most: int) -> bytes:
    if type(value) is not bytes or not least <= len(value) <= most:
        raise BadPacket("bad adoption message", f"expected {least} to {most} bytes")
    return value


def _text(value: object, most: int = _TEXT_MAX) -> str:
    if type(value) is not str or len(value) > most:
        raise BadPacket("bad adoption message", f"expected a string of up to {most} characters")
    return value


def _public_key(value: object) -> bytes:
    key = _octets(value, KEY_SIZE, KEY_SIZE)
    if is_low_order(key):
        raise BadPacket("bad adoption message", "a public key for which there are no boxes")
    return key


def _card(fields: dict[str, Any]) -> Card:
    return Card(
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


_WORDS: Final[dict[type, str]] = {
    Here: "here",
    Card: "card",
    Offer: "offer",
    Ready: "ready",
    Unfit: "unfit",
    Go: "go",
}
_READERS: Final[dict[object, Callable[[dict[str, Any]], Message]]] = {
    "here": lambda fields: Here(_octets(fields["digest"], 0, 64)),
    "card": _card,
    "offer": _offer,
    "ready": lambda fields: Ready(_ident(fields)),
    "unfit": lambda fields: Unfit(_ident(fields), _text(fields["reason"])),
    "go": lambda fields: Go(_ident(fields)),
}


def keys_in(offer: Offer, nodeid: NodeId, identity: Identity) -> bytes:
    """The new key ring, from this node's box. BadPacket."""
    return open_box(identity, offer.public_key, offer.boxes.get(nodeid, b""), _context(offer.ident))


def _context(ident: bytes) -> bytes:
    return b"totemd adopt keys" + ident


class Leader:
    """What the leader knows of all nodes, of which it is one. `compose` makes the new text from all cards, or raises
    OperatorError."""

    def __init__(
        self,
        nodeids: frozenset[NodeId],
        nodeid: NodeId,
        card: Card,
        identity: Identity,
        key_ring: bytes,
        compose: Callable[[Mapping[NodeId, Card]], str],
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self.cards = {nodeid: card}
        self.offer: Offer | None = None
        self.unfit: dict[NodeId, str] = {}
        """Who cannot use the offer, and why."""
        self._nodeids = nodeids
        self._nodeid = nodeid
        self._identity = identity
        self._key_ring = key_ring
        self._compose = compose
        self._random_bytes = random_bytes
        self._ready: set[NodeId] = set()

    @property
    def missing(self) -> frozenset[NodeId]:
        """On which nodes the command does not run."""
        return self._nodeids - self.cards.keys()

    @property
    def complete(self) -> bool:
        """Whether all nodes have the offer on their disks."""
        return self.offer is not None and self._ready == self._nodeids

    def receive(self, sender: NodeId, message: Message) -> None:
        """Somebody says something."""
        match message:
            case Card() if sender in self._nodeids and self.cards.get(sender) != message:
                self.cards[sender] = message
                self._forget_offer()
            case Ready() if self.offer is not None and message.ident == self.offer.ident:
                self._ready.add(sender)
            case Unfit() if self.offer is not None and message.ident == self.offer.ident:
                self.unfit[sender] = message.reason

    def gone(self, nodeid: NodeId) -> None:
        """The command of that node has ended: what it has on its disk counts no more."""
        self.cards.pop(nodeid, None)
        self._forget_offer()

    def next_offer(self) -> Offer | None:
        """What is to be offered to all now."""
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
