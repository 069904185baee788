"""Finds the users of this node who are near their limit on locks and leases."""

from collections import Counter
from collections.abc import Mapping
from typing import Final

from totemd.files.core.locks import Lock
from totemd.files.core.survey import LOCK_USERS_MAX
from totemd.measures import LockUser

NAMED_SHARE: Final = 0.8
CLEARED_SHARE: Final = 0.7
"""A user stays named down to this share of the limit, so that the finding does not come and go."""

KNOWN_MAX: Final = 1024


class LockUsers:
    """The unprivileged users who have connected to this store.

    The lock table has only names, and root may use any. So a name's first part counts only if it is such a user.
    """

    def __init__(self) -> None:
        self._known: dict[str, None] = {}
        self._named: set[str] = set()

    def connected(self, user: str) -> None:
        """Remember a user, in place of the one who has not connected for the longest time."""
        self._known.pop(user, None)
        self._known[user] = None
        if len(self._known) > KNOWN_MAX:
            del self._known[next(iter(self._known))]

    def near_limit(self, locks: Mapping[str, Lock], life: bytes, limit: int) -> list[LockUser]:
        """Return the users near `limit` who hold locks through the store `life`. Their `programs` are left empty."""
        held: Counter[str] = Counter()
        held_here: Counter[str] = Counter()
        for name, lock in locks.items():
            user, slash, _ = name.partition("/")
            if slash and user in self._known:
                held[user] += 1
                held_here[user] += lock.holder.life == life
        found = []
        for user, count in held.most_common():
            share = CLEARED_SHARE if user in self._named else NAMED_SHARE
            if held_here[user] and count >= share * limit:
                found.append(LockUser(user, count, limit, held_here[user], ""))
        self._named = {each.user for each in found}
        return found[:LOCK_USERS_MAX]
