"""Creation of a client's Unix socket."""

import socket


def new_socket(buffer_bytes: int) -> socket.socket:
    """Return an unconnected socket with the given send buffer size, capped by the host's limit. 0 keeps the default."""
    made = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    if buffer_bytes:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
    return made
