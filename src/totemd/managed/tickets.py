"""The tickets that a member has given away, and who has used them for what; kept in STATE_DIR/tickets.

A ticket is used when the join of the node that brought it is committed. That node alone may bring it again, to be told
once more what it may have lost in a crash; after an aborted join it is as new. One that is revoked is kept as expired,
so that an earlier version of totemd that reads the file refuses it as well.
"""

import json
from dataclasses import replace
from typing import Any, Final

from totemd.ids import NodeId
from totemd.managed.change import clipped
from totemd.managed.identity import UUID_SIZE
from totemd.managed.ticket import ticket_ident
from totemd.record import record

TICKETS_FILE: Final = "tickets"
TICKETS_MAX: Final = 64
"""Valid at once; an invitation for each node of a large cluster."""

KEPT_S: Final = 86400
"""For how long an expired ticket is remembered, so that who brings it is told what is wrong with it."""

ABORTED_MAX: Final = 5
"""Joins that were listed and then broken off, after which a ticket is void: each is two entries of the history."""


USES_MAX: Final = 3
WHO_MAX: Final = 112
WHAT_MAX: Final = 80
"""What is kept of each ticket's uses, and the bytes of their texts: the file stays below its limit."""

ALL: Final = "all"
"""In place of a ticket's ident."""


@record
class TicketUse:
    """Somebody came with a ticket. `when` is Unix seconds, `who` as it calls itself, `what` became of it; `nodeid` is
    its own, 0 if it was refused."""

    when: int
    who: str
    what: str
    nodeid: NodeId = 0


@record
class IssuedTicket:
    """One of them. `digest` is of its secret; `node_name` None: whoever has it; `used_by` is a node's uuid; `votes` is
    how many the node may have that comes with it; `aborted` how many joins with it had to be undone."""

    digest: bytes
    expires: int
    node_name: str | None = None
    used_by: bytes | None = None
    votes: int = 1
    aborted: int = 0
    revoked: bool = False
    uses: tuple[TicketUse, ...] = ()

    @property
    def ident(self) -> str:
        """How people call it."""
        return ticket_ident(self.digest)

    def state(self, now: int) -> str:
        """What it is good for: "open" (somebody may come with it), used, void, revoked or expired."""
        if self.revoked:
            return "revoked"
        if self.used_by is not None:
            return "used"
        if self.expires <= now:
            return "expired"
        return "void" if self.aborted >= ABORTED_MAX else "open"


class TooManyTickets(Exception):
    """TICKETS_MAX are valid."""


