"""Tests a mount end to end, and tells the local store, whose health reports carry the result to all nodes.

Only the mount's own supervisor does this, in one thread. A process that waits for a hung FUSE server cannot even be
killed, but the supervisor frees itself by ending that server.
"""

import os
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final, Self

from totemd.client import Files, open_files
from totemd.client.errors import Refused, TotemdClientError
from totemd.client.records import as_map
from totemd.client.requests import Request
from totemd.errors import printable
from totemd.files.core.mount_terms import MOUNT_PATH_MAX, MOUNT_PROBE_S
from totemd.files.mount.mountpoint import FILES, mounted_source

UNIT: Final = "totemd-files-mount.service"
TELL_S: Final = 1.0


class MountProbe:
    """On exit from its `with` block, it reports that the mount has stopped, and why."""

    def __init__(self, directory: Path, socket: str) -> None:
        self._directory = directory
        self._socket = socket
        self._is_unit = False
        with suppress(OSError):
            self._is_unit = f"/{UNIT}\n" in Path("/proc/self/cgroup").read_text()
        self._store: Files | None = None
        self._has_started = False
        self._stopped = threading.Event()
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        # A failed attempt by hand says nothing about a mount that is already there.
        if self._has_started or self._is_unit:
            self._tell("stopped", "" if error is None else str(error))
        if self._store is not None:
            self._store.close()

    def start(self) -> None:
        """Begin to test the mount. Call this after the fork of the server."""
        self._has_started = True
        threading.Thread(target=self._run, daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def _run(self) -> None:
        # A test keeps the mount busy for as long as it waits, so none is made while the store is away.
        is_heard = self._tell("answers")
        while not self._stopped.wait(MOUNT_PROBE_S):
            error = self._test() if is_heard else ""
            is_heard = self._tell("failed" if error else "answers", error)

    def _test(self) -> str:
        try:
            if mounted_source(self._directory) != FILES:
                return "it has been detached, or another file system covers it"
            # The kernel caches no part of this, and the server asks the store.
            os.statvfs(self._directory)
        except OSError as error:
            return error.strerror or str(error)
        return ""

    def _tell(self, state: str, error: str = "") -> bool:
        """Return whether the store has accepted the report."""
        path = printable(str(self._directory))[:MOUNT_PATH_MAX]
        arguments = {"path": path, "state": state, "unit": self._is_unit, "error": printable(error)}
        with self._lock:
            if self._stopped.is_set() and state != "stopped":
                return False
            try:
                self._store = self._store or open_files(self._socket, name="mount probe", timeout_s=TELL_S)
                self._store.call(Request("files_mounted", arguments, as_map), timeout_s=TELL_S)
            except Refused:
                return False
            except TotemdClientError, OSError:
                if self._store is not None:
                    self._store.close()
                self._store = None
                return False
        return True
