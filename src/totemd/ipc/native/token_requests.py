"""The requests that manage API tokens, and the access rules for a connection that has authenticated with one."""

from collections.abc import Callable
from typing import Final

from totemd.errors import Code, ServiceError, printable
from totemd.ipc.native.arguments import BOOLEAN, Argument, Arguments, BadRequest, Kind, choice, integer, text
from totemd.ipc.native.client import Client
from totemd.ipc.native.services import Services
from totemd.ipc.native.table import LATER, Request
from totemd.limits import API_ROLES, API_TOKEN_TTL_MAX_S
from totemd.services.api_roles import RIGHTS, request_denial, role_denial
from totemd.services.api_tokens import ApiTokens
from totemd.services.derived_credentials import ALL_TICKETS, TICKET_ID
from totemd.services.history.event import EventKind
from totemd.services.token_table import NAME, StoredToken, sha256

_LOGIN: Final = -1
"""The key in `Client.subscriptions` of the object that disconnects a client when its API token is revoked.

No request can have this id, so a client cannot remove the object by unsubscribing.
"""


def authorize(services: Services, client: Client, request: Request, given: Arguments) -> None:
    """Raise ServiceError unless the role of the client's API token permits the request.

    If the request changes the cluster, record it with the token's name in the cluster's event history.
    """
    tokens = _tokens(services)
    token = tokens.verify(client.token_digest)
    # Readers may join the alert service's group, depending on their uid.
    if request.for_readers and request.name != "cpg_join":
        return
    if denial := request_denial(token.name, token.role, request.name):
        raise ServiceError(Code.ACCESS, denial)
    if audit := RIGHTS[request.name].audit:
        tokens.check_quorum(token)
        text = f"API token {token.name} {audit.format_map(_subjects(services, given))}"
        if _login(client).announced == request.name:
            tokens.log_use(text)
        else:
            _note(services, token.name, text, request.name)


def _subjects(services: Services, given: Arguments) -> dict[str, object]:
    """Return a request's arguments as the event history names them."""
    wanted = str(given.get("node") or given.get("nodeid") or given.get("on") or services.node.nodeid)
    names = (one.get("name") for one in services.node.nodes() if wanted in (str(one["nodeid"]), one.get("name")))
    node = next(names, None) or f"node {printable(wanted)}"
    version = f"version {given['version']}" if given.get("version") else "the previous version"
    return {**given, "node": node, "scope": node if given.get("local") else "all nodes", "version": version}


def _announce(services: Services, client: Client, ident: int, given: Arguments) -> object:
    token = _tokens(services).verify(client.token_digest)
    if denial := request_denial(token.name, token.role, given["operation"]):
        raise ServiceError(Code.ACCESS, denial)
    _note(services, token.name, f"API token {token.name} {printable(given['text'])}", given["operation"])
    _login(client).announced = given["operation"]
    return {}


def _note(services: Services, name: str, what: str, request: str) -> None:
    _tokens(services).log_use(what)
    if services.history is not None:
        services.history.note(
            EventKind.TOKEN_ACTION, what, (services.node.nodeid,), {"token": name, "request": request}
        )


def _note_result(services: Services, client: Client, name: str, what: str, request: str) -> None:
    if client.token_digest:
        # The history already has the request.
        _tokens(services).log_use(what)
    else:
        _note(services, name, what, request)


def _tokens(services: Services) -> ApiTokens:
    if services.tokens is None:
        raise ServiceError(Code.NOT_SUPPORTED, "this node does not support API tokens")
    return services.tokens


def _describe(tokens: ApiTokens, token: StoredToken) -> dict[str, object]:
    expires = tokens.expiry(token)
    times = {"created": token.created + expires - token.expires, "expires": expires or None}
    return {"name": token.name, "role": token.role, "state": tokens.state(token), "session": token.session, **times}


class _Login:
    """Watches a client's API token, and closes the client's connection when the token is revoked or expires."""

    def __init__(self, tokens: ApiTokens, client: Client) -> None:
        self._tokens, self._close = tokens, client.close
        self.announced = ""
        """The request that the client has announced in the event history, and that needs no second entry."""
        tokens.watch(client.token_digest, self._close)

    def disconnect(self) -> None:
        self._tokens.unwatch(self._close)


def _login(client: Client) -> _Login:
    login = client.subscriptions[_LOGIN]
    assert isinstance(login, _Login)
    return login


