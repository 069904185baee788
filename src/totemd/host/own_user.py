"""The daemon's own user, which it trusts like root."""

import os
import pwd
from typing import Final

SERVICE_USER: Final = "totemd"


def own_uid() -> int:
    """Return the uid of the daemon's user.

    If the daemon runs as root, as when it replaces corosync, return the service user instead: that user owns the key
    and runs the shared file store.
    """
    uid = os.geteuid()
    if uid == 0:
        try:
            return pwd.getpwnam(SERVICE_USER).pw_uid
        except KeyError:
            pass
    return uid
