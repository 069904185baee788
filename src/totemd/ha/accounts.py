"""Resolves the user and the group with which systemd runs a unit. A look-up may block."""

import grp
import pwd
from typing import NamedTuple

from totemd.errors import OperatorError


class Account(NamedTuple):
    """The values of User= and Group=."""

    user: str = ""
    """Empty for root."""
    group: str = ""

    def resolve(self) -> tuple[int, int]:
        """Return the uid and the gid. Raises OperatorError."""
        if not self.user:
            return 0, _gid(self.group or "0")
        try:
            entry = pwd.getpwuid(int(self.user)) if self.user.isdecimal() else pwd.getpwnam(self.user)
        except KeyError:
            raise OperatorError(f"there is no user {self.user}") from None
        return entry.pw_uid, _gid(self.group) if self.group else entry.pw_gid


def _gid(group: str) -> int:
    try:
        return int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
    except KeyError:
        raise OperatorError(f"there is no group {group}") from None
