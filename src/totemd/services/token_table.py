"""The table of API tokens on disk, on the ring and in backups (protocol/, chapter "Services", section "API tokens")."""

import re
from typing import Any, Final
lazy import hashlib

import msgpack

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.limits import API_ROLES
from totemd.record import record
from totemd.releases import Release
from totemd.services.derived_credentials import Fact

FORMAT: Final = 2
SINCE: Final = Release(0, 7)
"""The first release that reads this format."""
SIGNATURE: Final = b"totemd-tokens "
_HEADING: Final = SIGNATURE + b"%d\n" % FORMAT

NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.@-]{0,63}")
DATE_MAX: Final = 2**36 - 1
DIGEST_BYTES: Final = 32

SHORT_PADDING: Final = b"\0oncall\0"
"""Format 1 has kept only the first 24 bytes of an on-call token's digest. In memory, this fills the rest."""

_TOKEN_TYPES: Final = (bytes, str, str, int, int, bool)
_FACT_TYPES: Final = (str, bytes, int, int, bytes)


@record
class StoredToken:
    """An API token, stored with the SHA-256 of its secret.

    `created` and `expires` are Unix times. `expires` is 0 for a token that never expires.
    """

    digest: bytes
    name: str
    role: str
    created: int
    expires: int
    revoked: bool = False
    session: bool = False
    """Whether this is the token of a web login, which exists only in the memory of one daemon."""


@record
class TokenTable:
    """What a node knows about tokens, or a change of it."""

    tokens: tuple[StoredToken, ...] = ()
    facts: tuple[Fact, ...] = ()
    horizon: int = 0
    """The newest creation time among the revoked tokens that were dropped."""


def sha256(data: bytes) -> bytes:
    """Return the SHA-256 hash of `data`."""
    return hashlib.sha256(data).digest()


def damaged(why: str) -> BadPacket:
    """Return the error for a malformed table."""
    return BadPacket("token table damaged", why)


def check_token(token: StoredToken) -> StoredToken:
    """Return a token that was decoded. Raise BadPacket unless a daemon can have created it."""
    is_dated = 0 <= token.created <= DATE_MAX and 0 <= token.expires <= DATE_MAX
    if not (is_dated and NAME.fullmatch(token.name) and token.role in API_ROLES and len(token.digest) == DIGEST_BYTES):
        raise damaged("an API token has an invalid hash, name, role or time")
    return token


def encode_table(table: TokenTable) -> bytes:
    """Serialize a table."""
    tokens = [
        (token.digest.removesuffix(SHORT_PADDING), token.name, token.role, token.created, token.expires, token.revoked)
        for token in table.tokens
    ]
    body: bytes = msgpack.packb([tokens, table.facts, table.horizon])
    return _HEADING + body


def decode_table(data: bytes) -> TokenTable:
    """Decode a table. Raise BadPacket if it is malformed, or has another format."""
    if not data.startswith(_HEADING):
        raise BadPacket("token table format unknown", f"expected format {FORMAT}: a newer release has written it")
    try:
        body = msgpack.unpackb(data[len(_HEADING) :])
    except (ValueError, TypeError) as error:
        raise damaged(f"it is not valid msgpack: {error}") from None
    token_rows, fact_rows, horizon = _fields(body, (list, list, int))
    tokens = []
    for row in token_rows:
        digest, *others = _fields(row, _TOKEN_TYPES)
        if len(digest) == DIGEST_BYTES - len(SHORT_PADDING):
            digest += SHORT_PADDING
        tokens.append(check_token(StoredToken(digest, *others)))
    facts = [Fact(*_fields(row, _FACT_TYPES)) for row in fact_rows]
    if not all(fact.is_well_formed for fact in facts):
        raise damaged("a fact has an invalid subject")
    return TokenTable(tuple(tokens), tuple(facts), horizon)


def _fields(row: object, types: tuple[type, ...]) -> list[Any]:
    if not isinstance(row, list) or tuple(map(type, row)) != types:
        raise damaged("a row has the wrong fields")
    if not all(0 <= field <= DATE_MAX for field in row if isinstance(field, int)):
        raise damaged("a number is out of range")
    return row


def state_file_name(nodeid: NodeId) -> str:
    """Return the name of the file in the state directory that holds a node's table."""
    return f"token_table_{nodeid}"


def state_file_content(cluster: bytes, encoded: bytes) -> bytes:
    """Return the content of that file for an encoded table. The checksum binds it to the cluster."""
    return sha256(cluster + encoded) + encoded


def table_in_state_file(cluster: bytes, content: bytes) -> bytes:
    """Return the encoded table in a state file. Raise BadPacket if the checksum is wrong."""
    encoded = content[DIGEST_BYTES:]
    if content != state_file_content(cluster, encoded):
        raise damaged("the API token file is damaged or belongs to another cluster")
    return encoded
