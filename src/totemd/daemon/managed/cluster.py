"""Administration of a cluster that replicates its own configuration: adding and removing nodes and links.

Requests come from totemctl and from joining nodes. Follow-up steps, such as activating a new node's votes, are
triggered by membership and configuration events. Every configuration change is proposed to the other members.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Final

import trio

from totemd.config.model import Configuration, NodeEntry, TransportKind
from totemd.daemon.managed.departures import KILL_TIMEOUT_S as KILL_TIMEOUT_S
from totemd.daemon.managed.departures import Departures
from totemd.daemon.managed.invitations import Invitations
from totemd.daemon.managed.link_trials import LinkTester
from totemd.daemon.managed.node_settings import NodeEditor
from totemd.daemon.managed.proposals import Proposer, explained
from totemd.daemon.managed.replicas import KnownReplicas
from totemd.daemon.managed.slow_requests import answer
from totemd.daemon.witness.enrolment import WitnessEnroller
from totemd.errors import Code, OperatorError, ServiceError
from totemd.ids import NodeId
from totemd.ipc.native.cluster_requests import Done
from totemd.ipc.native.ports import NodeChange
from totemd.managed.change import Change, Kind
from totemd.managed.completion import AlreadyCompleted, Completion, CompletionPlanner
from totemd.managed.departure import witness_obstacle
from totemd.managed.editing.links import NewLink, check_removable, link_numbers, plan_link, without_link
from totemd.managed.editing.nodelist import check_node_name
from totemd.managed.editing.witness import drop_witness
from totemd.managed.join.issued_tickets import IssuedTicket, Tickets
from totemd.managed.join.joiner import SponsorAction
from totemd.managed.join.probe import (
    ASK_UNICAST,
    MAGIC,
    PROBE_ID_SIZE,
    ProbeOrder,
    Proofs,
    Responder,
    answer_proof,
    probe_key,
    targets,
)
from totemd.managed.join.replacement import ReplacedHost, full_votes, plan_replacement, quorum_advice
from totemd.managed.join.sponsor import Sponsor
from totemd.managed.join.ticket import Ticket
from totemd.managed.link_trial import Trial
from totemd.managed.removal import find_listed
from totemd.node import Node
from totemd.node.effects import SendNow
from totemd.services.changes.api import Outcome
from totemd.services.changes.service import ReplicatedConfiguration
from totemd.services.link_trials import IDENT_SIZE
from totemd.services.quorum import MODEL_MEMBERSHIP
from totemd.wire.replicas import ReplicaSet

LEAVE_PAUSE_S: Final = 0.2
"""How long the daemon delays its exit after `totemctl cluster leave`, so that the command gets its reply."""

SYNC_TIMEOUT_S: Final = 5.0
"""How long a cluster administration request waits for a new ring to finish forming before quorum is checked."""

NO_QUORUM: Final = Code.NO_RESOURCES
"""The error code that clients get when there is no quorum."""


class ClusterFront:
    """The handler for cluster administration requests: inviting and removing nodes, and adding and removing links.

    It implements two interfaces: `ClusterPort` for local clients, and `ClusterView` for admitting new nodes.
    """

    def __init__(
        self,
        node: Node,
        changes: ReplicatedConfiguration,
        state_dir: Path,
        proposer: Proposer,
        pump: Callable[[], None],
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._node = node
        self._changes = changes
        self._random_bytes = random_bytes
        self._pump = pump
        self._proposer = proposer
        self._completing = CompletionPlanner(node.nodeid)
        self._may_change = False
        self._changed = trio.Event()
        self._invitations = Invitations(
            state_dir,
            where=lambda: (self.configuration.local.address, self.configuration.join_port),
            new_sponsor=self._new_sponsor,
            carry=self._propose_join_change,
            log=self._log,
            enrol=lambda hello: self._enroller.answer(hello),
            cluster_id=node.configuration.cluster_id,
            tokens=node.api.tokens,
        )
        self._enroller: WitnessEnroller = WitnessEnroller(
            node, self._invitations, proposer, self._check_quorum, self._name_of
        )
        cluster_id = node.configuration.cluster_id
        assert cluster_id is not None, "managed"
        self._cluster_id = cluster_id
        self._responder = Responder(node.nodeid, cluster_id, self._secrets)
        if node.encrypted_envelope is not None:
            node.encrypted_envelope.on_unencrypted = self._handle_join_probe
        assert node.trials is not None, "managed"
        self._trier = LinkTester(node, node.trials, cluster_id, self._secrets, pump)
        self._replicas = KnownReplicas(node, state_dir, cluster_id)
        self._editor = NodeEditor(
            node,
            changes,
            proposer,
            self._trier,
            self._replicas,
            state_dir,
            name_of=self._name_of,
            check_accepted=self._check_accepted,
        )
        self._departures = Departures(
            node,
            changes,
            proposer,
            self._replicas,
            pump,
            name_of=self._name_of,
            check_quorum=self._check_quorum,
            check_accepted=self._check_accepted,
        )
        node.quorum.track_start(self, MODEL_MEMBERSHIP, current=False, changes=True)

    async def run(self, nursery: trio.Nursery) -> None:
        """Run the background tasks for adding and removing nodes and for testing new links, until cancelled.

        Administration requests from clients run as tasks in `nursery`.
        """
        self._nursery = nursery
        if self._node.encrypted_envelope is not None:
            self._trier.serve(nursery)
            nursery.start_soon(self._editor.commit_provisional, lambda: self._changed)
        nursery.start_soon(self._invitations.run)
        nursery.start_soon(self._invitations.keep_saved)
        nursery.start_soon(self._replicas.keep_saved)
        await self._run_follow_up_changes()

    def push(self, event: object) -> None:
        """Receive a membership or quorum event, and wake the tasks that are waiting for one."""
        self.notice()

    def notice(self) -> None:
        """Wake the tasks that wait for a change of membership, quorum or configuration."""
        self._invitations.configuration_changed()
        self._changed.set()
        self._changed = trio.Event()

    async def end_invitations(self) -> None:
        """Revoke this node's tickets, and erase their TLS key. Raises MachineError."""
        await self._invitations.end_all()

    # Client requests

    def invite(
        self, ttl_s: int, node_name: str | None, votes: int, done: Done, uses: int = 1, parent: bytes = b""
    ) -> None:
        async def invite() -> dict[str, object]:
            if node_name is not None:
                check_node_name(node_name)
                if uses > 1:
                    raise OperatorError(f"a ticket for {uses} nodes cannot be restricted to one node name")
            await self._check_quorum()
            ticket = await self._invitations.invite(
                self.configuration.cluster_name, ttl_s, node_name, votes, uses=uses, parent=parent
            )
            return _invite_reply(ticket)

        self._answer(invite, done)

    def invite_replacement(self, node: str, ttl_s: int, done: Done, parent: bytes = b"") -> None:
        async def invite() -> dict[str, object]:
            configuration = self.configuration
            dead = find_listed(configuration, node)
            host, votes = self.plan_replacement(dead), full_votes(configuration, dead)
            try:
                await self._check_quorum()
            except ServiceError as error:
                raise ServiceError(NO_QUORUM, f"{error}. {quorum_advice(configuration, self._members())}") from None
            ticket = await self._invitations.invite(
                configuration.cluster_name, ttl_s, dead.name, votes, replaces=host, parent=parent
            )
            return {**_invite_reply(ticket), "nodeid": dead.nodeid, "name": dead.name or dead.address}

        self._answer(invite, done)

    def invite_witness(self, ttl_s: int, done: Done, parent: bytes = b"") -> None:
        async def invite() -> dict[str, object]:
            await self._check_quorum()
            self._enroller.check_cluster()
            name = self.configuration.cluster_name
            return _invite_reply(await self._invitations.invite(name, ttl_s, None, 1, witness=True, parent=parent))

        self._answer(invite, done)

    def remove_witness(self, who: str, done: Done) -> None:
        async def remove() -> dict[str, object]:
            await self._check_quorum()
            witness = self.configuration.quorum.witness
            if witness is None:
                raise OperatorError("this cluster has no witness")
            if reason := await self._replicas.wait(witness_obstacle):
                raise OperatorError(f"the witness cannot be removed yet: {reason}. Then repeat this command")
            what = f"the witness at {witness.address} is removed"
            outcome = await self._proposer.propose("edit", lambda base: drop_witness(base.text), who=who, what=what)
            self._check_accepted(outcome)
            return {"id": witness.ident.hex(), "address": witness.address, "version": outcome.version}

        self._answer(remove, done)

    def tickets(self, done: Done) -> None:
        now = int(time.time())
        done({"tickets": [_describe_ticket(ticket, now) for ticket in self._invitations.tickets.all()]})

    def revoke(self, ticket: str, done: Done) -> None:
        async def revoke() -> dict[str, object]:
            revoked = await self._invitations.revoke(ticket)
            return {"tickets": [_describe_ticket(one, int(time.time())) for one in revoked]}

        self._answer(revoke, done)

    def remove(self, node: str, force: bool, who: str, done: Done) -> None:
        self._answer(partial(self._departures.remove, node, force, who), done)

    def leave(self, who: str, done: Done) -> None:
        async def leave() -> dict[str, object]:
            reply = await self._departures.leave(who)
            self._nursery.start_soon(self._leave_ring)
            return reply

        self._answer(leave, done)

    def replicas_reported(self, report: ReplicaSet, pid: int) -> None:
        self._replicas.reported(report, pid)
        self.notice()

    def set_node(self, change: NodeChange, who: str, done: Done) -> None:
        async def set_node() -> dict[str, object]:
            await self._check_quorum()
            return await self._editor.change(change, who)

        self._answer(set_node, done)

    def add_link(self, addresses: Mapping[str, str], force: bool, who: str, done: Done) -> None:
        async def add() -> dict[str, object]:
            await self._check_quorum()
            plan = plan_link(self.configuration, addresses)
            problems = await self._try(plan)
            if problems and not force:
                lines = "\n  ".join(problems)
                raise OperatorError(
                    f"nothing was changed because link {plan.number} does not work between all nodes "
                    f"(use --force to add it anyway):\n  {lines}"
                )
            what = f"link {plan.number} is added"
            outcome = await self._proposer.propose("edit", lambda base: plan.edit(base.text), who=who, what=what)
            self._check_accepted(outcome)
            return {"number": plan.number, "version": outcome.version, "problems": problems}

        self._answer(add, done)

    async def _try(self, plan: NewLink) -> list[str]:
        """Test a new network link between all members before it is added, and return the problems found."""
        members = self._listed_members()
        trial = Trial(
            self._random_bytes(IDENT_SIZE), plan.number, {nodeid: plan.addresses[nodeid] for nodeid in members}
        )
        absent = [
            f"{self._name_of(nodeid)} is not currently a member, so its address {address} could not be tested"
            for nodeid, address in sorted(plan.addresses.items())
            if nodeid not in members
        ]
        return [*(await self._trier.problems(trial, self._name_of) if len(members) > 1 else ()), *absent]

    def remove_link(self, number: int, force: bool, who: str, done: Done) -> None:
        async def remove() -> dict[str, object]:
            await self._check_quorum()
            check_removable(self.configuration, number)

            def compose(base: Change) -> str:
                # Check on every attempt: a concurrent change may have removed the link that was meant to remain.
                text = without_link(base.text, number)
                needed = self._not_reached_over(link_numbers(text))
                if needed and not force:
                    raise OperatorError(
                        f"link {number} was not removed because no other link currently reaches {', '.join(needed)} "
                        "(see totemctl cluster link; use --force to remove it anyway)"
                    )
                return text

            what = f"link {number} is removed"
            outcome = await self._proposer.propose("edit", compose, who=who, what=what)
            self._check_accepted(outcome)
            return {"number": number, "version": outcome.version}

        self._answer(remove, done)

    def _not_reached_over(self, numbers: Collection[int]) -> list[str]:
        """Return the names of the members that this node currently cannot reach over any of these links."""
        reaches = self._node.envelope.reaches
        return [self._name_of(nodeid) for nodeid in self._listed_members() if not reaches(nodeid, numbers)]

    async def _leave_ring(self) -> None:
        """Take this node out of the ring for `totemctl cluster leave`, so the others can drop it from the nodelist.

        A short delay first lets the command receive its reply.
        """
        await trio.sleep(LEAVE_PAUSE_S)
        self._node.leave(trio.current_time(), "this node has left the cluster")
        self._pump()

    def _answer(self, work: Callable[[], Awaitable[dict[str, object]]], done: Done) -> None:
        self._nursery.start_soon(answer, self._node, self._pump, work, done)

    # The view for joins

    @property
    def configuration(self) -> Configuration:
        """The active configuration."""
        return self._node.configuration

    @property
    def text(self) -> str:
        """The text of the corosync.conf that the cluster last committed."""
        return self._changes.current().text

    @property
    def quorate(self) -> bool:
        """Whether this node's partition has the quorum to change the configuration.

        While a new ring is forming, this is the answer for the previous ring; changes wait for the new one.
        """
        if not self._node.sync_in_progress:
            self._may_change = not self._changes.obstacle()
        return self._may_change

    def plan_replacement(self, node: NodeEntry) -> ReplacedHost:
        """Check that a new host may replace the failed `node`, and return the identity of the old host.

        Raise OperatorError if the node cannot be replaced now.
        """
        cases = self._node.ring.core.detector.quarantine.cases
        quarantined = [nodeid for nodeid, case in cases.items() if case.is_present(trio.current_time())]
        host = plan_replacement(self.configuration, node, {*self._members(), *quarantined})
        if self.quorate:
            self._departures.check_replaceable(node.nodeid)
        return host

    def record(self) -> bytes:
        """Serialize the current corosync.conf with its version metadata, to be sent to a joining node."""
        # A version may carry the cluster key, encrypted separately for each member. These copies are left out, because
        # none is for the joining node.
        return replace(self._changes.current(), boxes={}).encode()

    def key_ring(self) -> bytes:
        """Return the cluster's keys as the content of a key file for a joining node; empty in an unencrypted
        cluster.
        """
        return self._node.envelope.keys.file_for_joiner()

    def probe_order(self, address: str) -> tuple[ProbeOrder, Proofs]:
        """Prepare the network test that a new host at `address` must pass before it may join the cluster.

        The host sends test packets to each online member. Each reply contains a secret value, which the host must
        present as proof that the reply arrived.

        Return the test instructions for the host, and the secret values expected for link 0.
        """
        further = tuple(self._order_for(link.number, link.port) for link in self.configuration.transport.links[1:])
        order = self._order_for(0, self.configuration.transport.port, further)
        # A secret value is tied to an address, and the host reports its addresses on the other links only later.
        return order, self.proofs(order, address)

    def _order_for(self, number: int, port: int, further: tuple[ProbeOrder, ...] = ()) -> ProbeOrder:
        configuration = self.configuration
        settings = configuration.transport
        probe_id = self._random_bytes(PROBE_ID_SIZE)
        members = set(self._members()) if self._node.encrypted_envelope is not None else set()
        listed = [
            (node.nodeid, node.name, dict(node.links)[number]) for node in configuration.nodes if node.nodeid in members
        ]
        size = min(configuration.totem.netmtu_bytes, 65507) - (48 if settings.ipv6 else 28)
        secret = next(iter(self._secrets()), b"")
        return ProbeOrder(
            probe_id=probe_id,
            key=probe_key(secret, self._cluster_id, probe_id),
            port=port,
            mcast_address=settings.mcast_address if settings.kind is TransportKind.UDP else None,
            ttl=settings.ttl,
            size_bytes=size,
            members=targets(listed),
            link=number,
            further=further,
        )

    def proofs(self, order: ProbeOrder, address: str) -> Proofs:
        """Compute the secret values by which a joining host proves that it can receive packets at `address`.

        `order` holds the instructions for the host's network test, including which members to contact. Each of those
        members sends its secret values to `address`, in reply to the host's test packets.
        """
        of_order = (
            secret for secret in self._secrets() if probe_key(secret, self._cluster_id, order.probe_id) == order.key
        )
        secret = next(of_order, b"")
        proving = [target.nodeid for target in order.members]
        needs_multicast = not self._node.paths.fallback.is_supported_by(proving)
        ways = [(nodeid, asked) for nodeid in proving for asked in (order.kinds if needs_multicast else (ASK_UNICAST,))]
        wanted = (answer_proof(secret, self._cluster_id, order.probe_id, way, address) for way in ways)
        return tuple((*way, proof) for way, proof in zip(ways, wanted, strict=True))

    def _new_sponsor(self, tickets: Tickets, fingerprint: bytes) -> Sponsor:
        return Sponsor(
            self, tickets, lambda: int(time.time()), fingerprint=fingerprint, random_bytes=self._random_bytes
        )

    async def _propose_join_change(self, sponsor: Sponsor, kind: str) -> list[SponsorAction]:
        """Propose the corosync.conf change for a joining host, and wait for the cluster's decision.

        `kind` selects the change:

        - "join" adds the host.
        - "replace" gives the host the entry of a dead node.
        - "abort-join" removes the host again.

        `sponsor` is this node's state machine for admitting the host. Pass the decision to it and return its next
        actions, such as sending a reply to the host.
        """
        who = f"ticket {sponsor.ticket} of node {self._node.nodeid}"
        change_kind: Kind = "abort-join" if kind == "abort-join" else "join"
        try:
            outcome = await self._proposer.propose(
                change_kind,
                lambda base: sponsor.compose(),
                who=who,
                what=lambda: sponsor.what,
                # Rotate the key, because a replaced host has it, and an aborted joiner may have it.
                new_key_without=sponsor.nodeid if kind in ("abort-join", "replace") else None,
                successor_key=sponsor.public_key if kind == "replace" else None,
            )
        except OperatorError as error:
            return sponsor.rejected((str(error),))
        # If no member objected, the change only lost to other changes or to a membership change.
        if outcome.undecided or not (outcome.accepted or outcome.reasons):
            return sponsor.undecided(explained(outcome, self._name_of))
        if not outcome.accepted:
            return sponsor.rejected((explained(outcome, self._name_of),))
        return sponsor.committed()

    # Completion of joins and removals

    async def _run_follow_up_changes(self) -> None:
        while True:
            changed = self._changed
            now = trio.current_time()
            self._completing.update(self.configuration, self._members(), self.quorate, now, self._replicas.stores())
            due = self._completing.decide(now)
            if due is not None:
                await self._propose_follow_up(due)
                continue
            with trio.move_on_at(self._completing.next_deadline()):
                await changed.wait()

    async def _propose_follow_up(self, due: Completion) -> None:
        try:
            outcome = await self._proposer.propose(
                due.kind,
                lambda base: due.edit(base.text, base.version + 1),
                who=f"node {self._node.nodeid}",
                what=due.what,
                new_key_without=None if due.kind == "count" else due.nodeid,
            )
        except AlreadyCompleted:
            return
        except OperatorError as error:
            # If the node is no longer listed, another member has already made the change.
            if self.configuration.node(due.nodeid) is not None:
                self._log("warning", f"cannot update the cluster configuration ({due.what}): {error}")
            return
        if not outcome.accepted:
            self._log(
                "warning", f"an automatic configuration change ({due.what}) failed: {explained(outcome, self._name_of)}"
            )

    # Helpers

    def _log(self, level: str, text: str) -> None:
        self._node.log(level, "JOIN", text)

    def _members(self) -> tuple[NodeId, ...]:
        return self._node.quorum.membership.members

    def _listed_members(self) -> tuple[NodeId, ...]:
        """Return the members, excluding any that were removed from the nodelist but have not left yet."""
        return tuple(nodeid for nodeid in self._members() if self.configuration.node(nodeid))

    def _name_of(self, nodeid: NodeId) -> str:
        node = self.configuration.node(nodeid)
        return f"node {nodeid}" if node is None or not node.name else node.name

    def _secrets(self) -> list[bytes]:
        return self._node.envelope.keys.secrets()

    def _handle_join_probe(self, data: bytes, source: str) -> bool:
        """Handle a connectivity probe from a node that wants to join. Only valid probes get a reply.

        Return True if `data` is a probe, and False for any other datagram.
        """
        if not data.startswith(MAGIC):
            return False
        self._trier.receive(data)
        answer = self._responder.answer(data, trio.current_time())
        if answer is not None:
            self._node.emit(SendNow(*answer))
        return True

    async def _check_quorum(self) -> None:
        """Raise ServiceError if this node has no quorum.

        After a membership change, first wait up to SYNC_TIMEOUT_S for service synchronization to finish.
        """
        with trio.move_on_after(SYNC_TIMEOUT_S):
            while self._node.sync_in_progress:
                await trio.sleep(0.05)
        if not self.quorate:
            why = self._changes.obstacle() or "there is no quorum"
            raise ServiceError(NO_QUORUM, f"the cluster configuration cannot be changed now: {why}")

    def _check_accepted(self, outcome: Outcome) -> None:
        if outcome.accepted:
            return
        text = explained(outcome, self._name_of)
        raise ServiceError(Code.FAILED_OPERATION if outcome.quorate else NO_QUORUM, text)


def _invite_reply(ticket: Ticket) -> dict[str, object]:
    contacts = [list(contact) for contact in ticket.contacts]
    return {"ticket": ticket.to_text(), "id": ticket.ident, "expires": ticket.expires, "contacts": contacts}


def _describe_ticket(ticket: IssuedTicket, now: int) -> dict[str, object]:
    """Return a join ticket's id, state, restrictions and usage log, for a ticket listing. The secret is omitted."""
    uses = [{"when": use.when, "who": use.who, "what": use.what, "nodeid": use.nodeid or None} for use in ticket.uses]
    return {
        "id": ticket.ident,
        "state": ticket.state(now),
        "expires": ticket.expires,
        "node_name": ticket.node_name,
        "votes": ticket.votes,
        "witness": ticket.witness,
        "replaces": ticket.replaces and ticket.replaces.nodeid,
        "max_uses": ticket.max_uses,
        "uses_left": ticket.max_uses - len(ticket.users),
        "uses": uses,
    }
