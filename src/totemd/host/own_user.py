"""Lookup of the daemon's service account, whose clients get the same access as root."""

import os
import pwd
from typing import Final

SERVICE_USER: Final = "totemd"


def own_uid() -> int:
    """Return the uid whose clients the daemon trusts like root, normally the uid that it runs as.

    A daemon that runs as root returns the uid of the "totemd" account, if it exists. That account owns the key file and
    runs the replicated file system.
    """
    uid = os.geteuid()
    if uid == 0:
        try:
            return pwd.getpwnam(SERVICE_USER).pw_uid
        except KeyError:
            pass
    return uid
