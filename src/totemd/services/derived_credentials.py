"""Which API token has created which, and which join tickets were revoked without their issuer.

These facts travel in the table of API tokens (protocol/, chapter "Services", section "API tokens").
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

ALL_TICKETS: Final = "all"
TICKET_REVOCATIONS_MAX: Final = 256

_HALF: Final = 16
_CREATED_BY: Final = "created-by"
_TICKET: Final = "ticket-"


class Fact(NamedTuple):
    """The fields of the table entry that carries one fact."""

    digest: bytes
    name: str
    serial: int = 0


def creation(child: bytes, creator: bytes) -> Fact:
    """Return the fact that one token has created another. Both are given by their hashes."""
    return Fact(child[:_HALF] + creator[:_HALF], _CREATED_BY)


def ticket_revocation(ident: str, serial: int) -> Fact:
    """Return the fact that the ticket `ident`, or ALL_TICKETS, is revoked if it was issued before `serial`."""
    name = _TICKET + ident
    return Fact(name.encode().ljust(2 * _HALF, b"\0"), name, serial)


class DerivedCredentials:
    """One node's set of facts. The order in which it learns them does not matter."""

    def __init__(self) -> None:
        self._creators: dict[bytes, bytes] = {}
        """For each token that has a creator: the first halves of both hashes."""
        self._revoked_tickets: dict[str, int] = {}
        """The serial number of each revocation, by the ticket's id."""

    def facts(self) -> list[Fact]:
        """Return all facts, in a fixed order."""
        facts = [creation(child, creator) for child, creator in self._creators.items()]
        facts += [ticket_revocation(ident, serial) for ident, serial in self._revoked_tickets.items()]
        return sorted(facts)

    def learn(self, fact: Fact) -> None:
        """Add a fact. One of an unknown kind is ignored."""
        if fact.name == _CREATED_BY:
            self._creators.setdefault(fact.digest[:_HALF], fact.digest[_HALF:])
        elif fact.name.startswith(_TICKET):
            self._revoke_ticket(fact.name.removeprefix(_TICKET), fact.serial)

    def _revoke_ticket(self, ident: str, serial: int) -> None:
        revoked = self._revoked_tickets
        revoked[ident] = max(serial, revoked.get(ident, 0))
        single = revoked.keys() - {ALL_TICKETS}
        if len(single) > TICKET_REVOCATIONS_MAX:
            # Forgetting a revocation would revive its ticket, so it is widened to all tickets of that age.
            oldest = min(single, key=lambda other: (revoked[other], other))
            self._revoke_ticket(ALL_TICKETS, revoked.pop(oldest))

    @property
    def serial(self) -> int:
        """The number of the latest revocation of tickets. A new ticket records it."""
        return max(self._revoked_tickets.values(), default=0)

    def revokes_ticket(self, ident: str, serial_at_issue: int) -> bool:
        """Return whether a ticket was revoked, by its id or together with all others."""
        return ident in self._revoked_tickets or self._revoked_tickets.get(ALL_TICKETS, 0) > serial_at_issue

    def descendants(self, ancestors: Iterable[bytes], candidates: Iterable[bytes]) -> list[bytes]:
        """Return the `candidates` that one of `ancestors` has created, directly or through other tokens."""
        children: dict[bytes, list[bytes]] = {}
        for child, creator in self._creators.items():
            children.setdefault(creator, []).append(child)
        pending = [digest[:_HALF] for digest in ancestors]
        reached: set[bytes] = set()
        while pending:
            generation = children.pop(pending.pop(), [])
            reached.update(generation)
            pending += generation
        return [digest for digest in candidates if digest[:_HALF] in reached]

    def keep_creators_of(self, tokens: Iterable[bytes]) -> None:
        """Forget the creators of all other tokens."""
        kept = {digest[:_HALF] for digest in tokens}
        self._creators = {child: creator for child, creator in self._creators.items() if child in kept}
