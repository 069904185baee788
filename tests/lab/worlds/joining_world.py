"""A model of joining without daemons: configuration, tickets, a joiner and its disk, and a connection.

The connection can be cut at every step.
"""

import hashlib
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from functools import lru_cache
from random import Random

from totemd.config import Configuration, NodeEntry, load
from totemd.errors import OperatorError
from totemd.managed.change import Change
from totemd.managed.editing.nodelist import Links, ListedNode, add_node, new_cluster
from totemd.managed.identity import Identity
from totemd.managed.join.authentication import Prover
from totemd.managed.join.issued_tickets import IssuedTicket, Tickets
from totemd.managed.join.joiner import (
    Close,
    Fail,
    Finish,
    Joiner,
    JoinerAction,
    Probe,
    Propose,
    ReadGuards,
    Send,
    SponsorAction,
    Store,
)
from totemd.managed.join.messages import NEWEST, Hello, Prove, Report, Reservation, decode, encode
from totemd.managed.join.probe import ANSWER_PROOF_SIZE, ASK_UNICAST, ProbeOrder, Proofs, targets
from totemd.managed.join.replacement import ReplacedHost, plan_replacement
from totemd.managed.join.sponsor import Sponsor
from totemd.managed.join.ticket import Ticket, secret_digest
from totemd.managed.node_status import joining_votes
from totemd.managed.text import with_version

NOW = 1_000_000
CLUSTER_ID = bytes(range(16))
KEYS = b"a key ring"
FINGERPRINT = bytes(32)
"""The fingerprint of the member's certificate."""


def identity(number: int) -> Identity:
    """Return a node's deterministic identity."""
    seed = hashlib.sha256(b"node %d" % number).digest()
    return Identity(seed[:16], hashlib.sha256(seed).digest())


def listed(number: int, *, votes: int = 1, joining: int | None = None) -> ListedNode:
    """Return the nodelist entry of node `number`."""
    owner = identity(number)
    return ListedNode(number, f"n{number}", f"192.0.2.{number}", owner.uuid, owner.public_key, votes, joining)


@lru_cache(maxsize=64)
def loaded(text: str, local: str = "192.0.2.1") -> Configuration:
    """Parse a configuration text."""
    return load(text, file="corosync.conf", resolve=lambda name, version: [], local_addresses=[local])


def cluster(*links: tuple[int, str], nodes: int = 1) -> str:
    """Return the configuration text of a cluster whose nodes also have addresses on the networks of `links`."""
    text = new_cluster(name="sea", cluster_id=CLUSTER_ID, node=replace(listed(1), links=links))
    for number in range(2, nodes + 1):
        own = tuple((link, f"{address.rpartition('.')[0]}.{number}") for link, address in links)
        text = add_node(text, replace(listed(number), links=own))
    return text


def new_text() -> str:
    """Return the configuration text of a new cluster with only node 1."""
    return new_cluster(name="sea", cluster_id=CLUSTER_ID, node=listed(1))


def proofs_for(address: str) -> Proofs:
    """Return node 1's replies to the probes of a joiner at this address."""
    return ((1, ASK_UNICAST, address.encode().ljust(ANSWER_PROOF_SIZE, b".")),)


def report_of(number: int) -> Report:
    """Return the probe report of node `number`."""
    return Report((), proofs_for(listed(number).address))


def hello_of(number: int, ticket: Ticket) -> Hello:
    """Return the hello message of node `number`."""
    node = listed(number)
    return Hello(1, ticket.secret, "sea", node.name, node.uuid, node.public_key, node.address, 1, None, NEWEST)


def introduce(sponsor: Sponsor, hello: Hello, who: Identity) -> list[SponsorAction]:
    """Authenticate as `who`. Return the sponsor's actions after the proof, or after the hello if it wants no proof."""
    actions = sponsor.receive(hello)
    [first, *_] = actions
    if not isinstance(first, Send) or not isinstance(first.message, Prove):
        return actions
    return sponsor.receive(Prover(who, FINGERPRINT).answer(first.message))


class Cut(Exception):
    """The connection was cut, or one of its ends has died."""


