"""The operations on API tokens."""

from typing import Annotated, Final, Literal

from totemd.admin.operation import Declaration, Field, Name, operation
from totemd.admin.session import Session
from totemd.client.api_tokens import ApiToken, has_expired, token_list, token_revoke
from totemd.client.errors import ConnectionLost, Refused, TotemdClientError
from totemd.client.requests import Request
from totemd.ids import NodeId
from totemd.limits import API_TOKEN_TTL_MAX_S
from totemd.naming import in_ranges
from totemd.record import record

LOCAL: Final = (
    Declaration("Log in to the web UI", "web login", local="It derives a browser's rights from the user of this host."),
)


@record
class NewToken:
    """An API token with its secret, which cannot be retrieved again."""

    token: str
    name: str
    role: str


@record
class Tokens:
    """The cluster's API tokens, oldest first."""

    tokens: tuple[ApiToken, ...]


@record
class Revocation:
    """A revoked API token. The `absent` nodes learn of the revocation when they return."""

    name: str
    absent: tuple[NodeId, ...]
    remaining: tuple[str, ...] = ()
    """The tokens that it has created, directly or not, and that are still valid."""
    also_revoked: tuple[str, ...] = ()

    def __str__(self) -> str:
        return "\n".join(f"Revoked token {name}." for name in (self.name, *self.also_revoked))


@operation(
    Declaration(
        "Create a token",
        "token create NAME",
        risk="Anyone who has the token has its role on every node. Treat an admin token like root's password.",
        route="POST /tokens",
        right="token_create",
    )
)
def create_token(
    session: Session,
    name: Name,
    role: Literal["viewer", "operator", "oncall", "admin"] = "viewer",
    ttl_s: Annotated[int | None, Field("Seconds until the token expires (optional)", 1, API_TOKEN_TTL_MAX_S)] = None,
) -> NewToken:
    """Create an API token that is valid on every node. Its secret is shown only once."""
    secret = session.daemon.token_create(name, role, ttl_s)
    creator = session.identity
    if creator and creator.expires and not creator.session:
        tokens = session.daemon.token_list()
        if any(each.name == name and each.expires == creator.expires for each in tokens):
            session.warn(f"token {name} expires together with the token {creator.name} that created it")
    return NewToken(secret, name, role)


@operation(Declaration("List the tokens", "token list", route="GET /tokens", right="token_list"))
def list_tokens(session: Session) -> Tokens:
    """List the API tokens, without their secrets."""
    tokens = session.daemon.token_list()
    if orphans := ", ".join(token.name for token in tokens if token.orphan):
        session.warn(
            f"these tokens descend from a revoked token, and are still valid: {orphans}. "
            "Unless they are its intended successors, revoke them"
        )
    return Tokens(tokens)


@operation(
    Declaration(
        "Revoke the token",
        "token revoke NAME",
        risk="Programs and browser sessions that use the token lose access at once. Its join tickets are revoked too, "
        "and by default the tokens that it has created.",
        route="DELETE /tokens/{name}",
        right="token_revoke",
        destructive=True,
    )
)
def revoke_token(
    session: Session,
    name: Name,
    descendants: Annotated[bool, Field("Also revoke the tokens that it has created, and theirs")] = True,
) -> Revocation:
    """Revoke an API token on all members."""
    absent = tuple(node.nodeid for node in session.daemon.nodes() if node.state != "member")
    # Asked first, because the revocation may close this connection.
    created = _valid_descendants(session, name)
    revocation = Revocation(name, absent, remaining=created)
    if descendants:
        revocation = Revocation(name, absent, also_revoked=created)
    try:
        session.daemon.call(token_revoke(name, descendants=descendants))
    except ConnectionLost:
        # A token that revokes itself is disconnected before the reply.
        revokes_itself = session.identity and session.identity.name in (name, *revocation.also_revoked)
        if not (revokes_itself and _is_revoked(session)):
            raise
    if revocation.also_revoked:
        session.warn(f"these tokens descend from {name}, and are revoked too: {', '.join(created)}")
    if revocation.remaining:
        session.warn(
            f"these tokens descend from {name}, and remain valid: {', '.join(created)}. "
            f"To revoke them too: totemctl token revoke {name}"
        )
    if absent:
        session.warn(
            f"the token still works on absent nodes ({in_ranges(map(str, absent))}) until they rejoin or you run "
            "`totemctl token revoke` on them"
        )
    return revocation


def _valid_descendants(session: Session, name: str) -> tuple[str, ...]:
    tokens = session.daemon.call(Request("token_list", {"descendants_of": name}, token_list().decode))
    return tuple(token.name for token in tokens if token.state == "valid" and token.name != name)


def _is_revoked(session: Session) -> bool:
    """Return whether the daemon now refuses the session's own token for good."""
    try:
        session.connect()
    except Refused as refusal:
        return refusal.code == "security" and not has_expired(refusal)
    except TotemdClientError:
        return False
    return False
