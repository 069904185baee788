"""The lab's own connection to a QEMU. It shares no code with the product."""

import json
import select
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any

from totemd_lab.places import SLOWNESS, LabError


class Monitor:
    """A QMP client."""

    def __init__(self, path: Path) -> None:
        self._socket = socket.socket(socket.AF_UNIX)
        self._socket.settimeout(20 * SLOWNESS)
        self._socket.connect(str(path))
        self._partial_line = b""
        self._replies: list[dict[str, Any]] = []
        self._events: list[str] = []
        self.ask("qmp_capabilities")

    def close(self) -> None:
        self._socket.close()

    def ask(self, command: str, arguments: dict[str, object] | None = None) -> Any:
        """Run a command, and return its result."""
        self._socket.sendall(json.dumps({"execute": command, "arguments": arguments or {}}).encode())
        while not self._replies:
            if not self._receive():
                raise LabError(f"QEMU has exited during {command}")
        reply = self._replies.pop()
        if "error" in reply:
            raise LabError(f"QEMU refuses {command}: {reply['error']}")
        return reply["return"]

    def events(self) -> list[str]:
        """Return the events so far, without waiting. That of a migration is named by its status."""
        while select.select([self._socket], [], [], 0)[0] and self._receive():
            pass
        return self._events

    def _receive(self) -> bool:
        data = b""
        with suppress(ConnectionError):
            data = self._socket.recv(1 << 16)
        *lines, self._partial_line = (self._partial_line + data).split(b"\n")
        for message in map(json.loads, lines):
            if message.get("event") == "MIGRATION":
                self._events.append(message["data"]["status"])
            elif "event" in message:
                self._events.append(message["event"])
            elif "QMP" not in message:
                self._replies.append(message)
        return bool(data)
