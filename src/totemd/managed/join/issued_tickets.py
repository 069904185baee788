"""Records which join tickets this node has issued and how they were used, in STATE_DIR/tickets.

A ticket is a secret that lets a fixed number of nodes join the cluster, by default one. An aborted join does not count
towards that number. A node may present its ticket again to resume joining after a crash, even if the ticket is used up.

A revoked ticket is also marked as expired.
"""

import json
from collections.abc import Callable
from dataclasses import replace
from math import ceil
from typing import Any, Final

from totemd import migrations
from totemd.elapsed import DRIFT, SKEW_S, Ages, must_store_age
from totemd.ids import NodeId
from totemd.limits import TICKET_USES_MAX
from totemd.managed.change import clipped
from totemd.managed.identity import UUID_SIZE
from totemd.managed.join.replacement import ReplacedHost
from totemd.managed.join.ticket import ticket_ident
from totemd.record import record

TICKETS_FILE: Final = "tickets"
TICKETS_MAX: Final = 64
"""Maximum number of unused, unexpired join tickets per member: enough to invite every node of a large cluster."""

KEPT_S: Final = 86400
"""How long an expired join ticket is remembered, so that it is rejected as expired rather than as unknown."""

# Each aborted join adds two entries to the configuration history. The limit keeps them from flooding it.
ABORTED_MAX: Final = 5
"""A join ticket is refused after this many aborted joins. A ticket for N nodes is allowed N times as many."""


USES_MAX: Final = 3
"""Maximum number of join attempts kept in a ticket's usage log. A ticket for N nodes keeps N - 1 more."""
WHO_MAX: Final = 112
"""Maximum size in bytes of the peer's name and address that are stored for an attempt to use a join ticket."""
WHAT_MAX: Final = 80
"""Maximum size in bytes of the result text that is stored for an attempt to use a join ticket."""

ALL: Final = "all"
"""The word that an operator gives instead of a ticket id to revoke all usable join tickets."""


@record
class TicketUse:
    """The record of one attempt to join the cluster with a ticket.

    `when` is Unix time, `who` is the peer's claimed name and address, and `what` is the result. `nodeid` is the
    assigned id, or 0 if the attempt was rejected.
    """

    when: int
    who: str
    what: str
    nodeid: NodeId = 0


@record
class IssuedTicket:
    """The issuing member's record of a join ticket, the credential with which a new node joins the cluster.

    - `digest`: the hash of the ticket's secret.
    - `node_name`: the only node that may use the ticket; None allows any node.
    - `used_by`: the uuid of the node that used the ticket up; None while the ticket can admit more nodes.
    - `votes`: the maximum votes for the joining node.
    - `aborted`: how many joins with this ticket had to be undone.
    """

    digest: bytes
    expires: int
    node_name: str | None = None
    used_by: bytes | None = None
    votes: int = 1
    aborted: int = 0
    revoked: bool = False
    uses: tuple[TicketUse, ...] = ()
    witness: bool = False
    """Whether the ticket admits a witness instead of a node. `used_by` is then the witness id."""
    max_uses: int = 1
    """The number of nodes that the ticket admits."""
    earlier_users: tuple[bytes, ...] = ()
    """The uuids of the nodes that have joined with this ticket, except the node that used it up (`used_by`)."""
    replaces: ReplacedHost | None = None
    parent: bytes = b""
    """The hash of the API token that asked for the ticket; empty if a user of a node did."""
    serial: int = 0
    """The number of the cluster's latest revocation of tickets when this one was issued."""
    lifetime_s: int = 0
    """0 if unknown."""
    seen_s: int = 0
    """The age that the ticket has at least. Updated while its date is ahead, and at the end of its lifetime."""

    @property
    def is_outlived(self) -> bool:
        """Whether its whole lifetime has been seen to pass."""
        return self.seen_s >= DRIFT * self.lifetime_s + SKEW_S

    @property
    def users(self) -> tuple[bytes, ...]:
        """The uuids of all nodes that have used the ticket."""
        return self.earlier_users if self.used_by is None else (*self.earlier_users, self.used_by)

    def with_users(self, users: tuple[bytes, ...]) -> IssuedTicket:
        """Return a copy of the join ticket's record, with `users` as the uuids of the nodes that have used it."""
        last = users[-1] if len(users) >= self.max_uses else None
        return replace(self, earlier_users=users[: self.max_uses - 1], used_by=last)

    @property
    def ident(self) -> str:
        """The ticket's short id, which is shown to users."""
        return ticket_ident(self.digest)

    def state(self, now: int) -> str:
        """Return the join ticket's state: open (usable), used, void (too many aborted joins), revoked or expired."""
        if self.revoked:
            return "revoked"
        if self.used_by is not None:
            return "used"
        if self.expires <= now:
            return "expired"
        return "void" if self.aborted >= ABORTED_MAX * self.max_uses else "open"


