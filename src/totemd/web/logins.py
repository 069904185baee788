"""Who is logged in. Secrets are given away once and kept as hashes; the time comes in as an argument.

Nothing here counts wrong ones: nobody guesses 256 random bits, and a limit would let anybody lock others out.
"""

import secrets
from hashlib import sha256
from typing import Final

from totemd.record import record
from totemd.web.agent import Agent

LINK_S: Final = 600.0
"""How long a link is good for."""

SESSION_S: Final = 12 * 3600.0

OF_USER_MAX: Final = 10
"""Links and sessions of one user; then the oldest of them ends."""


@record
class Given:
    """A secret that somebody has."""

    user: str
    until: float
    agent: Agent | None
    """Who carries out what is chosen."""


class Secrets:
    """Secrets of one kind."""

    def __init__(self, valid_s: float) -> None:
        self._valid_s = valid_s
        self._given: dict[bytes, Given] = {}
        """By their hashes, the oldest first."""

    def give(self, user: str, now: float, agent: Agent | None = None) -> str:
        """A new one."""
        self._given = {hashed: given for hashed, given in self._given.items() if given.until > now}
        theirs = [hashed for hashed, given in self._given.items() if given.user == user]
        if len(theirs) >= OF_USER_MAX:
            del self._given[theirs[0]]
        secret = secrets.token_urlsafe(32)
        self._given[_hashed(secret)] = Given(user, now + self._valid_s, agent)
        return secret

    def find(self, secret: str, now: float) -> Given | None:
        """Whose it is; None: nobody's, or not any more."""
        given = self._given.get(_hashed(secret))
        return None if given is None or given.until <= now else given

    def take_back(self, secret: str) -> None:
        """It is good for nothing any more."""
        self._given.pop(_hashed(secret), None)


class Logins:
    """Links for one use, and the sessions that they became."""

    def __init__(self) -> None:
        self._links = Secrets(LINK_S)
        self._sessions = Secrets(SESSION_S)

    def link(self, user: str, now: float, agent: Agent | None = None) -> str:
        """What is to be redeemed."""
        return self._links.give(user, now, agent)

    def redeem(self, link: str, now: float) -> str | None:
        """A session's secret, once; None: the link is not valid, or not any more."""
        given = self._links.find(link, now)
        self._links.take_back(link)
        return None if given is None else self._sessions.give(given.user, now, given.agent)

    def find(self, session: str, now: float) -> Given | None:
        """Who is logged in with that secret."""
        return self._sessions.find(session, now)

    def end(self, session: str) -> None:
        """Log out."""
        self._sessions.take_back(session)


def _hashed(secret: str) -> bytes:
    return sha256(secret.encode()).digest()
