"""The inviting node's side of `totemctl witness join` (protocol/, chapter "Joining", section "Witness")."""

import time
from collections.abc import Awaitable, Callable
from ipaddress import ip_address
from typing import Final

import trio

from totemd.config.model import WitnessSettings
from totemd.daemon.managed.invitations import Invitations
from totemd.daemon.managed.proposals import Proposer, explained
from totemd.errors import MachineError, OperatorError, ServiceError
from totemd.ids import NodeId
from totemd.managed.change import Change
from totemd.managed.editing.witness import add_witness
from totemd.managed.join.issued_tickets import IssuedTicket, TicketUse
from totemd.managed.join.messages import Message, Refused, Welcome, WitnessHello, WitnessOffer
from totemd.managed.join.ticket import secret_digest
from totemd.node import Node
from totemd.wire.witness import WitnessRecord

_ENROLLED: Final = "became the witness"
"""Part of the stored tickets' format. Never reword it."""
_NEW_TICKET: Final = "create a new ticket with `totemctl cluster invite --witness` on a cluster node"


class WitnessEnroller:
    """Adds a host to corosync.conf as the cluster's witness, if it presents a valid invitation ticket."""

    def __init__(
        self,
        node: Node,
        invitations: Invitations,
        proposer: Proposer,
        check_quorum: Callable[[], Awaitable[None]],
        name_of: Callable[[NodeId], str],
    ) -> None:
        self._node = node
        self._invitations = invitations
        self._proposer = proposer
        self._check_quorum = check_quorum
        self._name_of = name_of
        self._one_at_a_time = trio.Lock()

    def check_cluster(self) -> None:
        """Raise OperatorError if the cluster cannot take a witness now."""
        configuration = self._node.configuration
        quorum = configuration.quorum
        if quorum.witness is not None:
            raise OperatorError(
                f"this cluster already has a witness at {quorum.witness.address}; to replace it, first run "
                "totemctl cluster witness remove"
            )
        if quorum.device_model is not None:
            raise OperatorError("a witness replaces the quorum device: first remove the section quorum.device")
        voters = [node for node in configuration.nodes if node.quorum_votes]
        if len(voters) != 2:
            raise OperatorError(f"a witness needs exactly two voting nodes, but this cluster has {len(voters)}")
        for voter in voters:
            name = self._name_of(voter.nodeid)
            if voter.quorum_votes != 1:
                raise OperatorError(
                    f"a witness requires exactly one vote per node, but {name} has {voter.quorum_votes} votes"
                )
            if voter.nodeid not in self._node.quorum.membership.members:
                raise OperatorError(f"both nodes must be running to add a witness, but {name} is not a member")

    async def answer(self, hello: WitnessHello) -> Message:
        """Answer a host that asks to become the witness. An unknown invitation ticket is refused at once."""
        digest, tickets = secret_digest(hello.secret, witness=True), self._invitations.tickets
        if tickets.find(digest) is not None:
            async with self._one_at_a_time:
                if (ticket := tickets.find(digest)) is not None:
                    reply = await self._answer(hello, ticket)
                    await self._record_use(hello, ticket, reply)
                    return reply
        return Refused("ticket", (f"the inviting node has no record of this ticket; {_NEW_TICKET}",))

    async def _answer(self, hello: WitnessHello, ticket: IssuedTicket) -> Message:
        witness, now = self._node.configuration.quorum.witness, int(time.time())
        repeats = ticket.used_by == hello.witness_id
        if repeats and witness is not None and witness.ident == hello.witness_id:
            return Welcome()
        resumes = repeats and ticket.expires > now and all(use.what != _ENROLLED for use in ticket.uses)
        if (state := ticket.state(now)) != "open" and not resumes:
            return Refused(state, (f"this ticket is no longer valid ({state}); {_NEW_TICKET}",))
        try:
            await self._check_quorum()
            self.check_cluster()
            self._check_address(hello.address)
            if not hello.stored:
                return WitnessOffer(WitnessRecord(tuple(self._node.configuration.voter_keys.values())).encode())
            return await self._propose(hello, ticket)
        except ServiceError as error:
            return Refused("no_quorum", (str(error),))
        except (OperatorError, MachineError) as error:
            if resumes:
                # The change from an earlier attempt may still be committed, so the witness must keep its record.
                return Refused("failed", (str(error),))
            self._invitations.tickets.release(hello.witness_id)
            return Refused("rejected", (str(error),))

    def _check_address(self, address: str) -> None:
        parsed = ip_address(address)
        if "%" in address or parsed.is_unspecified or parsed.is_multicast:
            raise OperatorError(f"invalid witness address {address!r}: expected a unicast address without a zone")
        for node in self._node.configuration.nodes:
            if address in dict(node.links).values():
                raise OperatorError(
                    f"{address} is the address of {self._name_of(node.nodeid)}; the witness must run on a third host"
                )

    async def _propose(self, hello: WitnessHello, ticket: IssuedTicket) -> Message:
        def compose(base: Change) -> str:
            self.check_cluster()
            latest = self._invitations.tickets.find(ticket.digest)
            if latest is None or latest.revoked:
                raise OperatorError(f"this ticket was revoked; {_NEW_TICKET}")
            settings = WitnessSettings(hello.witness_id, hello.address, hello.port, hello.fingerprint)
            return add_witness(base.text, settings)

        self._invitations.tickets.use(ticket.digest, hello.witness_id)
        await self._invitations.store()
        who = f"ticket {ticket.ident} of node {self._node.nodeid}"
        what = f"the witness at {hello.address} is added"
        outcome = await self._proposer.propose("edit", compose, who=who, what=what)
        if outcome.undecided:
            return Refused("busy", (explained(outcome, self._name_of),))
        if not outcome.accepted:
            raise OperatorError(explained(outcome, self._name_of))
        self._invitations.tickets.complete(ticket.digest, hello.witness_id)
        return Welcome()

    async def _record_use(self, hello: WitnessHello, ticket: IssuedTicket, reply: Message) -> None:
        """Record the result of a witness's join attempt in the usage log of the join ticket.

        Attempts after a successful join are not recorded, because they could push the record of the success out of the
        size-limited log.
        """
        if isinstance(reply, WitnessOffer) or any(use.what == _ENROLLED for use in ticket.uses):
            return
        what = f"was refused ({reply.code})" if isinstance(reply, Refused) else _ENROLLED
        self._invitations.tickets.note(ticket.digest, TicketUse(int(time.time()), hello.address, what))
        try:
            await self._invitations.store()
        except MachineError as error:
            self._node.log("err", "JOIN", str(error))
