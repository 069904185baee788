"""libqb message headers, and fields common to all services (protocol/, chapter "Library messages").

Integers are in host byte order, because the messages never leave the host.
"""

from struct import Struct
from typing import Final

from totemd.errors import Code
from totemd.ids import RingId

REQUEST_HEADER: Final = Struct("=i4xi4x")
"""The header of a libqb request: the request id and the size of the whole message."""
RESPONSE_HEADER: Final = Struct("=i4xi4xi4x")
"""The header of a libqb response or event: its id, the size of the whole message, and the error code."""
RING_ID: Final = Struct("=I4xQ")
"""The binary layout of a ring id in libqb messages: the representative's node id and the ring sequence number."""


def response(ident: int, code: Code = Code.OK, body: bytes = b"") -> bytes:
    """Encode a response or an event: the header followed by `body`."""
    return RESPONSE_HEADER.pack(ident, RESPONSE_HEADER.size + len(body), code) + body


def ring_id(ring: RingId) -> bytes:
    """Encode a ring id as a field of 16 bytes."""
    return RING_ID.pack(ring.rep, ring.seq)
