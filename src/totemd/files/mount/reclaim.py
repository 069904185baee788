"""Makes the kernel forget the inodes of files that other nodes have removed.

The kernel keeps a name until it is looked up again or memory runs short, and the FUSE server has to keep its inode as
long. Reconfiguring a file system, even without a change, drops all names that are not in use. That takes privileges,
so the server asks the supervisor through a pipe.

FUSE_NOTIFY_INVAL_ENTRY would wait for the directory's lock, which a request can hold. A server that was killed at that
moment would never exit.
"""

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.files.mount.mountpoint import FILES, Log, mounted_source
from totemd.host.portability import system_call, system_result

# From fspick(2) and fsconfig(2), which glibc wraps only since 2.36.
_SYS_FSCONFIG: Final = 431
_SYS_FSPICK: Final = 433
_AT_FDCWD: Final = -100
_FSPICK_CLOEXEC: Final = 1
_FSCONFIG_CMD_RECONFIGURE: Final = 7

_PIPE_BYTES: Final = 65536


class Reclaimer:
    """Create this in the supervisor, before the fork."""

    def __init__(self, directory: Path, log: Log) -> None:
        self._directory = directory
        self._log = log
        self._has_warned = False
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._writer, False)
        self._thread = threading.Thread(target=self._serve, daemon=True)

    def request(self) -> None:
        """In the FUSE server: ask the supervisor, without waiting."""
        with suppress(BlockingIOError):
            os.write(self._writer, b"1")

    def start(self) -> None:
        """In the supervisor, after the fork: begin to answer requests."""
        # Reconfiguring waits for the server to write dirty pages, and the main thread must stay able to kill it.
        self._thread.start()

    def _serve(self) -> None:
        while os.read(self._reader, _PIPE_BYTES):
            self._reclaim()
        os.close(self._reader)

    def _reclaim(self) -> None:
        try:
            if mounted_source(self._directory) == FILES:
                self._reconfigure()
        except OSError as error:
            if not self._has_warned:
                self._log("warning", f"cannot free the memory of removed files in {self._directory}: {error.strerror}")
            self._has_warned = True

    def _reconfigure(self) -> None:
        context = system_result("syscall", _SYS_FSPICK, _AT_FDCWD, os.fsencode(self._directory), _FSPICK_CLOEXEC)
        try:
            system_call("syscall", _SYS_FSCONFIG, context, _FSCONFIG_CMD_RECONFIGURE, None, None, 0)
        finally:
            os.close(context)

    def close(self) -> None:
        """Close the pipe, which ends the thread."""
        if self._thread.ident is None:
            os.close(self._reader)
        os.close(self._writer)