class TooManyTickets(Exception):
    """No further join ticket can be issued, because this member has reached its limit of unused, unexpired tickets."""


class Tickets:
    """The join tickets (credentials for new nodes) that this member has issued."""

    def __init__(self) -> None:
        self._tickets: dict[bytes, IssuedTicket] = {}
        self._ages = Ages[bytes]()
        self._completed: dict[bytes, set[bytes]] = {}
        """By the ticket's hash, the users whose join is complete."""
        # Another join with the same key or ticket must wait.
        self.busy: set[bytes] = set()
        """The public keys and ticket hashes of the nodes that are being added to the cluster right now.

        The set prevents two concurrent joins with the same key, or with the same single-use ticket.
        """

    def add(self, ticket: IssuedTicket, now: int) -> None:
        """Record a newly issued join ticket. Raise TooManyTickets if too many are still unused and unexpired."""
        if sum(1 for known in self._tickets.values() if self.is_open(known, now)) >= TICKETS_MAX:
            raise TooManyTickets
        while len(self._tickets) >= 2 * TICKETS_MAX:
            closed = min(
                (known for known in self._tickets.values() if not self.is_open(known, now)),
                key=lambda known: known.expires,
            )
            del self._tickets[closed.digest]
        self._tickets[ticket.digest] = ticket

    def find(self, digest: bytes) -> IssuedTicket | None:
        """Return the join ticket whose secret has the hash `digest`, or None."""
        return self._tickets.get(digest)

    def use(self, digest: bytes, uuid: bytes) -> None:
        """Record that node `uuid` has used the join ticket whose secret has the hash `digest`."""
        known = self._tickets.get(digest)
        if known is not None and uuid not in known.users:
            self._tickets[digest] = known.with_users((*known.users, uuid))

    def complete(self, digest: bytes, uuid: bytes) -> None:
        """Record that the join of node `uuid` with this ticket has succeeded."""
        self._completed.setdefault(digest, set()).add(uuid)

    def take_spent(self) -> list[IssuedTicket]:
        """Return, once each, the used tickets that no failing join can make usable again."""
        spent = []
        for digest, completed in list(self._completed.items()):
            ticket = self._tickets.get(digest)
            if ticket is None:
                del self._completed[digest]
            elif ticket.used_by is not None and completed.issuperset(ticket.users):
                del self._completed[digest]
                spent.append(ticket)
        return spent

    def release(self, uuid: bytes, *, aborted: bool = False) -> None:
        """Make a join ticket usable again after node `uuid` has failed to join with it.

        Set `aborted` if the node was already in the nodelist and had to be removed. A ticket is refused after
        ABORTED_MAX such failures.
        """
        for ticket in list(self._tickets.values()):
            if uuid in ticket.users:
                others = tuple(user for user in ticket.users if user != uuid)
                self._tickets[ticket.digest] = replace(ticket.with_users(others), aborted=ticket.aborted + aborted)

    def note(self, digest: bytes, use: TicketUse) -> None:
        """Add the join attempt `use` to the usage log of the ticket whose secret has the hash `digest`."""
        # The attempt replaces any entry with the same peer and result. If the log is full, its oldest entry is dropped,
        # preferring rejected attempts.
        known = self._tickets.get(digest)
        if known is None:
            return
        use = replace(use, who=clipped(use.who, WHO_MAX), what=clipped(use.what, WHAT_MAX))
        uses = [kept for kept in known.uses if (kept.who, kept.what) != (use.who, use.what)]
        if len(uses) >= USES_MAX + known.max_uses - 1:
            uses.remove(next((kept for kept in uses if not kept.nodeid), uses[0]))
        self._tickets[digest] = replace(known, uses=(*uses, use))

    def revoke(self, ident: str, now: int) -> list[IssuedTicket]:
        """Revoke the ticket with the short id `ident`, or every usable ticket if `ident` is ALL.
        Return the revoked tickets."""
        if ident == ALL:
            # An expired ticket would work again if the clock turned out to be ahead.
            self.revoke_if(lambda ticket: ticket.state(now) == "expired", now)
            return self.revoke_if(lambda ticket: ticket.state(now) == "open", now)
        return self.revoke_if(lambda ticket: ticket.ident == ident, now)

    def revoke_if(self, has_ended: Callable[[IssuedTicket], bool], now: int) -> list[IssuedTicket]:
        """Revoke and return the tickets for which `has_ended` is true."""
        ended = filter(has_ended, self._tickets.values())
        revoked = [replace(ticket, revoked=True, expires=min(ticket.expires, now)) for ticket in ended]
        self._tickets |= {ticket.digest: ticket for ticket in revoked}
        return revoked

    def redate(self, digest: bytes, expires: int) -> bool:
        """Correct the expiry time of a ticket that has not ended for good. Return whether that has changed it."""
        ticket = self._tickets[digest]
        if ticket.revoked or ticket.is_outlived or ticket.expires == expires:
            return False
        self._tickets[digest] = replace(ticket, expires=expires)
        return True

    def all(self) -> list[IssuedTicket]:
        """Return all remembered tickets, oldest first."""
        return list(self._tickets.values())

    def open_until(self, now: int) -> int:
        """Return the Unix time at which the last of this member's join tickets expires; 0 if none is unexpired.

        A ticket is a new node's credential. The member listens for joining nodes until that time.
        """
        return max((ticket.expires for ticket in self._tickets.values() if ticket.expires > now), default=0)

    @staticmethod
    def is_open(ticket: IssuedTicket, now: int) -> bool:
        """Return whether a ticket is unused and unexpired."""
        return ticket.used_by is None and ticket.expires > now

    def forget_old(self, now: int, monotonic_s: float) -> None:
        """End the tickets that were seen to outlast their lifetime, whatever their date. Forget them a day later."""
        self._ages.keep_only(self._tickets)
        for ticket in self.all():
            age_s = self._ages.see(ticket.digest, monotonic_s, ticket.seen_s)
            by_date_s = now - (ticket.expires - ticket.lifetime_s)
            overdue_s = age_s - DRIFT * ticket.lifetime_s
            if overdue_s >= KEPT_S and ticket.expires + KEPT_S <= now:
                del self._tickets[ticket.digest]
            elif not ticket.lifetime_s or (ticket.is_outlived and ticket.expires <= now):
                continue
            elif overdue_s >= SKEW_S:
                self._tickets[ticket.digest] = replace(ticket, expires=min(ticket.expires, now), seen_s=ceil(age_s))
            elif must_store_age(age_s, ticket.seen_s, by_date_s, ticket.lifetime_s):
                self._tickets[ticket.digest] = replace(ticket, seen_s=int(age_s))

    def to_bytes(self) -> bytes:
        """Return the content of the tickets file."""
        rows = [
            {
                "digest": ticket.digest.hex(),
                "expires": ticket.expires,
                "node_name": ticket.node_name,
                "used_by": None if ticket.used_by is None else ticket.used_by.hex(),
                "votes": ticket.votes,
                "aborted": ticket.aborted,
                "revoked": ticket.revoked,
                "witness": ticket.witness,
                "replaces": ticket.replaces and [ticket.replaces.nodeid, ticket.replaces.uuid.hex()],
                "parent": ticket.parent.hex(),
                "lifetime_s": ticket.lifetime_s,
                "seen_s": ticket.seen_s,
                "serial": ticket.serial,
                "max_uses": ticket.max_uses,
                "earlier_users": [user.hex() for user in ticket.earlier_users],
                "uses": [[use.when, use.who, use.what, use.nodeid] for use in ticket.uses],
            }
            for ticket in self._tickets.values()
        ]
        return json.dumps(rows, indent=1, ensure_ascii=False).encode() + b"\n"

    @staticmethod
    def parse(data: bytes) -> Tickets:
        """Parse the content of a tickets file. Raise ValueError if it is invalid."""
        tickets = Tickets()
        try:
            rows = json.loads(data)
            for row in rows[: 2 * TICKETS_MAX]:
                ticket = _read(migrations.ticket_row(row))
                tickets._tickets[ticket.digest] = ticket
        except (TypeError, KeyError, AttributeError, RecursionError) as error:
            raise ValueError(f"invalid ticket list: {error}") from None
        return tickets


