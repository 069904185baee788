"""Joining, without IO (protocol/, chapter "Joining"): what both sides do, and the joiner; the member is in `sponsor`.

    joiner                              member (the one that gave the ticket)
    Hello (ticket's secret) ----------> ticket
    private key <---------------------- Prove
    Proof ----------------------------> quorum, duplicates
    probes  <-------------------------- ProbeOrder
    Report ---------------------------> change "join": listed with no votes
    key, configuration on disk <------- Reservation
    Stored ---------------------------> Welcome: start the daemon

Members of early versions ask for no proof: then `Prove` and `Proof` are left out.

Then the node comes into the ring, and `completing` has its votes counted. Whatever is lost or dies on the way, nothing
but a node without votes is listed, which `completing` takes out again; the joiner may begin again with its ticket, and
is told once more what it was told before.
"""

from typing import Final, TypeAlias

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.managed.identity import Identity
from totemd.managed.join_messages import (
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
from totemd.managed.nodelist_text import Links
from totemd.managed.probe import ProbeOrder, Proofs
from totemd.managed.proving import Prover
from totemd.managed.ticket import Ticket
from totemd.record import record

PATIENCE_S: Final = 300
"""For how long a joining node's place is kept while it is not seen in the ring."""


@record
class Send:
    """Send the message."""

    message: Message


@record
class Close:
    """Nothing more is to be said; end the connection when all is sent."""


@record
class Propose:
    """Propose the change that `Sponsor.compose` makes, and report with `committed` or `rejected`."""

    kind: str


@record
class Probe:
    """Probe as ordered, and report with `probed`."""

    order: ProbeOrder


@record
class Store:
    """Write key and configuration, durably, the configuration last; report with `stored`. The keys are out of their
    box."""

    reservation: Reservation


@record
class Finish:
    """Start the daemon; the place is kept for `patience_s`."""

    nodeid: NodeId
    patience_s: int


@record
class Fail:
    """It came to nothing. With `again` it is worth another try in a moment."""

    code: str
    reasons: tuple[str, ...]
    again: bool = False


SponsorAction: TypeAlias = Send | Propose | Close
JoinerAction: TypeAlias = Send | Probe | Store | Finish | Fail


class Joiner:
    """The new node's side of one connection. After each input perform the actions in order."""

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
        self._waiting_for: tuple[type, ...] = (Prove, ProbeOrder, Reservation)
        self._reservation: Reservation | None = None

    def connected(self) -> list[JoinerAction]:
        """The connection stands, and the other end's certificate is the ticket's."""
        return [Send(self._hello)]

    def receive(self, message: Message) -> list[JoinerAction]:
        """A message came."""
        if isinstance(message, Refused):
            return [Fail(message.code, message.reasons, again=message.code == "busy")]
        if not isinstance(message, self._waiting_for):
            return [Fail("protocol", (f"the member sent {type(message).__name__}, which was not to come",))]
        self._waiting_for = ()
        try:
            return self._heed(message)
        except BadPacket as error:
            return [Fail("protocol", (f"the member sent what is not for this node: {error}",))]

    def _heed(self, message: Message) -> list[JoinerAction]:
        """What was to come has come. BadPacket: a box that cannot be opened."""
        if isinstance(message, Prove):
            proof = self._prover.answer(message)
            self._waiting_for = (ProbeOrder, Reservation)
            return [Send(proof)]
        if isinstance(message, ProbeOrder):
            return [Probe(message)]
        if isinstance(message, Reservation):
            keys = self._prover.open_keys(message.keys)
            self._reservation = Reservation(message.nodeid, message.record, keys, message.patience_s)
            return [Store(self._reservation)]
        assert self._reservation is not None
        return [Finish(self._reservation.nodeid, self._reservation.patience_s)]

    def probed(self, problems: tuple[str, ...], proofs: Proofs = (), links: Links = ()) -> list[JoinerAction]:
        """The probes are done; `proofs` came with the answers, `links` are this machine's addresses on the further
        networks. With problems it ends here: the other end is told, for its log."""
        if problems:
            return [Send(Report(problems)), Fail("unreachable", problems)]
        self._waiting_for = (Reservation,)
        return [Send(Report((), proofs, links))]

    def stored(self) -> list[JoinerAction]:
        """Key and configuration are on the disk."""
        self._waiting_for = (Welcome,)
        return [Send(Stored())]
