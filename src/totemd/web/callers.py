"""Identifies the sender of an HTTP request, and connects to the daemon and the file store with the sender's rights."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import trio

from totemd.client import AsyncFiles, Client, open_client
from totemd.client._async import connected
from totemd.client.api_tokens import TOKEN_PREFIX, authenticate, has_expired
from totemd.client.errors import ConnectionLost, Refused
from totemd.client.files import TOTEMD_FILES
from totemd.client.protocol import socket_path
from totemd.record import record
from totemd.services.api_roles import role_denial
from totemd.web.logins import Logins
from totemd.web.source import REPLY_TIMEOUT_S

TOKEN_LENGTH_MAX: Final = 200
CLIENT_NAME: Final = "totemctl web"

UNAUTHENTICATED: Final = "security"
"""The error code for missing, unknown, expired or revoked credentials."""


@record
class Caller:
    """The authenticated sender of an HTTP request."""

    name: str
    role: str = "viewer"
    token: str = ""
    """The secret of the sender's API token. Empty for a read-only browser session."""

    def has_role(self, role: str) -> bool:
        """Return whether the sender's API token has `role` or a higher one.

        The web UI uses this only to decide what to display, not for access control.
        """
        return bool(self.token) and not role_denial(self.name, self.role, role)

    def require_role(self, role: str) -> None:
        """Raise Refused unless the sender's API token has `role` or a higher one."""
        self.secret()
        if denial := role_denial(self.name, self.role, role):
            raise Refused("access", denial)

    def secret(self) -> str:
        """Return the secret of the caller's API token. Raise Refused if the caller has no token."""
        # Without a token, a connection would have the rights of the web server's user, who may be root.
        if not self.token:
            raise Refused("access", "this session is read-only: log in with totemctl web login --role ROLE")
        return self.token


ANONYMOUS: Final = Caller("")
"""The default sender of an HTTP request, which has no API token and may only read."""


def bearer_token(authorization: str) -> str:
    """Return the bearer token in the value of an Authorization header, or an empty string."""
    kind, _, secret = authorization.partition(" ")
    return secret.strip() if kind.lower() == "bearer" else ""


async def identify(secret: str, logins: Logins, daemon_socket: str | None) -> Caller:
    """Return the caller to whom `secret`, an API token or a browser session's secret, belongs.

    Raise Refused if the secret is invalid. Raise TotemdClientError if an API token cannot be verified because the
    daemon does not answer.
    """
    login = logins.find(secret, trio.current_time())
    if login is not None and not login.token:
        return Caller(login.user)
    try:
        return await verify_token(login.token if login else secret, daemon_socket)
    except Refused as refusal:
        if ends_session(refusal):
            logins.end(secret)
        raise


def ends_session(refusal: Refused) -> bool:
    """Return whether a token is refused for good. An expired one works again if the clock was wrong."""
    return refusal.code == UNAUTHENTICATED and not has_expired(refusal)


async def verify_token(secret: str, daemon_socket: str | None) -> Caller:
    """Ask the daemon for the name and role of an API token. Raise Refused if the token is invalid."""
    if not secret.startswith(TOKEN_PREFIX) or len(secret) > TOKEN_LENGTH_MAX:
        raise Refused(UNAUTHENTICATED, "missing or invalid API token: create one with totemctl token create")
    with trio.move_on_after(REPLY_TIMEOUT_S):
        async with open_client(daemon_socket, name=CLIENT_NAME) as client:
            token = await client.call(authenticate(secret))
            return Caller(token.name, token.role, secret)
    raise ConnectionLost(f"the daemon has not answered within {REPLY_TIMEOUT_S:g} s")


@asynccontextmanager
async def daemon_as(caller: Caller, daemon_socket: str | None) -> AsyncIterator[Client]:
    """Connect to the daemon with the role of the caller's API token."""
    secret = caller.secret()
    async with open_client(daemon_socket, name=CLIENT_NAME) as client:
        await client.call(authenticate(secret))
        yield client


@asynccontextmanager
async def store_as(caller: Caller) -> AsyncIterator[AsyncFiles]:
    """Connect to totemd-files with the role of the caller's API token."""
    secret = caller.secret()
    client = AsyncFiles(socket_path(None, TOTEMD_FILES), CLIENT_NAME, reconnect=False, checks_reads=True)
    async with connected(client) as store:
        await store.call(authenticate(secret))
        yield store
