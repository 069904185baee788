"""The joining node's side of the protocol that adds a node to a cluster (protocol/, chapter "Joining").

The node talks to the member that issued its join ticket:

1. The node sends the ticket's secret (`Hello`), which the member checks.
2. The member sends a challenge (`Prove`), which the node answers using its private key (`Proof`).
3. The member checks that it has quorum and that the node is not a duplicate.
4. The member requests a network test (`ProbeOrder`), and the node sends the result (`Report`).
5. The member adds the node to the nodelist without votes, and sends the key and configuration (`Reservation`).
6. The node guards the units of the cluster's services, writes both to disk (`Stored`), and gets a `Welcome`.
7. The node enters the ring, and `totemd.managed.completion` gives it its votes.

A lost message or a crash leaves at most a nodelist entry without votes, which `completion` removes again.
A retry with the same ticket gets the same answers.

This module does no IO. It defines actions that the caller performs. The member's side, in `sponsor`, uses them too.
"""

from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.managed.editing.nodelist import Links
from totemd.managed.identity import Identity
from totemd.managed.join.authentication import Prover
from totemd.managed.join.messages import (
    NEWEST,
    VERSION,
    Hello,
    Message,
    Prove,
    Refused,
    Report,
    Reservation,
    Stored,
    Welcome,
)
from totemd.managed.join.probe import ProbeOrder, Proofs
from totemd.managed.join.ticket import Ticket
from totemd.record import record, replace

JOIN_TIMEOUT_S: Final = 300
"""A newly added node must enter the ring within this time, or it is removed from the nodelist again."""


@record
class Send:
    """An instruction to the caller to send `message` to the other side of the join connection."""

    message: Message


@record
class Close:
    """An instruction to the caller to close the join connection once all messages have been sent."""


@record
class Propose:
    """A request to change corosync.conf for a joining node, returned by the `Sponsor` that admits the node.

    The caller gets the new text from `Sponsor.compose` and proposes it to the cluster. The caller then reports the
    outcome to `Sponsor.committed` or `Sponsor.rejected`. `kind` is one of:

    - "join": add the node to the nodelist.
    - "abort-join": remove the node again.
    - "replace": give a dead node's entry to the joining host.
    - "withhold-vote": lower the dead node's votes by one. This is repeated before "replace" until one vote is left,
      because moving several votes to another host at once could cause split brain.
    """

    kind: str


@record
class ReadGuards:
    """Tells the caller to list the units and payloads that the joining node must guard (JOIN-35).

    The caller then calls `Sponsor.guards_read` or `Sponsor.guards_unreadable`.
    """


@record
class Warn:
    """Tells the caller to log `text` as a warning."""

    text: str


@record
class Probe:
    """Tells the caller to test the network from the joining node to the members listed in the message `order`.

    The caller must pass the result to `Joiner.probed`.
    """

    order: ProbeOrder


@record
class Store:
    """An instruction to the caller to write the guards, the cluster keys and then the configuration durably to disk.

    The keys are already decrypted. The caller then calls `Joiner.stored`.
    """

    reservation: Reservation


@record
class Finish:
    """Tells the caller to start the new node's daemon, which is the last step of joining the cluster.

    If the node does not enter the ring within `patience_s` seconds, it is removed from the nodelist.
    """

    nodeid: NodeId
    patience_s: int


@record
class Fail:
    """A notice to the caller that the join has failed. If `again` is true, a retry may succeed shortly."""

    code: str
    reasons: tuple[str, ...]
    again: bool = False


type SponsorAction = Send | Propose | ReadGuards | Warn | Close
type JoinerAction = Send | Probe | Store | Finish | Fail


class Joiner:
    """The joining node's state machine for one connection to a member.

    Each method returns actions, which the caller must perform in order.
    """

    def __init__(
        self, ticket: Ticket, identity: Identity, *, name: str, address: str, votes: int, nodeid: NodeId | None
    ) -> None:
        self._hello = Hello(
            VERSION,
            ticket.secret,
            ticket.cluster,
            name,
            identity.uuid,
            identity.public_key,
            address,
            votes,
            nodeid,
            NEWEST,
        )
        self._prover = Prover(identity, ticket.fingerprint)
        self._waiting_for: tuple[type, ...] = (Prove,)
        self._reservation: Reservation | None = None

    def connected(self) -> list[JoinerAction]:
        """Begin the join by returning the action that sends `Hello`.

        The caller must have connected to a cluster member, and checked that its certificate matches the join ticket.
        """
        return [Send(self._hello)]

    def receive(self, message: Message) -> list[JoinerAction]:
        """Handle a message from the member that admits this node, and return the actions to perform."""
        if isinstance(message, Refused):
            return [Fail(message.code, message.reasons, again=message.code == "busy")]
        if not isinstance(message, self._waiting_for):
            return [Fail("protocol", (f"the cluster member sent an unexpected {type(message).__name__} message",))]
        self._waiting_for = ()
        try:
            return self._handle_expected(message)
        except BadPacket as error:
            return [Fail("protocol", (f"the cluster member sent data that this node cannot decrypt: {error}",))]

    def _handle_expected(self, message: Message) -> list[JoinerAction]:
        """Process the admitting member's next message in the join protocol, and return the actions to perform.

        Raise BadPacket if its content cannot be decrypted.
        """
        if isinstance(message, Prove):
            proof = self._prover.answer(message)
            self._waiting_for = (ProbeOrder, Reservation)
            return [Send(proof)]
        if isinstance(message, ProbeOrder):
            return [Probe(message)]
        if isinstance(message, Reservation):
            keys = self._prover.open_keys(message.keys)
            self._reservation = replace(message, keys=keys)
            return [Store(self._reservation)]
        assert self._reservation is not None
        return [Finish(self._reservation.nodeid, self._reservation.patience_s)]

    def probed(self, problems: tuple[str, ...], proofs: Proofs = (), links: Links = ()) -> list[JoinerAction]:
        """Send the result of the joining node's connectivity test to the member that admits it.

        In the test, this node sends datagrams to the members, and each reply contains an HMAC.

        - `problems`: the failures found. If there are any, the member logs them and the join fails.
        - `proofs`: the HMACs received. They prove that the members' packets reach this node.
        - `links`: this host's addresses on the links other than link 0.
        """
        if problems:
            return [Send(Report(problems)), Fail("unreachable", problems)]
        self._waiting_for = (Reservation,)
        return [Send(Report((), proofs, links))]

    def stored(self) -> list[JoinerAction]:
        """Tell the admitting member that the joining node has stored the cluster keys and configuration on disk."""
        self._waiting_for = (Welcome,)
        return [Send(Stored())]
