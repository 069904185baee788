"""The files in which totemd-web tells the daemon when its certificate expires. Its other directories are private."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.errors import MachineError
from totemd.host.paths import path_is_file, path_is_symlink
from totemd.host.state import read_file, replace_file

FILE: Final = Path("/var/cache/totemd-web/expiry")
LIFETIME_FILE: Final = FILE.with_name("lifetime")


def publish_expiry(unix_time: int | None, lifetime_s: int | None = None) -> None:
    """Update the files, if this process is the systemd unit. None stands for no certificate."""
    _publish(LIFETIME_FILE, lifetime_s)
    _publish(FILE, unix_time)


def _publish(file: Path, seconds: int | None) -> None:
    if os.environ.get("CACHE_DIRECTORY") == str(file.parent) and seconds != _published(file):
        with suppress(MachineError, OSError):
            # On a full disk, no time is better than that of the previous certificate.
            file.unlink(missing_ok=True)
            if seconds is not None:
                replace_file(file, b"%d" % seconds, 0o644)


def published_expiry() -> int | None:
    """Return the Unix time in the file, or None."""
    return _published(FILE)


def published_lifetime_s() -> int | None:
    """Return the certificate's whole period of validity, or None."""
    return _published(LIFETIME_FILE)


def _published(file: Path) -> int | None:
    with suppress(MachineError, OSError, ValueError):
        if path_is_file(file) and not path_is_symlink(file):
            return int(read_file(file, 12) or b"")
    return None
