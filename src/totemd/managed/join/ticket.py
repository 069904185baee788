"""Tickets: the credentials with which a new node joins a cluster (protocol/, chapter "Joining").

    totemd1- and, in base64url without padding, msgpack of
    {c: [[address, port], ...], f: SHA-256 of the member's certificate, s: secret, n: cluster name, e: expiry, v: votes}

Anyone who has the text may join once, until it expires. The member stores only a hash of the secret.
"""

import base64
import binascii
from contextlib import suppress
from hashlib import sha256
from ipaddress import ip_address
from typing import Any, Final

import msgpack

from totemd.errors import OperatorError
from totemd.limits import VOTES_MAX
from totemd.managed.pasted_codes import candidates
from totemd.record import record

PREFIX: Final = "totemd1-"
TICKET_SIZE_MAX: Final = 2048
"""Maximum length of a ticket's text in characters."""

CLUSTER_SIZE_MAX: Final = 64
"""Maximum length of a cluster's name in characters."""

SECRET_SIZE: Final = 32
FINGERPRINT_SIZE: Final = 32
CONTACTS_MAX: Final = 16
EXPIRES_MAX: Final = 1 << 40


class BadTicket(OperatorError):
    """The given text is not a valid join ticket. The error message says what to do."""


@record
class Ticket:
    """A one-time credential with which a new node is added to the cluster. An existing node issues it.

    `contacts` are the issuer's (IP address, TCP port) pairs. `expires` is Unix time by the issuer's clock. The new node
    may have up to `votes` quorum votes.
    """

    contacts: tuple[tuple[str, int], ...]
    fingerprint: bytes
    secret: bytes
    cluster: str
    expires: int
    votes: int = 1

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
        return PREFIX + base64.urlsafe_b64encode(msgpack.packb(fields)).decode().rstrip("=")

    @property
    def digest(self) -> bytes:
        """The hash of the ticket's secret, by which the issuing member recognizes the ticket."""
        return secret_digest(self.secret)

    @property
    def ident(self) -> str:
        """The ticket's short id, which is shown to users."""
        return ticket_ident(self.digest)


def secret_digest(secret: bytes) -> bytes:
    """Return the hash that is stored in place of a ticket's secret."""
    return sha256(b"totemd ticket 1" + secret).digest()


def ticket_ident(digest: bytes) -> str:
    """Return a ticket's short id for users. It reveals nothing about the secret."""
    return digest.hex()[:8]


def parse_ticket(text: str) -> Ticket:
    """Parse the ticket in `text`, which may be line-wrapped or surrounded by other text. Raises BadTicket."""
    if len(text) > 2 * TICKET_SIZE_MAX:
        raise BadTicket(f"invalid ticket: it has {len(text)} characters, but the maximum is {TICKET_SIZE_MAX}")
    if PREFIX not in text:
        raise BadTicket(
            f'invalid ticket: it does not begin with "{PREFIX}"; '
            "copy the whole line that totemctl cluster invite printed"
        )
    for body in candidates(text, PREFIX):
        with suppress(ValueError, TypeError, OperatorError, binascii.Error):
            return _read(_decoded(body))
    raise BadTicket("this ticket is damaged or incomplete; copy the whole line that totemctl cluster invite printed")


def _decoded(body: str) -> dict[Any, Any]:
    data = base64.b64decode(body + "=" * (-len(body) % 4), altchars=b"-_", validate=True)
    fields = msgpack.unpackb(
        data, max_str_len=256, max_bin_len=64, max_array_len=CONTACTS_MAX, max_map_len=16, strict_map_key=True
    )
    if not isinstance(fields, dict):
        raise ValueError("the ticket's content is not a msgpack map")
    return fields


def _read(fields: dict[Any, Any]) -> Ticket:
    contacts, cluster, expires, votes = (fields.get(key) for key in "cnev")
    if not isinstance(contacts, list) or not contacts:
        raise ValueError("the ticket has no member addresses")
    # An adopted cluster keeps its corosync name, which need not follow totemd's naming rules.
    if type(cluster) is not str or not 0 < len(cluster) <= CLUSTER_SIZE_MAX or not cluster.isprintable():
        raise ValueError("the ticket has no valid cluster name")
    if type(expires) is not int or not 0 < expires < EXPIRES_MAX:
        raise ValueError("the join ticket is damaged: its expiry time is invalid")
    if type(votes) is not int or not 0 <= votes <= VOTES_MAX:
        raise ValueError("the join ticket is damaged: its number of votes is invalid")
    return Ticket(
        contacts=tuple(_contact(contact) for contact in contacts),
        fingerprint=_octets(fields.get("f"), FINGERPRINT_SIZE),
        secret=_octets(fields.get("s"), SECRET_SIZE),
        cluster=cluster,
        expires=expires,
        votes=votes,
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
        raise ValueError(f"invalid fingerprint or secret in the ticket: expected {size} bytes")
    return value