class Tickets:
    """All of one member's."""

    def __init__(self) -> None:
        self._tickets: dict[bytes, IssuedTicket] = {}
        self.busy: set[bytes] = set()
        """Public keys of nodes that talk to this member now, or whose last try is just being undone, and the digests of
        their tickets."""

    def add(self, ticket: IssuedTicket, now: int) -> None:
        """Remember a new ticket; TooManyTickets."""
        self.forget_old(now)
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
        """The ticket of that secret."""
        return self._tickets.get(digest)

    def use(self, digest: bytes, uuid: bytes) -> None:
        """The node `uuid` has joined with it."""
        known = self._tickets.get(digest)
        if known is not None:
            self._tickets[digest] = replace(known, used_by=uuid)

    def release(self, uuid: bytes, *, aborted: bool = False) -> None:
        """Nothing came of the join of the node `uuid`, or it was `aborted`: its ticket may be used again."""
        for ticket in list(self._tickets.values()):
            if ticket.used_by == uuid:
                self._tickets[ticket.digest] = replace(ticket, used_by=None, aborted=ticket.aborted + aborted)

    def note(self, digest: bytes, use: TicketUse) -> None:
        """Somebody came with it. The oldest refusals go first when there are too many; one that repeats is one."""
        known = self._tickets.get(digest)
        if known is None:
            return
        use = replace(use, who=clipped(use.who, WHO_MAX), what=clipped(use.what, WHAT_MAX))
        uses = [kept for kept in known.uses if (kept.who, kept.what) != (use.who, use.what)]
        if len(uses) >= USES_MAX:
            uses.remove(next((kept for kept in uses if not kept.nodeid), uses[0]))
        self._tickets[digest] = replace(known, uses=(*uses, use))

    def revoke(self, ident: str, now: int) -> list[IssuedTicket]:
        """Let nobody come any more with the ticket `ident`, or with ALL that are open; gives which these are."""
        found = [
            ticket
            for ticket in self._tickets.values()
            if ticket.ident == ident or (ident == ALL and ticket.state(now) == "open")
        ]
        revoked = [replace(ticket, revoked=True, expires=min(ticket.expires, now)) for ticket in found]
        self._tickets |= {ticket.digest: ticket for ticket in revoked}
        return revoked

    def all(self) -> list[IssuedTicket]:
        """Those that are remembered, the oldest first."""
        return list(self._tickets.values())

    def open_until(self, now: int) -> int:
        """When the last ticket expires with which somebody may still come; 0 for none."""
        return max((ticket.expires for ticket in self._tickets.values() if ticket.expires > now), default=0)

    @staticmethod
    def is_open(ticket: IssuedTicket, now: int) -> bool:
        """Whether anybody may come with it."""
        return ticket.used_by is None and ticket.expires > now

    def forget_old(self, now: int) -> None:
        """Drop those that expired long ago."""
        self._tickets = {digest: kept for digest, kept in self._tickets.items() if kept.expires + KEPT_S > now}

    def to_bytes(self) -> bytes:
        """The file's content."""
        rows = [
            {
                "digest": ticket.digest.hex(),
                "expires": ticket.expires,
                "node_name": ticket.node_name,
                "used_by": None if ticket.used_by is None else ticket.used_by.hex(),
                "votes": ticket.votes,
                "aborted": ticket.aborted,
                "revoked": ticket.revoked,
                "uses": [[use.when, use.who, use.what, use.nodeid] for use in ticket.uses],
            }
            for ticket in self._tickets.values()
        ]
        return json.dumps(rows, indent=1, ensure_ascii=False).encode() + b"\n"

    @staticmethod
    def parse(data: bytes) -> "Tickets":
        """The tickets in a file; ValueError if it is none."""
        tickets = Tickets()
        try:
            rows = json.loads(data)
            for row in rows[: 2 * TICKETS_MAX]:
                ticket = _read(row)
                tickets._tickets[ticket.digest] = ticket
        except (TypeError, KeyError, AttributeError, RecursionError) as error:
            raise ValueError(f"no list of tickets: {error}") from None
        return tickets


def _read(row: dict[str, Any]) -> IssuedTicket:
    used_by, name = row["used_by"], row["node_name"]
    if type(row["expires"]) is not int or type(row["votes"]) is not int or not (name is None or isinstance(name, str)):
        raise ValueError("a ticket without its expiry or votes")
    aborted = row.get("aborted", 0)
    if type(aborted) is not int:
        raise ValueError("a ticket without its count of aborted joins")
    uuid = None if used_by is None else bytes.fromhex(used_by)
    if uuid is not None and len(uuid) != UUID_SIZE:
        raise ValueError("a ticket used by nobody")
    # Earlier versions write neither.
    revoked, uses = row.get("revoked", False) is True, tuple(_read_use(use) for use in row.get("uses", [])[:USES_MAX])
    digest = bytes.fromhex(row["digest"])
    return IssuedTicket(digest, row["expires"], name, uuid, row["votes"], aborted, revoked, uses)


def _read_use(use: Any) -> TicketUse:
    match use:
        case [int() as when, str() as who, str() as what, int() as nodeid]:
            return TicketUse(when, clipped(who, WHO_MAX), clipped(what, WHAT_MAX), nodeid)
    raise ValueError("a ticket with a use that is none")
