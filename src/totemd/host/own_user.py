"""Lookup of the daemon's service account, whose clients get the same access as root."""

import os
import pwd
from typing import Final

SERVICE_USER: Final = "totemd"


def own_uid() -> int:
    """Return the uid of the daemon's service account, whose clients get the same access as root.

    This is the process's own uid. If the process runs as root and a "totemd" account exists, it is that account's uid.
    """
    # The "totemd" account is trusted because it owns the key file and runs the replicated file system.
    uid = os.geteuid()
    if uid == 0:
        try:
            return pwd.getpwnam(SERVICE_USER).pw_uid
        except KeyError:
            pass
    return uid