def _authenticate(services: Services, client: Client, ident: int, given: Arguments) -> object:
    if client.subscriptions:
        raise BadRequest("a connection can authenticate only once, and before it subscribes to anything")
    tokens = _tokens(services)
    token = tokens.verify(sha256(given["secret"].encode()))
    client.token_digest, client.token_name = token.digest, token.name
    client.subscriptions[_LOGIN] = _Login(tokens, client)
    # Release 0.6 reads this; it goes with the next release.
    return _describe(tokens, token) | {"full_role": token.role}


def _reply_later(client: Client, ident: int) -> Callable[[ServiceError | None], None]:
    client.begin_later(ident)
    return lambda error: client.refuse_later(ident, error.code, str(error)) if error else client.answer_later(ident, {})


def _create(services: Services, client: Client, ident: int, given: Arguments) -> object:
    name, role, tokens, not_after = given["name"], given["role"], _tokens(services), 0
    parent = b""
    if client.token_digest:
        creator = tokens.verify(client.token_digest)
        if denial := role_denial(creator.name, creator.role, role):
            raise ServiceError(Code.ACCESS, denial)
        # A session token may change the cluster without quorum, which its creator may not.
        if given["session"]:
            raise ServiceError(Code.ACCESS, "an API token cannot create a session token; use totemctl web login")
        # A session token stands for a user of this host, whose rights do not expire.
        if not creator.session:
            not_after = tokens.expiry(creator)
            parent = creator.digest
    done = _reply_later(client, ident)
    tokens.create(
        given["digest"], name, role, given["ttl_s"], done, session=given["session"], not_after=not_after, parent=parent
    )
    _note_result(services, client, name, f"API token {name} was created with the role {role}", "token_create")
    return LATER


def _revoke(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _tokens(services).revoke(given["name"], _reply_later(client, ident), descendants=given["descendants"])
    what = f"API token {given['name']} was revoked"
    if not given["descendants"]:
        what += " without its descendants"
    _note_result(services, client, given["name"], what, "token_revoke")
    return LATER


def _revoke_ticket(services: Services, client: Client, ident: int, given: Arguments) -> object:
    _tokens(services).revoke_ticket(given["ticket"], _reply_later(client, ident))
    return LATER


def _ticket(value: object) -> str:
    if type(value) is not str or not (value == ALL_TICKETS or TICKET_ID.fullmatch(value)):
        raise ValueError
    return value


def _list(services: Services, client: Client, ident: int, given: Arguments) -> object:
    tokens = _tokens(services)
    ancestor = given["descendants_of"]
    listed = tokens.descendants(ancestor) if ancestor else tokens.all()
    listed.sort(key=lambda each: each.created)
    orphans = tokens.orphans()
    return {"tokens": [_describe(tokens, each) | {"orphan": each.digest in orphans} for each in listed]}


def _export(services: Services, client: Client, ident: int, given: Arguments) -> object:
    tokens = _tokens(services)
    if client.token_digest:
        tokens.check_quorum(tokens.verify(client.token_digest))
    return {"table": tokens.table()}


def _name(value: object) -> str:
    if type(value) is not str or not NAME.fullmatch(value):
        raise ValueError
    return value


def _digest(value: object) -> bytes:
    if type(value) is not bytes or len(value) != 32:
        raise ValueError
    return value


_NAME: Final = Argument("name", Kind("1 to 64 letters, digits and _.@-, starting with a letter or digit", _name))

TOKEN_REQUESTS = (
    Request("authenticate", (Argument("secret", text(255)),), _authenticate, for_readers=True),
    Request(
        "token_create",
        (
            _NAME,
            Argument("role", choice(*API_ROLES)),
            Argument("digest", Kind("the 32 bytes of a SHA-256 hash", _digest)),
            Argument("ttl_s", integer(1, API_TOKEN_TTL_MAX_S), False, None),
            Argument("session", BOOLEAN, False, False),
        ),
        _create,
        administrative=True,
    ),
    Request("token_announce", (Argument("operation", text(64)), Argument("text", text(800))), _announce),
    Request("token_revoke", (_NAME, Argument("descendants", BOOLEAN, False, True)), _revoke, administrative=True),
    Request(
        "cluster_revoke_later",
        (Argument("ticket", Kind('an id of 8 hexadecimal digits, or "all"', _ticket)),),
        _revoke_ticket,
        administrative=True,
    ),
    Request("token_list", (Argument("descendants_of", text(255), False, None),), _list, administrative=True),
    Request("token_export", (), _export, administrative=True),
)
