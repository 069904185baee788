"""Names the person who runs this process. totemd-files cannot find that out: its unit hides other processes."""

import os
import pwd
from contextlib import suppress
from pathlib import Path
from typing import Final

LOGIN_UID: Final = Path("/proc/self/loginuid")


def login_name() -> str:
    """Return the user who has logged in, or else the one who has run sudo; "" for root and if neither is known."""
    # Without a login, the file has a number that belongs to no user.
    with suppress(OSError, ValueError, KeyError, OverflowError):
        if uid := int(LOGIN_UID.read_text()):
            return _encodable(pwd.getpwuid(uid).pw_name)
    name = os.environ.get("SUDO_USER", "")
    return "" if name == "root" else _encodable(name)


def _encodable(name: str) -> str:
    return name.encode(errors="backslashreplace").decode()[:255]
