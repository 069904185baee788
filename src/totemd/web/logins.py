"""Single-use login links and browser sessions for the web UI.

Each link or session is identified by a random secret, which is handed out once and stored only as a hash. This module
reads no clock: callers supply the current time.

Failed logins are not limited. A secret of 256 random bits cannot be guessed, and a limit would let anyone lock others
out.
"""

import secrets
from hashlib import sha256
from typing import Final

from totemd.record import record
from totemd.web.agent import Agent

LINK_S: Final = 600.0
"""How long a login link is valid."""

SESSION_S: Final = 12 * 3600.0

PER_USER_MAX: Final = 10
"""The maximum number of login links, and of browser sessions, per user. Beyond that the oldest is revoked."""


@record
class IssuedSecret:
    """The record of a login link or browser session: the user it was issued to, and its expiry time."""

    user: str
    until: float
    agent: Agent | None
    """The connection to the helper process that runs commands for this user, or None for a read-only login.

    The user starts the helper with `totemctl web login --act`.
    """
    token: str = ""
    """The secret of the API token that gives this login its role; empty for a read-only login."""


class Secrets:
    """A store of expiring random secrets, which identify either login links or browser sessions."""

    def __init__(self, valid_s: float) -> None:
        self._valid_s = valid_s
        self._issued: dict[bytes, IssuedSecret] = {}
        """The issued login links or browser sessions, keyed by the hash of their secret, oldest first."""

    def give(self, user: str, now: float, agent: Agent | None = None, token: str = "") -> str:
        """Create and return a random secret for a new login link or browser session of `user`.

        If the user already has PER_USER_MAX secrets, the oldest is revoked.
        """
        secret = secrets.token_urlsafe(32)
        self.keep(secret, IssuedSecret(user, now + self._valid_s, agent, token), now)
        return secret

    def keep(self, secret: str, issued: IssuedSecret, now: float) -> None:
        """Add or update a secret that was made elsewhere, within the same limit."""
        self.revoke(secret)
        self._issued = {hashed: other for hashed, other in self._issued.items() if other.until > now}
        theirs = [hashed for hashed, other in self._issued.items() if other.user == issued.user]
        if len(theirs) >= PER_USER_MAX:
            del self._issued[theirs[0]]
        self._issued[_hashed(secret)] = issued

    def find(self, secret: str, now: float) -> IssuedSecret | None:
        """Return the user and expiry time that belong to a login or session secret, or None if it is not valid."""
        issued = self._issued.get(_hashed(secret))
        return None if issued is None or issued.until <= now else issued

    def revoke(self, secret: str) -> None:
        """Revoke the login link or browser session that `secret` identifies."""
        self._issued.pop(_hashed(secret), None)


class Logins:
    """The web UI's store of single-use login links and browser sessions."""

    def __init__(self) -> None:
        self._links = Secrets(LINK_S)
        self.sessions = Secrets(SESSION_S)

    def link(self, user: str, now: float, agent: Agent | None = None, token: str = "") -> str:
        """Create a single-use link that logs `user` in to the web UI, and return the link's secret.

        If an API `token` is given, the session gets that token's rights. `agent` is an optional helper process, started
        by the user, that runs commands for which the web server itself lacks the privileges.
        """
        return self._links.give(user, now, agent, token)

    def redeem(self, link: str, now: float) -> str | None:
        """Exchange the secret of a single-use login link for the secret of a new browser session.

        Return None if the link is invalid or has expired.
        """
        issued = self._links.find(link, now)
        self._links.revoke(link)
        return None if issued is None else self.sessions.give(issued.user, now, issued.agent, issued.token)

    def with_token(self, name: str, token: str, now: float) -> str:
        """Start a browser session with the rights of an API token, and return the session's secret.

        The server keeps the API token, so that the browser need not store it.
        """
        return self.sessions.give(f"token {name}", now, None, token)

    def find(self, session: str, now: float) -> IssuedSecret | None:
        """Return the user and expiry of the browser session with this secret, or None if it is unknown or expired."""
        return self.sessions.find(session, now)

    def end(self, session: str) -> None:
        """Log a browser out by revoking its session secret."""
        self.sessions.revoke(session)


def _hashed(secret: str) -> bytes:
    return sha256(secret.encode()).digest()
