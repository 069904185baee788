"""The state machine with which an existing member admits a new node to the cluster.

This member is called the sponsor. It issued the join ticket that the new node presents as its credential. This module
does no IO. See protocol/, chapter "Joining".
"""

from collections.abc import Callable
from enum import Enum
from typing import Final, Protocol

from totemd.config.model import Configuration, NodeEntry
from totemd.errors import BadPacket, OperatorError
from totemd.ids import NodeId
from totemd.managed.editing.nodelist import (
    Links,
    ListedNode,
    add_node,
    check_node_name,
    drop_node,
    replace_host,
    withhold_votes,
)
from totemd.managed.join.authentication import IdentityVerifier
from totemd.managed.join.conflicts import Candidate, free_nodeid, objections
from totemd.managed.join.issued_tickets import IssuedTicket, Tickets, TicketUse
from totemd.managed.join.joiner import JOIN_TIMEOUT_S, Close, Propose, ReadGuards, Send, SponsorAction, Warn
from totemd.managed.join.messages import (
    NEWEST,
    VERSION,
    Hello,
    Message,
    Proof,
    Refused,
    Report,
    Reservation,
    Stored,
    Welcome,
)
from totemd.managed.join.probe import ProbeOrder, Proofs
from totemd.managed.join.replacement import ReplacedHost, full_votes
from totemd.managed.join.ticket import secret_digest, ticket_ident
from totemd.managed.node_status import joining_votes
from totemd.naming import node_name
from totemd.record import replace

_REVOKED: Final = "this ticket was revoked; ask for a new one (totemctl cluster invite)"


class ClusterView(Protocol):
    """Read access to the cluster's configuration, quorum and keys, for the member that admits a joining node."""

    @property
    def configuration(self) -> Configuration:
        """The latest corosync.conf that the cluster has committed, in parsed form."""

    @property
    def text(self) -> str:
        """The text of the committed configuration."""

    @property
    def quorate(self) -> bool: ...

    def plan_replacement(self, node: NodeEntry) -> ReplacedHost:
        """Check that a new host may take the place of the dead node `node`, and return the dead host's identity.

        Raise OperatorError if the node cannot be replaced now.
        """

    def record(self) -> bytes:
        """Return the cluster's latest committed revision of corosync.conf, serialized for a joining node to save."""

    def key_ring(self) -> bytes:
        """Return the cluster keys to send to a joining node, in the format of the key file."""

    def probe_order(self, address: str) -> tuple[ProbeOrder, Proofs]:
        """Prepare a connectivity test between the joining node at `address` and the online members.

        Return the test parameters for the node, and the HMACs expected for link 0. Each member puts an HMAC in its
        reply, and the node reports the HMACs to prove that the replies arrived.
        """

    def proofs(self, order: ProbeOrder, address: str) -> Proofs:
        """Return the HMACs that the joining node at `address` must report to pass the connectivity test `order`.

        The node can learn these HMACs only from the members' replies to its test packets.
        """


class _SponsorState(Enum):
    HELLO = "waiting for the join request"
    PROOF = "waiting for the joining node to prove its identity"
    REPORT = "waiting for the result of the joining node's connectivity test"
    WITHHOLDING = "waiting for the cluster to reduce the votes of the node that is being replaced"
    RESERVING = "waiting for the cluster to commit the new nodelist"
    GUARDS = "waiting for the list of what the joining node must guard"
    STORED = "waiting for the joining node to save the configuration and keys"
    DONE = "finished"