def _read(row: dict[str, Any]) -> IssuedTicket:
    used_by, name = row["used_by"], row["node_name"]
    if type(row["expires"]) is not int or type(row["votes"]) is not int or not (name is None or isinstance(name, str)):
        raise ValueError("a stored join ticket has an invalid expiry time, number of votes or node name")
    aborted = row["aborted"]
    if type(aborted) is not int:
        raise ValueError("the field 'aborted' of a stored join ticket is not an integer")
    max_uses, earlier_users = row["max_uses"], tuple(map(_read_uuid, row["earlier_users"]))
    if type(max_uses) is not int or not len(earlier_users) < max_uses <= TICKET_USES_MAX:
        raise ValueError("a stored join ticket has an invalid number of uses")
    serial = row["serial"]
    if type(serial) is not int:
        raise ValueError("the field 'serial' of a stored join ticket is not an integer")
    return IssuedTicket(
        digest=bytes.fromhex(row["digest"]),
        expires=row["expires"],
        node_name=name,
        used_by=None if used_by is None else _read_uuid(used_by),
        votes=row["votes"],
        aborted=aborted,
        revoked=row["revoked"] is True,
        uses=tuple(map(_read_use, row["uses"][: USES_MAX + max_uses - 1])),
        witness=row["witness"] is True,
        max_uses=max_uses,
        earlier_users=earlier_users,
        replaces=_read_replaced(row["replaces"]),
        parent=bytes.fromhex(row["parent"]),
        serial=serial,
        lifetime_s=_read_seconds(row, "lifetime_s"),
        seen_s=_read_seconds(row, "seen_s"),
    )


def _read_seconds(row: dict[str, Any], field: str) -> int:
    seconds = row[field]
    if type(seconds) is not int or not 0 <= seconds < 2**36:
        raise ValueError(f"the field '{field}' of a stored join ticket is not a number of seconds")
    return seconds


def _read_replaced(value: Any) -> ReplacedHost | None:
    match value:
        case None:
            return None
        case [int() as nodeid, uuid]:
            return ReplacedHost(nodeid, _read_uuid(uuid))
    raise ValueError("a stored join ticket has an invalid record of the node that is to be replaced")


def _read_uuid(text: Any) -> bytes:
    uuid = bytes.fromhex(text)
    if len(uuid) != UUID_SIZE:
        raise ValueError(f"a stored join ticket has an invalid uuid: {len(uuid)} bytes, expected {UUID_SIZE}")
    return uuid


def _read_use(use: Any) -> TicketUse:
    match use:
        case [int() as when, str() as who, str() as what, int() as nodeid]:
            return TicketUse(when, clipped(who, WHO_MAX), clipped(what, WHAT_MAX), nodeid)
    raise ValueError("an entry in a join ticket's usage log is not of the form [time, host, result, node id]")
