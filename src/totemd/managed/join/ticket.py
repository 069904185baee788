"""Tickets: the credentials with which a new node joins a cluster (protocol/, chapter "Joining").

A ticket is the prefix "totemd1-", followed by a msgpack map in base64url without padding. The map's keys are:

    c  the issuing node's addresses, as [[address, port], ...]
    f  the SHA-256 of the issuing node's certificate
    s  the secret
    n  the cluster's name
    e  the expiry time
    v  the maximum votes of the new node
    i  the cluster's id (optional)
    u  the number of uses (optional)
    r  the name of the node to replace (optional)

Anyone who has a ticket may join until the ticket is used up or expires. The issuing node stores only a hash of the
secret.
"""

import base64
import binascii
from contextlib import suppress
from hashlib import sha256
from ipaddress import ip_address
from typing import Any, Final

import msgpack

from totemd.errors import OperatorError
from totemd.limits import TICKET_USES_MAX, VOTES_MAX
from totemd.managed.pasted_codes import candidates
from totemd.record import record, replace

PREFIX: Final = "totemd1-"
WITNESS_PREFIX: Final = "totemdw1-"
TICKET_SIZE_MAX: Final = 2048
"""Maximum length of a ticket's text in characters."""

CLUSTER_SIZE_MAX: Final = 64
"""Maximum length of a cluster's name in characters."""

CLUSTER_ID_SIZE: Final = 16
SECRET_SIZE: Final = 32
FINGERPRINT_SIZE: Final = 32
CONTACTS_MAX: Final = 16
EXPIRES_MAX: Final = 1 << 40


class BadTicket(OperatorError):
    """The given text is not a valid join ticket. The error message says what to do."""


@record
class Ticket:
    """A credential with which a new node is added to the cluster. An existing node issues it.

    `contacts` are the issuer's (IP address, TCP port) pairs. `expires` is Unix time by the issuer's clock. The new node
    may have up to `votes` quorum votes.
    """

    contacts: tuple[tuple[str, int], ...]
    fingerprint: bytes
    secret: bytes
    cluster: str
    expires: int
    votes: int = 1
    witness: bool = False
    """Whether the ticket admits a witness instead of a node."""
    cluster_id: bytes | None = None
    """The value of totem.cluster_id; None in a ticket from an older release."""
    uses: int = 1
    """The number of nodes that the ticket admits."""
    replaces: str | None = None
    """The name of the dead node whose place the new host takes."""

    def to_text(self) -> str:
        """Encode the join ticket as one line of text for an operator to copy and paste."""
        fields = {
            "c": [list(contact) for contact in self.contacts],
            "f": self.fingerprint,
            "s": self.secret,
            "n": self.cluster,
            "e": self.expires,
            "v": self.votes,
        }
        optional = {"i": self.cluster_id, "u": self.uses if self.uses > 1 else None, "r": self.replaces}
        fields |= {key: value for key, value in optional.items() if value is not None}
        prefix = WITNESS_PREFIX if self.witness else PREFIX
        return prefix + base64.urlsafe_b64encode(msgpack.packb(fields)).decode().rstrip("=")

    @property
    def digest(self) -> bytes:
        """The hash of the ticket's secret, by which the issuing member recognizes the ticket."""
        return secret_digest(self.secret, witness=self.witness)

    @property
    def ident(self) -> str:
        """The ticket's short id, which is shown to users."""
        return ticket_ident(self.digest)


def secret_digest(secret: bytes, *, witness: bool = False) -> bytes:
    """Return the hash that is stored in place of a join ticket's secret.

    Set `witness` if the ticket is for a witness (an external tie-breaker). The secret is then hashed with a different
    prefix, so that the ticket cannot be used to join as a node.
    """
    # The labels differ so that no version of totemd accepts a witness's secret from a node, which would get the key.
    return sha256((b"totemd witness ticket 1" if witness else b"totemd ticket 1") + secret).digest()


def ticket_ident(digest: bytes) -> str:
    """Return a ticket's short id for users. It reveals nothing about the secret."""
    return digest.hex()[:8]


