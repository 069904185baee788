"""Rescues files that the FUSE mount could not write to the cluster, by saving them in a local directory.

The mount writes ("commits") a file to the cluster at close(2). Shells and many other programs ignore an error from
close(2), so the content would otherwise be lost.
"""

import os
import re
import time
from collections import Counter
from collections.abc import Callable
from itertools import count
from pathlib import Path
from threading import Lock, Thread
from typing import Final

from totemd.client.records import as_map
from totemd.client.requests import Request
from totemd.errors import printable
from totemd.files.core.entry import PRIVATE
from totemd.files.mount.calls import StoreCalls
from totemd.files.mount.owners import ROOT
from totemd.files.rescued import note_path
from totemd.host.paths import path_is_file

BYTES_MAX: Final = 128 * 1024 * 1024
"""Maximum total size of root's rescued files, and also of those of all other users together."""
FILES_MAX: Final = 1000
"""Maximum number of root's rescued files, and also of those of all other users together."""

REPORT_S: Final = 10.0
"""Minimum seconds between reports of failed file commits to the cluster's event history; also the retry interval."""

REPORT_TRIES: Final = 8640

_SHOWN_MAX: Final = 250
"""Maximum length, in characters, of the path and of the error text in the report of a failed file commit."""

_UID_IN_NAME: Final = re.compile(r"[^-]+-[0-9]+-[0-9]+\.uid([0-9]{1,10})-")

_numbers: Final = count(1)


class Rescue:
    """Keeps local copies of files that could not be written to the cluster, and reports each failure. Thread-safe."""

    # The mount writes these files itself, because the totemd-files server may be down.

    def __init__(self, calls: StoreCalls, log: Callable[[str, str], None]) -> None:
        self._calls = calls
        self._log = log
        self._directory: Path | None = None
        self._lock = Lock()
        # It makes shutdown wait for a report that is in progress.
        self._sending = Lock()
        """A mutex that is held while a report of failed writes is being sent."""
        self._first = ""
        """A description of the oldest failure to write a file to the cluster that has not been reported yet.

        Failures are reported in batches to the cluster's event history, and this is the text for the next report.
        """
        self._unreported = 0
        """The number of failed commits that have not been reported to the event history yet."""
        self._is_reporting = False

    def prepare(self) -> None:
        """Ask totemd-files for the local directory in which to save files that cannot be written to the cluster.

        Call this before accepting writes, because totemd-files may be down by the time a write fails.
        """
        if self._directory is None:
            self._directory = Path(self._calls.ask(Request("files_rescue_directory", {}, as_map))["directory"])

    def save(self, path: str, data: bytes, reason: str, uid: int = ROOT) -> None:
        """Save `data`, which the user `uid` wrote and which could not be committed to `path`, in a local file.

        The local file's name is reported in the log, in the cluster's event history and in an alert.
        """
        # More users can read the history than /private.
        is_private = path.startswith(f"/{PRIVATE}/")
        with self._lock:
            try:
                target = self._write(PRIVATE if is_private else path.rpartition("/")[2], data, uid)
                outcome = f"the unwritten data is saved in {printable(str(target))}"
            except OSError as error:
                outcome = f"the file's new content is lost: cannot save a copy in {self._directory}: {error.strerror}"
            else:
                self._note(target, path)
            self._log("error", f"cannot commit {printable(path)} ({printable(reason)}); {outcome}")
            if not self._unreported:
                what = f"{printable(path)[-_SHOWN_MAX:]} ({printable(reason)[:_SHOWN_MAX]})"
                file = f"a file in /{PRIVATE}" if is_private else what
                self._first = f"could not commit {file}; {outcome}"
            self._unreported += 1
            if not self._is_reporting:
                self._is_reporting = True
                Thread(target=self._keep_reporting, daemon=True).start()

    def _note(self, target: Path, path: str) -> None:
        try:
            note_path(target, path)
        except OSError as error:
            self._log("warning", f"`totemctl files erase` will not find {printable(str(target))}: {error.strerror}")

    def _write(self, name: str, data: bytes, uid: int) -> Path:
        directory = self._directory
        assert directory is not None
        directory.mkdir(mode=0o700, exist_ok=True)
        for removed in _prune(directory, len(data), uid):
            self._log(
                "warning",
                f"removed {printable(str(removed))}, an old saved copy of a failed write, "
                "because the rescue directory has reached its size or file count limit",
            )
        stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        target = directory / f"{stamp}-{os.getpid()}-{next(_numbers):06}.uid{uid}-{name[-50:]}"
        with open(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        for above in (directory, directory.parent):
            descriptor = os.open(above, os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)
        return target

    def _keep_reporting(self) -> None:
        for _ in range(REPORT_TRIES):
            self.report()
            time.sleep(REPORT_S)
            with self._lock:
                if not self._unreported:
                    self._is_reporting = False
                    return
        self._is_reporting = False

    def report(self) -> None:
        """Tell totemd-files about the files that this mount has failed to write to the cluster since the last report.

        totemd-files adds the report to the cluster's event history. If sending fails, the report is kept for a retry.
        """
        with self._sending:
            self._send()

    def _send(self) -> None:
        with self._lock:
            first, number = self._first, self._unreported
            self._unreported = 0
        if not number:
            return
        text = first
        if number > 1:
            text += f"; {number} writes to the cluster failed in total, see the log of totemd-files-mount"
        try:
            self._calls.ask(Request("files_rescued", {"text": text}, as_map))
        except OSError:
            with self._lock:
                self._first = first
                self._unreported += number


def _prune(directory: Path, new_bytes: int, uid: int) -> list[Path]:
    """Delete old rescued files as needed to make room for a new one of the user `uid`. Return the deleted paths.

    Root has limits of its own. Among the other users, the one who holds the most loses the oldest file.
    """
    copies: dict[int, list[tuple[Path, int]]] = {}
    """The paths and sizes by user, newest first."""
    numbers = Counter({uid: 1})
    sizes = Counter({uid: new_bytes})
    for target in sorted(directory.iterdir(), reverse=True):
        named = _UID_IN_NAME.match(target.name)
        user = int(named[1]) if named else ROOT
        if (user == ROOT) == (uid == ROOT) and path_is_file(target):
            size = target.stat().st_size
            copies.setdefault(user, []).append((target, size))
            numbers[user] += 1
            sizes[user] += size
    removed = []
    while copies and (numbers.total() > FILES_MAX or sizes.total() > BYTES_MAX):
        held = numbers if numbers.total() > FILES_MAX else sizes
        user = max(copies, key=lambda one: (held[one], one == uid))
        target, size = copies[user].pop()
        if not copies[user]:
            del copies[user]
        numbers[user] -= 1
        sizes[user] -= size
        target.unlink()
        removed.append(target)
    return removed
