"""A minimal client for single requests on the native socket."""

import socket
import struct
from pathlib import Path
from typing import Any

import msgpack


def status(path: Path, timeout_s: float = 2.0) -> dict[str, Any] | None:
    """Return the node's status, or None if the daemon does not answer."""
    return ask(path, "status", timeout_s)


def ask(path: Path, request: str, timeout_s: float = 2.0) -> dict[str, Any] | None:
    """Send a request without arguments; return its result, or None on timeout or error."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(timeout_s)
            connection.connect(str(path))
            _send(connection, {"hello": {"protocol": 1, "client": "lab"}})
            _receive(connection)
            _send(connection, {"id": 1, "do": request})
            while True:
                frame = _receive(connection)
                if frame.get("id") == 1:
                    answer: dict[str, Any] | None = frame.get("ok")
                    return answer
    except OSError:
        return None


def _send(connection: socket.socket, frame: dict[str, Any]) -> None:
    data = msgpack.packb(frame)
    connection.sendall(struct.pack(">I", len(data)) + data)


def _receive(connection: socket.socket) -> dict[str, Any]:
    (size,) = struct.unpack(">I", _receive_exactly(connection, 4))
    frame: dict[str, Any] = msgpack.unpackb(_receive_exactly(connection, size))
    return frame


def _receive_exactly(connection: socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        piece = connection.recv(size - len(data))
        if not piece:
            raise ConnectionError("closed")
        data += piece
    return data
