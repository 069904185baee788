"""The file in which totemd-web tells the daemon why it has failed. It looks alive while systemd keeps restarting it."""

import os
import time
from contextlib import suppress
from typing import Final

from totemd.errors import MachineError
from totemd.host.state import replace_file
from totemd.host.web import expiry

FILE: Final = expiry.FILE.with_name("failure")
VALID_S: Final = 60.0
"""Each restart renews the file. An older one is from a unit that has been stopped."""
BYTES_MAX: Final = 300


def publish_failure(error: str) -> None:
    """Update the file, if this process is the systemd unit. An empty `error` removes it."""
    if os.environ.get("CACHE_DIRECTORY") == str(FILE.parent):
        with suppress(MachineError, OSError):
            if error:
                replace_file(FILE, error.encode(errors="replace"), 0o644)
            else:
                FILE.unlink()


def published_failure() -> str:
    """Return the recent error, or ""."""
    # The file belongs to a less trusted user, whose link must not make the daemon publish a key.
    with suppress(OSError), open(FILE, "rb", opener=_open_untrusted) as file:
        if abs(time.time() - os.fstat(file.fileno()).st_mtime) < VALID_S:
            return os.read(file.fileno(), BYTES_MAX).decode(errors="replace")
    return ""


def _open_untrusted(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
