"""The socket of a client, before it is connected."""

import socket


def new_socket(buffer_bytes: int) -> socket.socket:
    """With so much room for what is sent, as far as the machine allows; 0: the usual."""
    made = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    if buffer_bytes:
        made.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, buffer_bytes)
    return made
