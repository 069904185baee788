"""Stands in for QEMU: it answers the monitor commands that a save and a resume need. Its guest only has a memory.

    python qemu_model.py -chardev socket,...,fd=N,... [-incoming defer] ... DISK MEMORY

A boot fills the memory with random bytes. Whenever the guest begins to run, its memory is copied to the file MEMORY.
"""

import json
import os
import re
import socket
import sys
from pathlib import Path

MEMORY_BYTES = 3_000_000
IDLE_MAX_S = 300


class Model:
    def __init__(self, disk: str, shown: Path, *, incoming: bool) -> None:
        self.disk, self.shown = disk, shown
        self.memory, self.status, self.stream = b"", "inmigrate", -1
        if not incoming:
            # Repeated, so that a saved state can be compressed.
            self.memory = os.urandom(1000) * (MEMORY_BYTES // 1000)
            self.execute("cont")

    def serve(self, monitor: socket.socket) -> None:
        monitor.sendall(b'{"QMP": {}}\n')
        while (received := socket.recv_fds(monitor, 65536, 1))[0]:
            command = json.loads(received[0])["execute"]
            if command == "getfd":
                (self.stream,) = received[1]
            # The model keeps no descriptor by name.
            reply = {"error": {"desc": "not found"}} if command == "closefd" else {"return": self.answer(command)}
            monitor.sendall(json.dumps(reply).encode() + b"\n")
            self.execute(command)

    def answer(self, command: str) -> object:
        return {
            "query-status": {"status": self.status},
            "query-version": {"qemu": {"major": 7, "minor": 2}},
            "query-named-block-nodes": [{"file": self.disk, "ro": False, "drv": "raw"}],
            "query-accelerators": {"enabled": "tcg"},
            "query-kvm": {"enabled": False},
            "human-monitor-command": "",
            "query-block": [
                {"device": "disk", "removable": False, "inserted": {"ro": False, "image": {"filename": self.disk}}}
            ],
            "query-cpus-fast": [{"target": "model"}],
            "qom-get": "model-machine",
            "query-migrate": {"status": "completed"},
        }.get(command, {})

    def execute(self, command: str) -> None:
        match command:
            case "cont":
                self.status = "running"
                partial = self.shown.with_suffix(".new")
                partial.write_bytes(self.memory)
                partial.replace(self.shown)
            case "stop":
                self.status = "paused"
            case "migrate":
                with open(self.stream, "wb") as stream:
                    stream.write(self.memory)
            case "migrate-incoming":
                with open(self.stream, "rb") as stream:
                    self.memory = stream.read()
            case "quit" | "system_powerdown":
                sys.exit()


def main() -> None:
    # A resume adds the machine type at the end.
    *options, disk, shown = sys.argv[1 : sys.argv.index("-machine") if "-machine" in sys.argv else None]
    model = Model(disk, Path(shown), incoming="-incoming" in options)
    with socket.socket(fileno=int(re.findall(r",fd=(\d+)", " ".join(options))[0])) as listener:
        listener.settimeout(IDLE_MAX_S)
        while True:
            with listener.accept()[0] as monitor:
                model.serve(monitor)


if __name__ == "__main__":
    main()