@dataclass
class World:
    """The member's durable state: configuration and tickets. `changes` lists the kinds of committed changes."""

    text: str = field(default_factory=new_text)
    tickets: Tickets = field(default_factory=Tickets)
    quorate: bool = True
    changes: list[str] = field(default_factory=list)
    refuses: str = ""
    running: tuple[int, ...] = (1,)

    @property
    def configuration(self) -> Configuration:
        return loaded(self.text)

    def plan_replacement(self, node: NodeEntry) -> ReplacedHost:
        return plan_replacement(self.configuration, node, self.running)

    def record(self) -> bytes:
        version = self.configuration.config_version
        return Change(bytes(16), "join", version - 1, version, self.text).encode()

    def key_ring(self) -> bytes:
        return KEYS

    def probe_order(self, address: str = "192.0.2.2") -> tuple[ProbeOrder, Proofs]:
        members = [(node.nodeid, node.name, node.address) for node in self.configuration.nodes]
        further = tuple(self._further_order(number) for number, _ in self.configuration.local.links[1:])
        order = ProbeOrder(bytes(16), bytes(32), 5405, "239.192.1.1", 1, 1452, targets(members), 0, further)
        return order, proofs_for(address)

    def _further_order(self, number: int) -> ProbeOrder:
        members = [(node.nodeid, node.name, dict(node.links)[number]) for node in self.configuration.nodes]
        return ProbeOrder(bytes(16), bytes(32), 5405 + 2 * number, "239.192.1.1", 1, 1452, targets(members), number)

    def proofs(self, order: ProbeOrder, address: str) -> Proofs:
        return proofs_for(address)

    def issue(
        self,
        number: int = 1,
        *,
        ttl_s: int = 600,
        node_name: str | None = None,
        votes: int = 1,
        uses: int = 1,
        replaces: ReplacedHost | None = None,
    ) -> Ticket:
        """Issue a ticket whose secret is derived from `number`."""
        secret = hashlib.sha256(b"ticket %d" % number).digest()
        ticket = Ticket((("192.0.2.1", 5406),), FINGERPRINT, secret, "sea", NOW + ttl_s, votes)
        self.tickets.add(
            IssuedTicket(
                secret_digest(secret), ticket.expires, node_name, votes=votes, max_uses=uses, replaces=replaces
            ),
            NOW,
        )
        return ticket

    def sponsor(self) -> Sponsor:
        """The member's side of a new connection."""
        # A fixed seed keeps the corpus of conversations valid.
        random = Random(1)
        return Sponsor(self, self.tickets, lambda: NOW, fingerprint=FINGERPRINT, random_bytes=random.randbytes)

    def restart(self) -> None:
        """Discard the in-memory state."""
        self.tickets = Tickets.parse(self.tickets.to_bytes())

    def commit(self, kind: str, text: str) -> None:
        """Commit a configuration change."""
        self.text = with_version(text, self.configuration.config_version + 1)
        self.changes.append(kind)
        self.check()

    def check(self) -> None:
        """Check that expected votes match the nodelist, and that a node has no votes before it has been a member."""
        for node in self.configuration.nodes:
            if joining_votes(self.configuration, node) is not None and self.changes[-1] == "join":
                assert node.quorum_votes == 0
        assert self.configuration.quorum.expected_votes == sum(node.quorum_votes for node in self.configuration.nodes)

    def carry(self, sponsor: Sponsor, kind: str) -> list[SponsorAction]:
        """Propose the sponsor's change, and return its next actions."""
        if self.refuses:
            return sponsor.rejected((self.refuses,))
        try:
            text = sponsor.compose()
        except OperatorError as error:
            return sponsor.rejected((str(error),))
        self.commit(kind, text)
        return sponsor.committed()


@dataclass
class Disk:
    """The joiner's disk."""

    reservation: Reservation | None = None


class Conversation:
    """One connection. `step` is called before each event, and may raise Cut."""

    def __init__(
        self, world: World, joiner: Joiner, disk: Disk, problems: tuple[str, ...] = (), links: Links = ()
    ) -> None:
        """`links` are the joiner's addresses on further networks."""
        self.world = world
        self.joiner = joiner
        self.disk = disk
        self.sponsor = world.sponsor()
        self._problems = problems
        self._links = links
        self.address = ""
        self.steps = 0
        self.cut_at = -1

    def run(self) -> Finish | Fail:
        """Run the conversation to completion. Raises Cut if it is interrupted."""
        todo: list[tuple[str, JoinerAction | SponsorAction]] = [("joiner", a) for a in self.joiner.connected()]
        while todo:
            side, action = todo.pop(0)
            self._step()
            if isinstance(action, Finish | Fail):
                assert self.sponsor.disconnected() == [], "nothing is to be undone"
                return action
            for more_side, more in self._perform(side, action):
                todo.append((more_side, more))
        raise AssertionError("the conversation stopped without an end")

    def _perform(
        self, side: str, action: JoinerAction | SponsorAction
    ) -> Iterator[tuple[str, JoinerAction | SponsorAction]]:
        if isinstance(action, Send):
            if isinstance(action.message, Hello):
                self.address = action.message.address
            message = decode(encode(action.message)[4:])
            if side == "joiner":
                yield from (("sponsor", more) for more in self.sponsor.receive(message))
            else:
                yield from (("joiner", more) for more in self.joiner.receive(message))
        elif isinstance(action, Propose):
            yield from (("sponsor", more) for more in self.world.carry(self.sponsor, action.kind))
        elif isinstance(action, ReadGuards):
            yield from (("sponsor", more) for more in self.sponsor.guards_read(b""))
        elif isinstance(action, Probe):
            proofs = proofs_for(self.address) + tuple(
                proof for _, address in self._links for proof in proofs_for(address)
            )
            yield from (("joiner", more) for more in self.joiner.probed(self._problems, proofs, self._links))
        elif isinstance(action, Store):
            self.disk.reservation = action.reservation
            yield from (("joiner", more) for more in self.joiner.stored())
        else:
            assert isinstance(action, Close)

    def _step(self) -> None:
        if self.steps == self.cut_at:
            raise Cut
        self.steps += 1
