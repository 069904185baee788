"""Resolves the user and the groups with which systemd runs a unit. A look-up may block."""

import grp
import os
import pwd
from typing import NamedTuple

from totemd.errors import OperatorError


class Credentials(NamedTuple):
    uid: int
    gid: int
    groups: list[int]
    home: str = ""


class Account(NamedTuple):
    """The values of User=, Group= and SupplementaryGroups=."""

    user: str = ""
    """Empty for root."""
    group: str = ""
    more_groups: tuple[str, ...] = ()

    def named_gids(self) -> list[int]:
        """Return the groups that do not depend on the user. Raises OperatorError."""
        return [_gid(name) for name in (self.group, *self.more_groups) if name]

    def resolve(self) -> Credentials:
        """Raises OperatorError."""
        if not self.user:
            return Credentials(0, _gid(self.group or "0"), self.named_gids())
        try:
            entry = pwd.getpwuid(int(self.user)) if self.user.isdecimal() else pwd.getpwnam(self.user)
        except KeyError:
            raise OperatorError(f"there is no user {self.user}") from None
        gid = _gid(self.group) if self.group else entry.pw_gid
        groups = {*os.getgrouplist(entry.pw_name, gid), *self.named_gids()}
        return Credentials(entry.pw_uid, gid, sorted(groups), entry.pw_dir)


def _gid(group: str) -> int:
    try:
        return int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
    except KeyError:
        raise OperatorError(f"there is no group {group}") from None
