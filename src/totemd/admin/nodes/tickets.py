"""The operations on join tickets. Each is kept by the node that issued it."""

from typing import Annotated, Any, Final

from totemd.admin import replica_setup
from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, Field, Name, NodeName, OnNode, operation
from totemd.admin.session import Session
from totemd.client import requests
from totemd.client._decoding import decode, decode_list
from totemd.client.records import as_map
from totemd.ids import NodeId
from totemd.limits import TICKET_TTL_MAX_S, TICKET_USES_MAX, VOTES_MAX
from totemd.managed.join.issued_tickets import ALL
from totemd.naming import in_ranges
from totemd.record import record, replace

TIMEOUT_S: Final = 30.0


Lifetime = Annotated[int, Field("Seconds until the ticket expires", 1, TICKET_TTL_MAX_S)]


@record
class NewTicket:
    """A secret ticket, which cannot be retrieved again. The new host must reach one of `contacts` (address, port)."""

    ticket: str
    id: str
    expires: int
    contacts: tuple[tuple[str | int, ...], ...]


@record
class ReplacementTicket(NewTicket):
    """A secret ticket with which a new host becomes the node `nodeid`."""

    nodeid: NodeId
    name: str


@record
class TicketUse:
    """An attempt to join with a ticket."""

    when: int
    who: str
    what: str
    nodeid: NodeId | None

    def __str__(self) -> str:
        # `who` has the name. For an added node, `what` gives only the id.
        return f"{self.who} was added with id {self.nodeid}" if self.nodeid else f"{self.who} {self.what}"


@record
class TicketState:
    """The status of a ticket. The secret is omitted."""

    id: str
    state: str
    expires: int
    node_name: str | None
    votes: int
    uses: tuple[TicketUse, ...]
    witness: bool = False
    replaces: NodeId | None = None
    max_uses: int = 1
    uses_left: int | None = None
    issuer: NodeId | None = None


@operation(
    Declaration(
        "Invite a node",
        "cluster invite",
        risk="Until the ticket expires, anyone who has it can join as a node and obtain the cluster's key.",
        route="POST /tickets",
        node_route="POST /nodes/{nodeid}/tickets",
        right="cluster_invite",
    )
)
def invite(
    session: Session,
    node_name: Annotated[str | None, Field("Name of the new node (optional)", 1, 255, r"^[^\x00]+$")] = None,
    ttl_s: Lifetime = 600,
    votes: Annotated[int, Field("Votes of the new node", 0, VOTES_MAX)] = 1,
    uses: Annotated[int, Field("Number of nodes", 1, TICKET_USES_MAX)] = 1,
    witness: Annotated[bool, Field("Invite a witness instead of a node")] = False,
    node: OnNode = None,
) -> NewTicket:
    """Create a ticket, then run totemctl cluster join on the new host."""
    request = requests.cluster_invite(ttl_s, node_name, votes, uses)
    if witness:
        if (node_name, votes, uses) != (None, 1, 1):
            raise CommandError(
                "--node-name, --votes and --uses apply to nodes and cannot be combined with --witness", "usage"
            )
        request = requests.cluster_invite_witness(ttl_s)
    elif uses > 1 and node_name is not None:
        raise CommandError(f"--node-name cannot be combined with --uses {uses}: node names are unique", "usage")
    return decode(NewTicket, session.ask(session.on(node, request), TIMEOUT_S))


@operation(
    Declaration(
        "Replace",
        "cluster invite --replace NODE",
        risk="Once the new host has joined, the cluster rejects any host that boots from the node's old disk.",
        route="POST /nodes/{nodeid}/replace",
        right="cluster_invite_replacement",
        destructive=True,
    )
)
def replace_node(session: Session, node: NodeName, ttl_s: Lifetime = 600) -> ReplacementTicket:
    """Create a ticket with which a new host takes over the name, id and votes of a dead node."""
    ticket = decode(ReplacementTicket, session.ask(requests.cluster_invite_replacement(node, ttl_s), TIMEOUT_S))
    replica_setup.warn_about_replacement(session)
    return ticket


@operation(
    Declaration(
        "List the tickets",
        "cluster invite --list",
        route="GET /tickets",
        node_route="GET /nodes/{nodeid}/tickets",
        right="cluster_tickets",
    )
)
def list_tickets(session: Session, node: OnNode = None) -> tuple[TicketState, ...]:
    """List the join tickets of all members, or those that one has issued."""
    if node is not None:
        return _ask_issuer(session, node, requests.cluster_tickets())
    tickets, silent = _all_tickets(session)
    if silent:
        session.warn(f"the tickets of {silent} are not listed, because there was no answer")
    return tickets


@operation(
    Declaration(
        "Revoke the ticket",
        "cluster invite --revoke ID",
        risk="Nodes that have already joined with the ticket stay in the cluster.",
        route="DELETE /tickets/{ticket}",
        node_route="DELETE /nodes/{nodeid}/tickets/{ticket}",
        right="cluster_revoke",
        no_content=True,
    )
)
def revoke_ticket(session: Session, ticket: Name, node: OnNode = None) -> tuple[TicketState, ...]:
    """Revoke the join ticket with this id, or "all", whichever node has issued it."""
    if node is None:
        revoked = _revoke_anywhere(session, ticket)
    else:
        revoked = _ask_issuer(session, node, requests.cluster_revoke(ticket))
    for use in (use for each in revoked for use in each.uses if use.nodeid is not None):
        session.warn(f"{use} with this ticket. To remove that node: totemctl node remove {use.nodeid}")
    return revoked


def _revoke_anywhere(session: Session, ident: str) -> tuple[TicketState, ...]:
    request = requests.cluster_revoke(ident)
    known, silent = _all_tickets(session)
    if ident == ALL:
        issuers = {str(ticket.issuer) for ticket in known if ticket.state == "open"}
    else:
        issuers = {str(ticket.issuer) for ticket in known if ticket.id == ident}
    revoked: list[TicketState] = []
    for issuer in sorted(issuers):
        revoked += _ask_issuer(session, issuer, request)
    if ident == ALL and silent:
        session.warn(_revoke_later(session, ident, silent))
    elif ident != ALL and not revoked:
        advice = "see totemctl cluster invite --list"
        if silent:
            advice = _revoke_later(session, ident, silent)
        raise CommandError(f'the members did not issue ticket "{ident}"; {advice}', "failed_operation")
    return tuple(revoked)


def _revoke_later(session: Session, ident: str, silent: str) -> str:
    """Leave a revocation with the members for the `silent` nodes, and say what becomes of it."""
    session.ask(requests.Request("cluster_revoke_later", {"ticket": ident}, as_map), TIMEOUT_S)
    return f"{silent} did not answer, and will apply the revocation on returning"


def _ask_issuer(session: Session, node: str, request: requests.Request[dict[str, Any]]) -> tuple[TicketState, ...]:
    issuer = session.member(node).nodeid
    tickets = decode_list(TicketState, session.ask(session.on(node, request), TIMEOUT_S), "tickets")
    return tuple(replace(ticket, issuer=issuer) for ticket in tickets)


def _all_tickets(session: Session) -> tuple[tuple[TicketState, ...], str]:
    """Return the tickets of all nodes that answer, and the names of the other nodes."""
    tickets: list[TicketState] = []
    silent = []
    for node in session.daemon.nodes():
        try:
            tickets += _ask_issuer(session, str(node.nodeid), requests.cluster_tickets())
        except CommandError:
            if node.local:
                raise
            silent.append(session.label(str(node.nodeid)))
    return tuple(tickets), in_ranges(silent)
