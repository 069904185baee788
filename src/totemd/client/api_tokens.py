"""Client requests that create, list and revoke API tokens, or log in to totemd with one."""

import os
from typing import Final

from totemd.client._decoding import decode, decode_list, expect_map
from totemd.client.errors import Refused
from totemd.client.records import nothing
from totemd.client.requests import Request
from totemd.record import record

TOKEN_PREFIX: Final = "totemdt1-"


@record
class ApiToken:
    """An API token without its secret. Times are seconds since 1970; `state` is "valid", "revoked" or "expired"."""

    name: str
    role: str
    state: str
    created: int
    expires: int | None
    session: bool
    """Whether the token is valid only on this node, until its daemon restarts."""
    orphan: bool = False
    """In a list: whether the token is valid, although it descends from a revoked one."""


def token_create(name: str, role: str, ttl_s: int | None = None, *, session: bool = False) -> Request[str]:
    """Create an API token with the role "viewer", "operator", "oncall" or "admin"; return its secret. For admins.

    The token is valid on all nodes. With `session` it is valid only on this node, until the daemon restarts.
    """
    # Imported here, because loading OpenSSL would slow down the start of every command.
    from hashlib import sha256

    secret = TOKEN_PREFIX + os.urandom(32).hex()
    wanted = {"name": name, "role": role, "digest": sha256(secret.encode()).digest(), "ttl_s": ttl_s}
    return Request("token_create", {**wanted, "session": session}, lambda _: secret)


def token_list() -> Request[tuple[ApiToken, ...]]:
    """List the API tokens, oldest first. For admins."""
    return Request("token_list", {}, lambda value: decode_list(ApiToken, value, "tokens"))


def token_revoke(name: str, *, descendants: bool = True) -> Request[None]:
    """Revoke an API token, and close the connections that use it. Absent nodes learn of it when they return.

    The tokens that it has created, and theirs, are revoked too, unless `descendants` is false.
    """
    return Request("token_revoke", {"name": name, "descendants": descendants}, nothing)


def authenticate(secret: str) -> Request[ApiToken]:
    """Log in to totemd or totemd-files with an API token. The token's role sets the connection's permissions.

    Do not use this with a client that reconnects automatically. Each new connection reverts to the permissions of the
    Unix user.
    """
    return Request("authenticate", {"secret": secret}, _identity)


def _identity(value: object) -> ApiToken:
    sent = expect_map(value, "the reply")
    return decode(ApiToken, {**sent, "role": sent.get("full_role", sent.get("role"))})


def token_announce(operation: str, text: str) -> Request[None]:
    """Record in the event history that this connection's API token begins an operation of several requests."""
    return Request("token_announce", {"operation": operation, "text": text[:200]}, lambda value: None)


def has_expired(refusal: Refused) -> bool:
    """Return whether a token was refused only because of its date."""
    return refusal.detail == "expired"