class Sponsor:
    """A member's state machine for admitting a joining node over one connection.

    Each input method returns actions, which the caller must perform in order.
    """

    def __init__(
        self,
        cluster: ClusterView,
        tickets: Tickets,
        unix_now: Callable[[], int],
        *,
        fingerprint: bytes,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        """Prepare to admit one joining node. `fingerprint` is the fingerprint of this member's TLS certificate."""
        self._cluster = cluster
        self._tickets = tickets
        self._unix_now = unix_now
        self._fingerprint = fingerprint
        self._random_bytes = random_bytes
        self._state = _SponsorState.HELLO
        # Kept so that refused attempts can be recorded in the ticket's usage log too.
        self._unverified_hello: Hello | None = None
        """The new node's request to join the cluster, kept even if its credentials are invalid; None until it
        arrives.
        """
        self._challenge: tuple[Hello, IdentityVerifier] | None = None
        """The joining node's request, and the object that verifies its answer to the authentication challenge.

        None until the challenge is sent.
        """
        self._hello: Hello | None = None
        """The joining node's first message, with its name, address and key; None until its identity is proven."""
        self._nodeid: NodeId = 0
        self._replaces: ReplacedHost | None = None
        self._expected_proofs: Proofs = ()
        """The values that a joining node must report to prove that it can reach the members on link 0.

        The node sends test datagrams to each member. Each reply holds one of these values, an HMAC that only members
        can compute.
        """
        self._extra_link_orders: tuple[ProbeOrder, ...] = ()
        """The instructions sent to the joining node for testing that it reaches the members on each link but link 0."""
        self._links: Links = ()
        """The joining node's addresses on the links other than link 0."""
        self._reservation: Reservation | None = None
        """The message that admits the node, without its guards; None until the node is in the nodelist."""
        self._exclusive: set[bytes] = set()
        """The credentials that this join has reserved, so that no concurrent join can use them.

        They are the node's public key and, if its join ticket is single-use, the ticket's hash.
        """
        self._claimed = False
        """Whether the joining node's credential (its ticket) is provisionally marked as used.

        This is the case while the cluster decides whether to add the node. A rejection makes the ticket usable again.
        """

    @property
    def authenticated(self) -> bool:
        """Whether the joining node has presented a valid join ticket and proven that it owns its private key."""
        return self._hello is not None

    @property
    def nodeid(self) -> NodeId:
        """The joiner's node id, or 0 before one is assigned."""
        return self._nodeid if self._replaces is None else self._replaces.nodeid

    @property
    def public_key(self) -> bytes:
        """The joiner's public key. Available only once the joiner is authenticated."""
        assert self._hello is not None
        return self._hello.public_key

    @property
    def ticket(self) -> str:
        """The id of the join ticket that the node presented, to be recorded in the configuration history."""
        return "" if self._hello is None else ticket_ident(secret_digest(self._hello.secret))

    @property
    def who(self) -> str:
        """The joiner's name and address, for the log."""
        return "" if self._hello is None else f"{self._hello.name} ({self._hello.address})"

    def receive(self, message: Message) -> list[SponsorAction]:
        """Handle a message from the joiner."""
        if self._state is _SponsorState.HELLO and isinstance(message, Hello):
            return self._handle_hello(message)
        if self._state is _SponsorState.PROOF and isinstance(message, Proof):
            return self._handle_proof(message)
        if self._state is _SponsorState.REPORT and isinstance(message, Report):
            return self._handle_report(message)
        if self._state is _SponsorState.STORED and isinstance(message, Stored):
            assert self._hello is not None
            self._tickets.complete(secret_digest(self._hello.secret), self._hello.uuid)
            self._state = _SponsorState.DONE
            return [Send(Welcome()), Close()]
        return self._refuse("protocol", f"unexpected {type(message).__name__} message")

    def compose(self) -> str:
        """Return the text of corosync.conf that this member should propose to the cluster for a joining node.

        Normally the text adds the node to the nodelist. If the node was added but then abandoned its join, the text
        drops it again. Raise OperatorError if the node conflicts with a configuration change made during the join.
        """
        if self._state is _SponsorState.DONE:
            return drop_node(self._cluster.text, self._nodeid)
        assert self._hello is not None
        if self._is_revoked():
            raise OperatorError(_REVOKED)
        hello, configuration = self._hello, self._cluster.configuration
        found = self._objections(self._links)
        if found:
            raise OperatorError("; ".join(found))
        if [number for number, _ in configuration.local.links] != [0, *(number for number, _ in self._links)]:
            raise OperatorError("a link was added or removed during the join; join again with the same ticket")
        dead = self._node_to_replace()
        self._nodeid = dead.nodeid if dead else hello.nodeid or free_nodeid(configuration, hello.name)
        node = ListedNode(
            self._nodeid, hello.name, hello.address, hello.uuid, hello.public_key, 0, hello.votes, self._links
        )
        text = self._cluster.text
        if dead is None:
            return add_node(text, node)
        if self._state is _SponsorState.WITHHOLDING:
            return withhold_votes(text, dead.nodeid, max(1, dead.quorum_votes - 1), full_votes(configuration, dead))
        return replace_host(text, node, configuration.config_version + 1)

    def _is_revoked(self) -> bool:
        assert self._hello is not None
        ticket = self._tickets.find(secret_digest(self._hello.secret))
        return ticket is not None and ticket.revoked

    def _node_to_replace(self) -> NodeEntry | None:
        """Return the nodelist entry of the dead node that the joining host replaces, or None if it replaces none.

        Raise OperatorError if the replacement is not allowed.
        """
        if self._replaces is None:
            return None
        assert self._hello is not None
        nodeid = self._replaces.nodeid
        if self._hello.nodeid not in (None, nodeid):
            raise OperatorError(f"this ticket is for the id {nodeid}, not {self._hello.nodeid}; omit --node-id")
        node = self._cluster.configuration.node(nodeid)
        if (
            node is None
            or node.uuid != self._replaces.uuid.hex()
            or (node.name and node.name.lower() != self._hello.name.lower())
        ):
            raise OperatorError(
                "the ticket's node was replaced, renamed or removed after this ticket was issued; ask for a new ticket"
            )
        self._cluster.plan_replacement(node)
        return node

    def _objections(self, links: Links = ()) -> list[str]:
        hello, replaces = self._hello, self._replaces.nodeid if self._replaces else None
        assert hello is not None
        candidate = Candidate(hello.name, hello.address, hello.uuid, hello.public_key, hello.nodeid, links, replaces)
        return objections(self._cluster.configuration, candidate)

    @property
    def what(self) -> str:
        """A one-line description of the nodelist change that is being proposed for the joining node.

        The configuration history shows this line, for example "node 3 (gamma) joins, from 192.0.2.3".
        """
        assert self._hello is not None
        nodeid, name, address = self._nodeid, self._hello.name, self._hello.address
        if self._replaces is None:
            if self._state is _SponsorState.DONE:
                return f"{node_name(nodeid, name)} at {address} did not complete its join"
            return f"{node_name(nodeid, name)} joins, from {address}"
        if self._state is _SponsorState.WITHHOLDING:
            return f"{node_name(nodeid, name)} loses a vote before it is replaced by the host at {address}"
        return f"{node_name(nodeid, name)} is replaced, from {address}"

    def committed(self) -> list[SponsorAction]:
        """Continue a node's join after the cluster has committed a nodelist change, and return the next actions.

        If the change added the node, ask for the guards to send it. If the change removed the node after an
        abandoned join, make the join ticket usable again.
        """
        assert self._hello is not None
        if self._state is _SponsorState.WITHHOLDING:
            return self._propose_next()
        self._claimed = False
        if self._state is _SponsorState.DONE:
            # `totemctl` prints each stored result after the joining host's name and address.
            self._record_use("did not complete its join, and was dropped from the nodelist")
            self._tickets.release(self._hello.uuid, aborted=True)
            self.forget()
            return []
        return self._reserve()

    def rejected(self, reasons: tuple[str, ...]) -> list[SponsorAction]:
        """Refuse a node's join because the cluster rejected the new nodelist. The join ticket becomes usable again."""
        if self._claimed and self._hello is not None:
            self._tickets.release(self._hello.uuid)
            self._claimed = False
        if self._state is _SponsorState.DONE:
            self.forget()
            return []
        return self._refuse("rejected", *reasons)

    def guards_read(self, guards: bytes) -> list[SponsorAction]:
        """Send the joining node the configuration, the keys and this list of what it must guard."""
        assert self._state is _SponsorState.GUARDS
        assert self._reservation is not None
        # Reading the guards can take long. The state stays, as in `guards_unreadable`.
        if self._is_revoked():
            self._record_use("was refused (revoked)")
            return [Send(Refused("revoked", (_REVOKED,))), Close()]
        self._state = _SponsorState.STORED
        return [Send(replace(self._reservation, guards=guards))]

    def guards_unreadable(self, cause: str) -> list[SponsorAction]:
        """Refuse the joining node, because this member cannot tell what it must guard."""
        assert self._state is _SponsorState.GUARDS
        text = (
            f"the inviting node cannot tell which units belong to the cluster's services: {cause}. "
            "Check `totemctl files status` there and join again, or get a ticket from another node"
        )
        # Unlike `_refuse`, this keeps the state, so that `disconnected` takes a new host out of the nodelist again.
        return [Warn(text), Send(Refused("guards", (text,))), Close()]

    def disconnected(self) -> list[SponsorAction]:
        """Clean up after the connection to the joining node is lost."""
        # If the node is already in the nodelist but has not confirmed storing the configuration, propose to remove it.
        # A replacement is never undone.
        is_reserved = self._state in (_SponsorState.GUARDS, _SponsorState.STORED)
        gave_up = is_reserved and (node := self._pending()) is not None and not node.replaced_in
        self._state = _SponsorState.DONE
        if gave_up:
            return [Propose("abort-join")]
        self.forget()
        return []

    def forget(self) -> None:
        """Mark a new node's attempt to join the cluster as over, so that another attempt may use the same credentials.

        Only one attempt at a time may use a given single-use ticket or public key.
        """
        self._tickets.busy -= self._exclusive
        self._exclusive = set()

    def undecided(self, reason: str) -> list[SponsorAction]:
        """Tell the joining node to retry, because the cluster has not decided yet whether to add it."""
        # The change may still be committed, so the node must retry with the same ticket and identity.
        self._claimed = False
        if self._state is _SponsorState.DONE:
            self.forget()
            return []
        return self._refuse("busy", reason)

    def _claim_ticket(self) -> list[SponsorAction]:
        """Mark the node's join ticket as used, and return the actions that propose adding the node to the nodelist.

        If the ticket is no longer usable, return a refusal instead.
        """
        assert self._hello is not None
        found = self._ticket_for(self._hello)
        if isinstance(found, Refused):
            return self._refuse(found.code, *found.reasons)
        # Marking the ticket first ensures that it admits no more nodes than it allows, even if they come at once.
        self._tickets.use(found.digest, self._hello.uuid)
        self._claimed = True
        return self._propose_next()

    def _propose_next(self) -> list[SponsorAction]:
        # Votes change one at a time, so that old and new majorities overlap.
        if self._replaces is not None and self._cluster.configuration.votes.get(self._replaces.nodeid, 0) > 1:
            self._state = _SponsorState.WITHHOLDING
            return [Propose("withhold-vote")]
        self._state = _SponsorState.RESERVING
        return [Propose("join" if self._replaces is None else "replace")]

    def _ticket_for(self, hello: Hello) -> IssuedTicket | Refused:
        """Look up the join ticket that a node presents in `hello`.

        Return it if it is usable, or else a refusal message.
        """
        ticket = self._tickets.find(secret_digest(hello.secret))
        if ticket is None:
            return Refused(
                "ticket",
                ("the inviting node has no record of this ticket; ask for a new one (totemctl cluster invite)",),
            )
        if ticket.revoked:
            return Refused("revoked", (_REVOKED,))
        if ticket.expires <= self._unix_now():
            return Refused("expired", ("this ticket has expired; ask for a new one (totemctl cluster invite)",))
        if ticket.used_by is not None and hello.uuid not in ticket.users:
            return Refused("used", ("this ticket has been used; ask for a new one (totemctl cluster invite)",))
        if ticket.state(self._unix_now()) == "void" and hello.uuid not in ticket.users:
            text = f"{ticket.aborted} joins with this ticket were aborted; ask for a new one (totemctl cluster invite)"
            return Refused("void", (text,))
        return ticket

    def _handle_hello(self, hello: Hello) -> list[SponsorAction]:
        self._unverified_hello = hello
        ticket = self._ticket_for(hello)
        if isinstance(ticket, Refused):
            return self._refuse(ticket.code, *ticket.reasons)
        if hello.version != VERSION:
            return self._refuse(
                "version",
                f"the cluster member uses join protocol version {VERSION}, but the joining host uses {hello.version}",
            )
        if ticket.node_name is not None and ticket.node_name.lower() != hello.name.lower():
            return self._refuse("name", f'this ticket is for the node "{ticket.node_name}", not for "{hello.name}"')
        if hello.votes > ticket.votes:
            text = (
                f"this ticket allows at most {ticket.votes} vote{'' if ticket.votes == 1 else 's'}, not "
                f"{hello.votes}; get another ticket with: totemctl cluster invite --votes {hello.votes}"
            )
            return self._refuse("votes", text)
        name = self._cluster.configuration.cluster_name
        if hello.cluster != name:
            return self._refuse("cluster", f'the ticket is for another cluster: the contacted node is in "{name}"')
        if hello.newest < NEWEST:
            text = "this host's totemd is too old; install the member's version here, then join with the same ticket"
            return self._refuse("version", text)
        examiner = IdentityVerifier(self._fingerprint, hello.uuid, hello.public_key, self._random_bytes)
        try:
            question = examiner.question()
        except BadPacket as error:
            return self._refuse("protocol", str(error))
        # The claimed identity may come from a world-readable file, so reserve and reveal nothing until it is proven.
        self._challenge = hello, examiner
        self._state = _SponsorState.PROOF
        return [Send(question)]

    def _handle_proof(self, proof: Proof) -> list[SponsorAction]:
        assert self._challenge is not None
        hello, examiner = self._challenge
        if not examiner.is_proven(proof):
            return self._refuse("identity", "this host does not have the private key of the node that it claims to be")
        ticket = self._ticket_for(hello)
        if isinstance(ticket, Refused):
            return self._refuse(ticket.code, *ticket.reasons)
        exclusive = {hello.public_key, ticket.digest} if ticket.max_uses == 1 else {hello.public_key}
        if exclusive & self._tickets.busy:
            return self._refuse("busy", "an earlier join with this ticket or from this host is still in progress")
        self._tickets.busy |= exclusive
        self._hello, self._exclusive, self._replaces = hello, exclusive, ticket.replaces
        return self._admit(hello, ticket)

    def _admit(self, hello: Hello, ticket: IssuedTicket) -> list[SponsorAction]:
        """Continue the join of a node that has proven its identity, or refuse it.

        A node that an earlier attempt already added to the nodelist gets the configuration and keys. A new node is told
        to test its connectivity to the members.
        """
        if not self._cluster.quorate:
            if any(user != hello.uuid for user in ticket.users):
                # Quorum can lapse briefly while another user of this ticket enters the ring.
                return self._refuse("busy", "the cluster has no quorum at the moment")
            return self._refuse("no_quorum", "the cluster has no quorum, so nothing can be changed; try again later")
        try:
            # A replaced node keeps its name, which may come from a corosync cluster with other naming rules.
            if ticket.node_name is None or ticket.replaces is None:
                check_node_name(hello.name)
        except OperatorError as error:
            return self._refuse("name", str(error))
        if self._pending() is not None:
            # This is a retry after one side lost the end of the exchange. A node with its votes needs no retry.
            self._tickets.use(ticket.digest, hello.uuid)
            return self._reserve()
        try:
            self._node_to_replace()
        except OperatorError as error:
            return self._refuse("replace", str(error))
        found = self._objections()
        if found:
            return self._refuse("duplicate", *found)
        self._state = _SponsorState.REPORT
        order, self._expected_proofs = self._cluster.probe_order(hello.address)
        self._extra_link_orders = order.further
        return [Send(order)]

    def _handle_report(self, report: Report) -> list[SponsorAction]:
        """Check the joining node's connectivity report, and propose adding the node if it has reached all members."""
        # A report of success is believed only if it contains the HMACs from the members' probe replies.
        if report.problems:
            return self._refuse("unreachable", *report.problems)
        if [number for number, _ in report.links] != [order.link for order in self._extra_link_orders]:
            return self._refuse("protocol", "the joining node did not report an address on each of the cluster's links")
        found = self._objections(report.links)
        if found:
            return self._refuse("duplicate", *found)
        self._links = report.links
        wanted = set(self._expected_proofs)
        for order, (_, address) in zip(self._extra_link_orders, report.links, strict=True):
            wanted.update(self._cluster.proofs(order, address))
        missing = sorted({nodeid for nodeid, _, _ in wanted - set(report.proofs)})
        if missing:
            nodes = f"node{'s' * (len(missing) > 1)} {', '.join(map(str, missing))}"
            return self._refuse("unreachable", f"the joining node reported no connectivity test results for {nodes}")
        return self._claim_ticket()

    def _listed(self) -> NodeEntry | None:
        """Return the joining node's nodelist entry if it already has one, as after an interrupted attempt; else None.

        The entry's uuid, public key and address must all match.
        """
        hello = self._hello
        assert hello is not None
        for node in self._cluster.configuration.nodes:
            if node.uuid == hello.uuid.hex() and node.public_key == hello.public_key and node.address == hello.address:
                return node
        return None

    def _pending(self) -> NodeEntry | None:
        """Return the joining node's nodelist entry if the join is half done, else None.

        A node is first listed with 0 quorum votes. The join is complete when it gets its votes.
        """
        node = None if self._hello is None else self._listed()
        return node if node is not None and joining_votes(self._cluster.configuration, node) is not None else None

    def _reserve(self) -> list[SponsorAction]:
        # A member that has just returned may learn of a revocation while the cluster decides.
        if self._is_revoked():
            return self._refuse("revoked", _REVOKED)
        node = self._listed()
        if node is None:
            return self._refuse(
                "busy", "another configuration change removed the joining node from the nodelist; try again"
            )
        assert self._challenge is not None
        _, examiner = self._challenge
        keys = examiner.box_keys(self._cluster.key_ring())
        self._nodeid = node.nodeid
        self._record_use(f"was added as node {node.nodeid}", node.nodeid)
        self._reservation = Reservation(node.nodeid, self._cluster.record(), keys, JOIN_TIMEOUT_S)
        self._state = _SponsorState.GUARDS
        return [ReadGuards()]

    def _refuse(self, code: str, *reasons: str) -> list[SponsorAction]:
        if code != "busy":
            self._record_use(f"was refused ({code})")
        self._state = _SponsorState.DONE
        return [Send(Refused(code, reasons)), Close()]

    def _record_use(self, what: str, nodeid: NodeId = 0) -> None:
        """Add this join attempt to the join ticket's usage log. `what` describes the attempt's result."""
        if self._unverified_hello is not None:
            who = f"{self._unverified_hello.name} ({self._unverified_hello.address})"
            self._tickets.note(
                secret_digest(self._unverified_hello.secret), TicketUse(self._unix_now(), who, what, nodeid)
            )
