"""The daemon's own user, whom it trusts as it does root."""

import os
import pwd
from typing import Final

SERVICE_USER: Final = "totemd"


def own_uid() -> int:
    """Who runs it. Where root does, as in corosync's place, it is the service's user all the same: the key is theirs,
    and they keep the cluster's files."""
    uid = os.geteuid()
    if uid == 0:
        try:
            return pwd.getpwnam(SERVICE_USER).pw_uid
        except KeyError:
            pass
    return uid
