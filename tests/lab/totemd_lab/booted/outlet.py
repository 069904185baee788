"""A switched outlet for a booted host, in the form of the file that fence_dummy reads and writes."""

import fcntl
import signal
import threading
from pathlib import Path

from totemd_lab.booted.node import BootedNode

INSTALL_AGENT = "mkdir -p /usr/local/sbin && ln -sf /usr/sbin/fence_dummy /usr/local/sbin/fence_lab"
"""fence_dummy is refused, since it only writes a file. In the lab that file is a switch, and its agent is fence_lab."""


def install_agent(node: BootedNode) -> None:
    node.must("sh", "-c", INSTALL_AGENT)


class Outlet:
    """`file` says "on". A lease holds up whoever opens it for writing, until the host has lost its power."""

    def __init__(self, node: BootedNode, file: Path) -> None:
        file.write_text("on")
        self.switched_off = False
        self._node, self._file, self._closed = node, file.open(), threading.Event()
        # The default signal for a broken lease would end this process.
        fcntl.fcntl(self._file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(self._file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        self._thread = threading.Thread(target=self._watch, daemon=True)
        self._thread.start()

    def _watch(self) -> None:
        with self._file:
            while not self._closed.wait(0.05):
                if fcntl.fcntl(self._file, fcntl.F_GETLEASE) != fcntl.F_RDLCK:
                    self.switched_off = True
                    self._node.connect("")
                    self._node.kill()
                    return

    def close(self) -> None:
        self._closed.set()
        self._thread.join()
