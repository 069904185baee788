"""The two messages of the questions service. Each is a msgpack array of its fields, to which a release may append."""

from contextlib import suppress
from dataclasses import astuple
from typing import Final

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.record import record
from totemd.services.base import ServiceId
from totemd.services.questions.topics import DATA_BYTES_MAX, TIMEOUT_MAX_S
from totemd.wire.service import SERVICE_HEADER_SIZE, encode_service_header

ASK_FUNCTION: Final = 0
REPLY_FUNCTION: Final = 1
WORD_MAX: Final = 64
TEXT_MAX: Final = 1000

type Ident = tuple[int, int]
"""The sequence number of the ring in which a question was asked, and the asker's count of its questions."""


@record
class Ask:
    """A question to `nodes`, with the name and role of its caller."""

    ident: Ident
    topic: str
    nodes: tuple[NodeId, ...]
    timeout_ms: int
    name: str
    role: str
    data: bytes


@record
class Reply:
    """An answer to the node `asker`."""

    ident: Ident
    topic: str
    asker: NodeId
    data: bytes
    failure: str
    text: str


def encode(message: Ask | Reply) -> bytes:
    """Return the message with its service header."""
    body: bytes = msgpack.packb(astuple(message), unicode_errors="replace")
    function = ASK_FUNCTION if isinstance(message, Ask) else REPLY_FUNCTION
    return encode_service_header(ServiceId.QUESTIONS, function, SERVICE_HEADER_SIZE + len(body)) + body


def unpack_or_none(data: bytes) -> object:
    """Decode msgpack data from a member, or return None if it is invalid."""
    # msgpack raises many exception types.
    with suppress(Exception):
        return msgpack.unpackb(data, max_ext_len=0)
    return None


def decode(function: int, message: bytes) -> Ask | Reply:
    """Raise BadPacket if the message is invalid."""
    match unpack_or_none(message[SERVICE_HEADER_SIZE:]):
        case [[int(ring), int(count)], str(topic), list(nodes), int(timeout_ms), str(name), str(role), bytes(data), *_]:
            is_sound = 0 <= timeout_ms <= TIMEOUT_MAX_S * 1000 and all(type(each) is int for each in nodes)
            if function == ASK_FUNCTION and is_sound and _fit(data, topic, name, role):
                return Ask((ring, count), topic, tuple(nodes), timeout_ms, name, role, data)
        case [[int(ring), int(count)], str(topic), int(asker), bytes(data), str(failure), str(text), *_]:
            if function == REPLY_FUNCTION and len(text) <= TEXT_MAX and _fit(data, topic, failure):
                return Reply((ring, count), topic, asker, data, failure, text)
    raise BadPacket("question damaged", "a member sent an invalid question or answer")


def _fit(data: bytes, *words: str) -> bool:
    return len(data) <= DATA_BYTES_MAX and max(map(len, words)) <= WORD_MAX
