"""Length-prefixed frames over TLS with a pinned certificate, as used to join a cluster and to talk to a witness."""

import errno
import socket
import ssl
from hashlib import sha256

from totemd.errors import BadPacket
from totemd.managed.join.messages import LENGTH_SIZE


def pinning_context() -> ssl.SSLContext:
    """Return a TLS client context that accepts any certificate. Check the server with `is_pinned` before sending."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context


def is_pinned(certificate: bytes | None, fingerprint: bytes) -> bool:
    """Return whether a server's DER certificate has the expected SHA-256 fingerprint."""
    return certificate is not None and sha256(certificate).digest() == fingerprint


def frame_size(prefix: bytes, size_max: int) -> int:
    """Decode a frame's length prefix. Raise BadPacket if the length exceeds `size_max`."""
    size = int.from_bytes(prefix, "big")
    if size > size_max:
        raise BadPacket("oversized message", f"{size} bytes, expected at most {size_max}")
    return size


def receive_frame(connection: socket.socket, size_max: int) -> bytes:
    """Read one frame from a blocking socket and return its body. Raises BadPacket, or OSError (also at end of file)."""
    return _receive_exactly(connection, frame_size(_receive_exactly(connection, LENGTH_SIZE), size_max))


def _receive_exactly(connection: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        part = connection.recv(min(65536, size - len(data)))
        if not part:
            raise ConnectionResetError(errno.ECONNRESET, "the peer closed the connection")
        data += part
    return bytes(data)
