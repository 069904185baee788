"""HTTP API endpoints that add, remove and stop nodes, or let an excluded node back into the ring."""

from typing import Annotated, Final

from msgspec import Meta

from totemd.client._decoding import decode, decode_list
from totemd.client.errors import Refused
from totemd.ids import NodeId
from totemd.limits import TICKET_TTL_MAX_S, VOTES_MAX
from totemd.record import record
from totemd.services.pauses import PAUSE_MAX_S
from totemd.web.api.operation import Body, Call, Name, NodeNumber, Operation


class Invitation(Body):
    """A request for a join ticket: the ticket's lifetime, and the name and votes allowed for the new node."""

    ttl_s: Annotated[int, Meta(ge=1, le=TICKET_TTL_MAX_S)] = 600
    node_name: Name | None = None
    votes: Annotated[int, Meta(ge=0, le=VOTES_MAX)] = 1


class Pause(Body):
    """How long this host may freeze, as for a VM snapshot, without being evicted."""

    seconds: Annotated[int, Meta(ge=1, le=PAUSE_MAX_S)]


@record
class NewTicket:
    """A secret ticket for `totemctl cluster join`. It cannot be retrieved again."""

    ticket: str
    id: str
    expires: int


@record
class TicketState:
    """The status of a ticket that this node has issued to let a new node join. The secret is omitted."""

    id: str
    state: str
    expires: int
    node_name: str | None
    votes: int


@record
class Removal:
    """The HTTP API's response to removing a node. `version` is the configuration version that removed it."""

    nodeid: NodeId
    name: str
    version: int
    advice: str


@record
class Reloaded:
    """The result of a configuration reload.

    `refused` has the reason for each node that rejected its corosync.conf, by node id. `silent` lists the nodes that
    did not reply.
    """

    refused: dict[str, str]
    silent: tuple[NodeId, ...]


async def invite(call: Call, body: Invitation) -> NewTicket:
    """Create a ticket with which a new node can join.

    Until the ticket expires, anyone who has it can join and obtain the cluster's key.
    """
    return decode(NewTicket, await (await call.daemon()).cluster_invite(body.ttl_s, body.node_name, body.votes))


async def list_tickets(call: Call) -> tuple[TicketState, ...]:
    """List the join tickets that this node has issued."""
    return decode_list(TicketState, await (await call.daemon()).cluster_tickets(), "tickets")


async def revoke_ticket(call: Call, ticket: Name) -> None:
    """Revoke the join ticket with this id."""
    await (await call.daemon()).cluster_revoke(ticket)


async def remove_node(call: Call, nodeid: NodeNumber, force: bool = False) -> Removal:
    """Remove another node permanently.

    A running node is removed only with `force`, which stops the node's daemon. Drain the node first. Otherwise, its
    highly available services are down until another node takes over.
    """
    daemon = await call.daemon()
    before = await daemon.config_show()
    try:
        return decode(Removal, await daemon.cluster_remove(str(nodeid), force=force))
    except Refused as refusal:
        # A removal has several steps, and a later ring can commit the step during which quorum was lost.
        after = await daemon.config_show()
        if refusal.code == "no_resources" or after.pending is not None or after.version != before.version:
            raise Refused("open", f"the removal of node {nodeid} may be incomplete: {refusal.message}") from None
        raise


async def kill_node(call: Call, nodeid: NodeNumber) -> None:
    """Stop a node's daemon, without stopping its services first."""
    await (await call.daemon()).kill(nodeid, "an HTTP API client asked to stop this daemon")


async def shut_down(call: Call) -> None:
    """Stop this node's daemon, unless one of its clients objects."""
    try:
        await (await call.daemon()).shutdown()
    except Refused as refusal:
        # After a 503, a client or proxy might try another node, and shut that one down.
        raise Refused("rejected" if refusal.code == "busy" else refusal.code, refusal.message) from None


async def pause(call: Call, body: Pause) -> None:
    """Announce that this host may freeze, as for a VM snapshot, so that the other nodes do not evict it meanwhile."""
    await (await call.daemon()).pause(body.seconds)


async def reload(call: Call) -> Reloaded:
    """Make all members read their configuration file again."""
    outcome = await (await call.daemon()).reload()
    return Reloaded({str(nodeid): reason for nodeid, reason in outcome.refused}, outcome.silent)


OPERATIONS: Final = (
    Operation("POST", "/tickets", "admin", invite),
    Operation("GET", "/tickets", "admin", list_tickets),
    Operation("DELETE", "/tickets/{ticket}", "admin", revoke_ticket),
    Operation("DELETE", "/nodes/{nodeid}", "admin", remove_node),
    Operation("POST", "/nodes/{nodeid}/kill", "admin", kill_node),
    Operation("POST", "/shutdown", "admin", shut_down),
    Operation("POST", "/pause", "operator", pause),
    Operation("POST", "/reload", "operator", reload),
)
