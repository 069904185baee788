"""Format 1 of the table of API tokens, which releases up to 0.6 store, send and back up.

It is a list of entries of one size, without a heading. The horizon and the facts pass as revoked tokens, and an on-call
token as an operator's whose digest ends with a mark.
"""

from struct import Struct
from typing import Final

from totemd.ids import NodeId
from totemd.services import derived_credentials as facts
from totemd.services.derived_credentials import HALF, Fact
from totemd.services.token_table import (
    DIGEST_BYTES,
    SHORT_PADDING,
    SIGNATURE,
    StoredToken,
    TokenTable,
    check_token,
    damaged,
    decode_table,
)

_ENTRY: Final = Struct("<32s64sQQB?")
_ROLES: Final = ("viewer", "operator", "admin")
_HORIZON: Final = bytes(DIGEST_BYTES)
_FACT_EXPIRES: Final = 1
_TICKET: Final = "ticket-"


def format_1_file_name(nodeid: NodeId) -> str:
    """Return the name of the state file. Release 0.6 would call any other format in it damaged, and overwrite it."""
    return f"api_tokens_{nodeid}"


def shortened(digest: bytes) -> bytes:
    """Return what format 1 keeps of an on-call token's digest."""
    return digest[: -len(SHORT_PADDING)] + SHORT_PADDING


def is_reserved(digest: bytes) -> bool:
    """Return whether format 1 would take a token with this digest for something else."""
    return digest == _HORIZON or digest.endswith(SHORT_PADDING) or digest.startswith(SIGNATURE)


def decode_any_table(data: bytes) -> TokenTable:
    """Decode a table of any release. Raise BadPacket if it is malformed."""
    if data.startswith(SIGNATURE):
        return decode_table(data)
    if len(data) % _ENTRY.size:
        raise damaged(f"{len(data)} bytes, expected a multiple of {_ENTRY.size}")
    tokens = []
    found = []
    horizon = 0
    for digest, padded, created, expires, code, revoked in _ENTRY.iter_unpack(data):
        role = _ROLES[code] if code < len(_ROLES) else ""
        name = padded.rstrip(b"\0").decode("ascii", "replace")
        if role and digest.endswith(SHORT_PADDING):
            role = "oncall"
        entry = check_token(StoredToken(digest, name, role, created, expires, revoked))
        if digest == _HORIZON:
            horizon = max(horizon, created)
        elif fact := _fact_in(entry):
            found.append(fact)
        else:
            tokens.append(entry)
    return TokenTable(tuple(tokens), tuple(found), horizon)


def _fact_in(entry: StoredToken) -> Fact | None:
    if not entry.revoked or entry.expires != _FACT_EXPIRES:
        return None
    first, second = entry.digest[:HALF], entry.digest[HALF:]
    if entry.name == facts.CREATED_BY:
        return facts.creation(first, second)
    if entry.name == facts.WITH_DESCENDANTS:
        return facts.descendants_revocation(first)
    if entry.name == facts.SEEN_FOR:
        return facts.seen_age(first, entry.created)
    if entry.name == facts.EXPIRES_AT:
        return facts.corrected_expiry(first, entry.created, revision=int.from_bytes(second[-4:]))
    if entry.name.startswith(_TICKET):
        fact = facts.ticket_revocation(entry.name.removeprefix(_TICKET), entry.created)
        return fact if fact.is_well_formed else None
    return None


def encode_format_1(table: TokenTable) -> bytes:
    """Serialize a table. Release 0.6 reads this; it goes with the next release."""
    tokens = [token for token in table.tokens if _has_entry(token)]
    if table.horizon:
        tokens.append(StoredToken(_HORIZON, "older-revoked-tokens", _ROLES[0], table.horizon, 0, revoked=True))
    tokens += map(_entry_of, table.facts)
    entries = []
    for token in tokens:
        code = _ROLES.index("operator" if token.role == "oncall" else token.role)
        entries.append(
            _ENTRY.pack(token.digest, token.name.encode(), token.created, token.expires, code, token.revoked)
        )
    return b"".join(entries)


def _has_entry(token: StoredToken) -> bool:
    # An on-call token with its whole digest would be taken for an operator's. That is harmless once it is revoked.
    return token.role != "oncall" or token.revoked or token.digest.endswith(SHORT_PADDING)


def _entry_of(fact: Fact) -> StoredToken:
    name = fact.kind
    if fact.kind == facts.TICKET_REVOKED:
        name = _TICKET + fact.subject.decode()
        digest = name.encode().ljust(DIGEST_BYTES, b"\0")
    elif fact.kind == facts.SEEN_FOR:
        digest = fact.subject + b"\xff" * HALF
    else:
        digest = fact.subject + (fact.creator or fact.revision.to_bytes(HALF))
    return StoredToken(digest, name, _ROLES[0], fact.value, _FACT_EXPIRES, revoked=True)
