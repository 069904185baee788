"""The file in which totemd-web tells the daemon when its certificate expires. Its other directories are private."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.errors import MachineError
from totemd.host.state import read_file, replace_file

FILE: Final = Path("/var/cache/totemd-web/expiry")


def publish_expiry(unix_time: int | None) -> None:
    """Update the file, if this process is the systemd unit. None stands for no certificate."""
    if os.environ.get("CACHE_DIRECTORY") == str(FILE.parent) and unix_time != published_expiry():
        with suppress(MachineError, OSError):
            # On a full disk, no time is better than that of the previous certificate.
            FILE.unlink(missing_ok=True)
            if unix_time is not None:
                replace_file(FILE, b"%d" % unix_time, 0o644)


def published_expiry() -> int | None:
    """Return the Unix time in the file, or None."""
    with suppress(MachineError, OSError, ValueError):
        if FILE.is_file() and not FILE.is_symlink():
            return int(read_file(FILE, 12) or b"")
    return None
