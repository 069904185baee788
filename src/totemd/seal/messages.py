"""The control messages inside encrypted datagrams (chapter "Sealed datagrams", section "The handshake").

Fields are little-endian. Trailing bytes are ignored, so that later versions can extend a message.
"""

from collections.abc import Callable
from enum import IntEnum
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record
from totemd.seal.verdict import ADMITTED, REASON_OF_CODE, Verdict

NONCE_SIZE: Final = 16
NAME_SIZE_MAX: Final = 255
TEXT_SIZE_MAX: Final = 400
"""Maximum size in bytes of each of the two texts in a rejection message: the problem and its remedy."""
CONTROL_SIZE_MAX: Final = 1200
"""The maximum payload, in bytes, of a datagram that transfers the configuration to an outdated node.

It is small enough for any network's MTU.
"""

_CREDENTIALS: Final = Struct("<16s16sIQ16sIB")
_RUN: Final = Struct("<B8sQQQ")
_PROGRESS: Final = Struct("<QQ")
_EXTENDED: Final = 1
"""The first byte of the optional fields at the end of credentials and of a ruling."""
_RULING: Final = Struct("<16s16sBH")


class MessageType(IntEnum):
    """The type code in the first byte of an authentication handshake or configuration transfer message."""

    HELLO = 1
    CHALLENGE = 2
    RESPONSE = 3
    RULING = 4
    BODY = 5


@record
class Progress:
    """How far a node's disk has come. Neither number ever falls, so a snapshot has no more than its original."""

    version: int
    """The configuration's version, less the changes that only moved nodes to other addresses."""
    served_ms: int
    """The time with quorum, over all runs."""


@record
class Run:
    """One run of a daemon: its random id, its age, and for how long it has had quorum without interruption."""

    daemon: bytes
    uptime_ms: int
    quorate_ms: int
    stored_ring_seq: int = 0
    """The ring number that the daemon found on its disk. All its rings have higher numbers."""
    progress: Progress | None = None
    """None if the sender has omitted it."""


@record
class Credentials:
    """The identity and configuration that a node presents when it authenticates.

    `uuid` is all zeros outside a managed cluster. `config_digest` is a hash of the configuration's settings, and
    `features` is a bit mask of optional features.
    """

    cluster_id: bytes
    uuid: bytes
    nodeid: NodeId
    name: str
    config_version: int
    config_digest: bytes
    features: int
    run: Run | None = None
    """None outside a managed cluster."""


@record
class Hello:
    """The message that a node sends at startup, to prompt the other nodes to begin an authentication handshake."""


@record
class Challenge:
    """A request to authenticate. Echoing the fresh `nonce` proves that the response is not a replay."""

    nonce: bytes


@record
class Response:
    """The reply to an authentication request, with the echoed `nonce` and the sender's credentials."""

    # The reply proves freshness only from its own packet counter on. The receiver therefore rejects as replays all
    # packets that the sender encrypted earlier.

    nonce: bytes
    credentials: Credentials


@record
class Ruling:
    """The result of a handshake: the sender admits or rejects the recipient.

    `session` is the recipient's session id. `nonce` identifies the handshake.
    """

    session: bytes
    nonce: bytes
    verdict: Verdict


@record
class Body:
    """A message of the protocol by which an outdated node downloads the cluster configuration.

    This module treats `data` as opaque.
    """

    data: bytes


type Message = Hello | Challenge | Response | Ruling | Body


def encode_credentials(credentials: Credentials) -> bytes:
    """Encode a node's identity and configuration version for the handshake. An overlong node name is truncated."""
    name, run = _cut(credentials.name, NAME_SIZE_MAX), credentials.run
    return (
        _CREDENTIALS.pack(
            credentials.cluster_id, credentials.uuid, credentials.nodeid, credentials.config_version,
            credentials.config_digest, credentials.features, len(name),
        )
        + name
        + (b"" if run is None else _encode_run(run))
    )  # fmt: skip


def _encode_run(run: Run) -> bytes:
    progress = b"" if run.progress is None else _PROGRESS.pack(run.progress.version, run.progress.served_ms)
    return _RUN.pack(_EXTENDED, run.daemon, run.uptime_ms, run.quorate_ms, run.stored_ring_seq) + progress


def _decode_run(data: bytes) -> Run | None:
    if len(data) < _RUN.size or data[0] != _EXTENDED:
        return None
    _, daemon, uptime_ms, quorate_ms, stored_ring_seq = _RUN.unpack_from(data)
    progress = Progress(*_PROGRESS.unpack_from(data, _RUN.size)) if len(data) >= _RUN.size + _PROGRESS.size else None
    return Run(daemon, uptime_ms, quorate_ms, stored_ring_seq, progress)