def parse_ticket(text: str, *, witness: bool = False) -> Ticket:
    """Parse the join ticket in `text`. The ticket may be line-wrapped or surrounded by other text.

    `witness` says whether to expect a ticket for a witness rather than for a node. Raise BadTicket if the ticket is
    invalid or of the wrong kind.
    """
    ticket = parse_any_ticket(text, WITNESS_PREFIX if witness else PREFIX)
    if ticket.witness and not witness:
        raise BadTicket("this ticket is for a witness, not for a node; use it with totemctl witness join")
    if witness and not ticket.witness:
        raise BadTicket("this ticket is for a node, not for a witness; get one with totemctl cluster invite --witness")
    return ticket


def parse_any_ticket(text: str, expected_prefix: str = PREFIX) -> Ticket:
    """Parse a join ticket, whether it is for a node or a witness. Raise BadTicket if `text` has none.

    `expected_prefix` is the ticket prefix to try first, and to name in the error message.
    """
    if len(text) > 2 * TICKET_SIZE_MAX:
        raise BadTicket(f"invalid ticket: it has {len(text)} characters, but the maximum is {TICKET_SIZE_MAX}")
    prefix = next((known for known in (expected_prefix, PREFIX, WITNESS_PREFIX) if known in text), None)
    if prefix is None:
        raise BadTicket(
            f'invalid ticket: it does not begin with "{expected_prefix}"; copy the whole line that `totemctl cluster '
            "invite` printed"
        )
    for body in candidates(text, prefix):
        with suppress(ValueError, TypeError, OperatorError, binascii.Error):
            return replace(_read(_decoded(body)), witness=prefix == WITNESS_PREFIX)
    raise BadTicket("this ticket is damaged or incomplete; copy the whole line that `totemctl cluster invite` printed")


def _decoded(body: str) -> dict[Any, Any]:
    data = base64.b64decode(body + "=" * (-len(body) % 4), altchars=b"-_", validate=True)
    fields = msgpack.unpackb(
        data, max_str_len=256, max_bin_len=64, max_array_len=CONTACTS_MAX, max_map_len=16, strict_map_key=True
    )
    if not isinstance(fields, dict):
        raise ValueError("the join ticket is damaged: its content is not a msgpack map")
    return fields


def _read(fields: dict[Any, Any]) -> Ticket:
    contacts, cluster, expires, votes = (fields.get(key) for key in "cnev")
    if not isinstance(contacts, list) or not contacts:
        raise ValueError("the join ticket is damaged: it has no member addresses")
    # An adopted cluster keeps its corosync name, which need not follow totemd's naming rules.
    if type(cluster) is not str or not 0 < len(cluster) <= CLUSTER_SIZE_MAX or not cluster.isprintable():
        raise ValueError("the join ticket is damaged: its cluster name is invalid")
    if type(expires) is not int or not 0 < expires < EXPIRES_MAX:
        raise ValueError("the join ticket is damaged: its expiry time is invalid")
    if type(votes) is not int or not 0 <= votes <= VOTES_MAX:
        raise ValueError("the join ticket is damaged: its number of votes is invalid")
    uses, replaces = fields.get("u", 1), fields.get("r")
    if type(uses) is not int or not 1 <= uses <= TICKET_USES_MAX:
        raise ValueError("the join ticket is damaged: its number of uses is invalid")
    if replaces is not None and not (type(replaces) is str and replaces.isprintable()):
        raise ValueError("the join ticket is damaged: its node name is invalid")
    return Ticket(
        contacts=tuple(_contact(contact) for contact in contacts),
        fingerprint=_octets(fields.get("f"), FINGERPRINT_SIZE),
        secret=_octets(fields.get("s"), SECRET_SIZE),
        cluster=cluster,
        expires=expires,
        votes=votes,
        cluster_id=_octets(fields["i"], CLUSTER_ID_SIZE) if "i" in fields else None,
        uses=uses,
        replaces=replaces,
    )


def _contact(value: object) -> tuple[str, int]:
    if not isinstance(value, list) or len(value) != 2:
        raise ValueError("the ticket has an invalid member address or port")
    address, port = value
    if type(address) is not str or type(port) is not int or not 0 < port < 65536:
        raise ValueError("the ticket has an invalid member address or port")
    return str(ip_address(address)), port


def _octets(value: object, size: int) -> bytes:
    if type(value) is not bytes or len(value) != size:
        raise ValueError(f"invalid fingerprint, secret or cluster id in the ticket: expected {size} bytes")
    return value
