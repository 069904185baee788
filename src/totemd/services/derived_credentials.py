"""Which API token has created which, and which join tickets were revoked without their issuer.

These facts travel in the table of API tokens (protocol/, chapter "Services", section "API tokens").
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

ALL_TICKETS: Final = "all"
TICKET_ID: Final = re.compile("[0-9a-f]{8}")
TICKET_REVOCATIONS_MAX: Final = 256

HALF: Final = 16
"""A fact names a token by this many first bytes of its hash."""

CREATED_BY: Final = "created-by"
WITH_DESCENDANTS: Final = "with-descendants"
SEEN_FOR: Final = "seen-for"
EXPIRES_AT: Final = "expires-at"
TICKET_REVOKED: Final = "ticket-revoked"


class Fact(NamedTuple):
    """One fact about the token or ticket `subject`. The functions below say which fields each kind has."""

    kind: str
    subject: bytes
    revision: int = 0
    value: int = 0
    creator: bytes = b""

    @property
    def is_well_formed(self) -> bool:
        """Whether a fact from outside names its subjects as its kind requires."""
        if self.kind == TICKET_REVOKED:
            ident = self.subject.decode("ascii", "replace")
            return ident == ALL_TICKETS or bool(TICKET_ID.fullmatch(ident))
        return len(self.subject) == HALF and len(self.creator) == (HALF if self.kind == CREATED_BY else 0)


def creation(child: bytes, creator: bytes) -> Fact:
    """Return the fact that one token has created another. Both are given by their hashes."""
    return Fact(CREATED_BY, child[:HALF], creator=creator[:HALF])


def descendants_revocation(ancestor: bytes) -> Fact:
    """Return the fact that a token's descendants are revoked, including those that only absent nodes know."""
    return Fact(WITH_DESCENDANTS, ancestor[:HALF])


def seen_age(token: bytes, age_s: int) -> Fact:
    """Return the fact that a token has at least this age, whatever its date."""
    return Fact(SEEN_FOR, token[:HALF], value=age_s)


def corrected_expiry(token: bytes, expires: int, *, revision: int) -> Fact:
    """Return the fact that a token expires at another time than its own entry says. The highest revision counts."""
    return Fact(EXPIRES_AT, token[:HALF], revision, expires)


def ticket_revocation(ident: str, serial: int) -> Fact:
    """Return the fact that the ticket `ident`, or ALL_TICKETS, is revoked if it was issued before `serial`."""
    return Fact(TICKET_REVOKED, ident.encode(), value=serial)


class DerivedCredentials:
    """One node's set of facts. The order in which it learns them does not matter."""

    def __init__(self) -> None:
        self._creators: dict[bytes, bytes] = {}
        """For each token that has a creator: the first halves of both hashes."""
        self._revoked_ancestors: set[bytes] = set()
        """The first half of the hash of each token that was revoked together with its descendants."""
        self._seen_s: dict[bytes, int] = {}
        """The ages of the tokens whose dates are ahead, by the first half of the hash."""
        self._expiries: dict[bytes, Fact] = {}
        """The corrected expiry times, by the first half of the hash."""
        self._revoked_tickets: dict[str, int] = {}
        """The serial number of each revocation, by the ticket's id."""

    def facts(self) -> list[Fact]:
        """Return all facts, in a fixed order."""
        facts = [creation(child, creator) for child, creator in self._creators.items()]
        facts += [ticket_revocation(ident, serial) for ident, serial in self._revoked_tickets.items()]
        facts += map(descendants_revocation, self._revoked_ancestors)
        facts += [seen_age(token, age_s) for token, age_s in self._seen_s.items()]
        facts += self._expiries.values()
        return sorted(facts)

    def learn(self, fact: Fact) -> None:
        """Add a fact. One of an unknown kind is ignored."""
        if fact.kind == CREATED_BY:
            self._creators.setdefault(fact.subject, fact.creator)
        elif fact.kind == WITH_DESCENDANTS:
            self._revoked_ancestors.add(fact.subject)
        elif fact.kind == SEEN_FOR:
            self._seen_s[fact.subject] = max(fact.value, self.seen_s(fact.subject))
        elif fact.kind == EXPIRES_AT:
            self._expiries[fact.subject] = max(fact, self._expiries.get(fact.subject, fact))
        elif fact.kind == TICKET_REVOKED:
            self._revoke_ticket(fact.subject.decode(), fact.value)

    def seen_s(self, token: bytes) -> int:
        """Return the stored age of the token with this hash, or 0."""
        return self._seen_s.get(token[:HALF], 0)

    def corrected_expiry(self, token: bytes) -> int:
        """Return the corrected expiry time of the token with this hash, or 0."""
        fact = self._expiries.get(token[:HALF])
        return fact.value if fact else 0

    def correct_expiry(self, token: bytes, expires: int) -> None:
        """Replace that time. Only the token's issuer may."""
        former = self._expiries.get(token[:HALF])
        self.learn(corrected_expiry(token, expires, revision=former.revision + 1 if former else 1))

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
        pending = [digest[:HALF] for digest in ancestors]
        reached: set[bytes] = set()
        while pending:
            generation = children.pop(pending.pop(), [])
            reached.update(generation)
            pending += generation
        return [digest for digest in candidates if digest[:HALF] in reached]

    def revoked_descendants(self, candidates: Iterable[bytes]) -> list[bytes]:
        """Return the `candidates` that are revoked with one of their ancestors."""
        return self.descendants(self._revoked_ancestors, candidates)

    def keep_only(self, tokens: Iterable[bytes]) -> None:
        """Forget all other tokens. Their children pass to their creators, so that no line of descent is cut."""
        kept = {digest[:HALF] for digest in tokens}
        self._revoked_ancestors &= kept
        self._seen_s = {token: age_s for token, age_s in self._seen_s.items() if token in kept}
        self._expiries = {token: fact for token, fact in self._expiries.items() if token in kept}
        for forgotten in self._creators.keys() - kept:
            ancestor = self._creators.pop(forgotten)
            for child, creator in self._creators.items():
                if creator == forgotten:
                    self._creators[child] = ancestor
