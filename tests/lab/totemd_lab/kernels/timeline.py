"""What the emulated hosts report, kept outside them and in one order."""

import re
import threading
import time
from bisect import bisect_left
from pathlib import Path
from typing import NamedTuple


class Line(NamedTuple):
    at: float
    """The time.monotonic() of its arrival."""
    host: str
    source: str
    """A serial port, "console", "qemu", or "lab" for what was done to the host."""
    text: str


class Timeline:
    """Lines from any thread, in memory and in a file."""

    def __init__(self, path: Path) -> None:
        self._lines: list[Line] = []
        self._lock, self._file, self._began = threading.Lock(), path.open("w", buffering=1), time.monotonic()

    def add(self, host: str, source: str, text: str) -> None:
        with self._lock:
            self._lines.append(line := Line(time.monotonic(), host, source, text))
            self._file.write(f"{line.at - self._began:7.2f} {host} {source}: {text}\n")

    def find(self, host: str, source: str, text: str = "", since: float = 0.0) -> list[Line]:
        """Return the lines that match three regular expressions."""
        hosts, sources, texts = re.compile(host), re.compile(source), re.compile(text)
        return [
            line
            for line in self._lines[bisect_left(self._lines, (since,)) :]
            if sources.match(line.source) and hosts.match(line.host) and texts.search(line.text)
        ]

    def close(self) -> None:
        self._file.close()