def decode_credentials(data: bytes) -> Credentials:
    """Decode a peer's identity and configuration version from its handshake. Raise BadPacket if they are malformed."""
    if len(data) < _CREDENTIALS.size:
        raise BadPacket(
            "control message truncated",
            f"the peer's credentials have {len(data)} bytes, expected at least {_CREDENTIALS.size}",
        )
    cluster_id, uuid, nodeid, version, digest, features, length = _CREDENTIALS.unpack_from(data)
    name = _text(data, _CREDENTIALS.size, length)
    run = _decode_run(data[_CREDENTIALS.size + length :])
    return Credentials(cluster_id, uuid, nodeid, name, version, digest, features, run)


def encode_message(message: Message) -> bytes:
    """Serialize a handshake or configuration transfer message. The caller encrypts the result."""
    if isinstance(message, Hello):
        return bytes((MessageType.HELLO,))
    if isinstance(message, Challenge):
        return bytes((MessageType.CHALLENGE,)) + message.nonce
    if isinstance(message, Response):
        return bytes((MessageType.RESPONSE,)) + message.nonce + encode_credentials(message.credentials)
    if isinstance(message, Ruling):
        verdict = message.verdict
        text, remedy = _cut(verdict.text, TEXT_SIZE_MAX), _cut(verdict.remedy, TEXT_SIZE_MAX)
        code = 0 if verdict.reason is None else verdict.reason.code
        head = _RULING.pack(message.session, message.nonce, code, len(text))
        evidence = verdict.evidence and bytes((_EXTENDED,)) + _sized(verdict.evidence)
        return bytes((MessageType.RULING,)) + head + text + _sized(remedy) + evidence
    return bytes((MessageType.BODY,)) + message.data


def decode_message(data: bytes) -> Message:
    """Parse a decrypted handshake or configuration transfer message. Raise BadPacket if it is malformed."""
    decode = _DECODERS.get(data[0]) if data else None
    if decode is None:
        raise BadPacket("unknown control message", data[:1].hex())
    return decode(data[1:])


def _decode_hello(_: bytes) -> Hello:
    return Hello()


def _decode_challenge(data: bytes) -> Challenge:
    return Challenge(_nonce(data))


def _decode_response(data: bytes) -> Response:
    return Response(_nonce(data), decode_credentials(data[NONCE_SIZE:]))


def _decode_ruling(data: bytes) -> Ruling:
    if len(data) < _RULING.size:
        raise BadPacket(
            "control message truncated",
            f"the peer's handshake result has {len(data)} bytes, expected at least {_RULING.size}",
        )
    session, nonce, code, length = _RULING.unpack_from(data)
    if code != 0 and code not in REASON_OF_CODE:
        raise BadPacket(
            "ruling for an unknown reason",
            text=f"a peer rejected this node's handshake for an unknown reason (unrecognized rejection code {code})",
        )
    text = _text(data, _RULING.size, length)
    remedy_at = _RULING.size + length + 2
    if len(data) < remedy_at:
        raise BadPacket("control message truncated", "the peer's reply to this node's handshake is truncated")
    length = int.from_bytes(data[remedy_at - 2 : remedy_at], "little")
    remedy, rest = _text(data, remedy_at, length), data[remedy_at + length :]
    evidence = rest[3 : 3 + int.from_bytes(rest[1:3], "little")] if rest and rest[0] == _EXTENDED else b""
    return Ruling(session, nonce, ADMITTED if code == 0 else Verdict(REASON_OF_CODE[code], text, remedy, evidence))


_DECODERS: Final[dict[int, Callable[[bytes], Message]]] = {
    MessageType.HELLO: _decode_hello,
    MessageType.CHALLENGE: _decode_challenge,
    MessageType.RESPONSE: _decode_response,
    MessageType.RULING: _decode_ruling,
    MessageType.BODY: Body,
}


def _nonce(data: bytes) -> bytes:
    if len(data) < NONCE_SIZE:
        raise BadPacket(
            "control message truncated", f"the handshake nonce has {len(data)} bytes, expected {NONCE_SIZE}"
        )
    return data[:NONCE_SIZE]


def _text(data: bytes, start: int, length: int) -> str:
    """Decode a UTF-8 text field of a handshake message. Raise BadPacket if the field is truncated or invalid."""
    if len(data) < start + length:
        raise BadPacket(
            "control message truncated",
            f"a text field in the peer's handshake has {len(data) - start} bytes, expected {length}",
        )
    try:
        return data[start : start + length].decode()
    except UnicodeDecodeError:
        raise BadPacket(
            "text of a control message is not UTF-8", text="a text field in the peer's handshake is not UTF-8"
        ) from None


def _sized(data: bytes) -> bytes:
    return len(data).to_bytes(2, "little") + data


def _cut(text: str, size: int) -> bytes:
    return text.encode("utf-8", "replace")[:size].decode("utf-8", "ignore").encode()
