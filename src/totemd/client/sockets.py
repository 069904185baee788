"""Creates the Unix socket through which the client library connects to totemd or totemd-files."""

import socket


def new_socket(buffer_bytes: int) -> socket.socket:
    """Return an unconnected Unix socket with a send buffer of `buffer_bytes` (0: default), capped by the kernel's
    limit.
    """
    made = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    if buffer_bytes:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
    return made
