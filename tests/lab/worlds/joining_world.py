"""A cluster without daemons for joins: its configuration's text, its tickets, a joiner with its disk, and a connection
between the two that can be cut at every step."""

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
    Send,
    SponsorAction,
    Store,
)
from totemd.managed.join.messages import Hello, Prove, Report, Reservation, decode, encode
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
"""Of the member's certificate."""


def identity(number: int) -> Identity:
    """A node's, always the same."""
    seed = hashlib.sha256(b"node %d" % number).digest()
    return Identity(seed[:16], hashlib.sha256(seed).digest())


def listed(number: int, *, votes: int = 1, joining: int | None = None) -> ListedNode:
    """Node `number` as the nodelist has it."""
    owner = identity(number)
    return ListedNode(number, f"n{number}", f"192.0.2.{number}", owner.uuid, owner.public_key, votes, joining)


@lru_cache(maxsize=64)
def loaded(text: str, local: str = "192.0.2.1") -> Configuration:
    """What a text means."""
    return load(text, file="corosync.conf", resolve=lambda name, version: [], local_addresses=[local])


def cluster(*links: tuple[int, str], nodes: int = 1) -> str:
    """The text of a cluster whose nodes have addresses on the networks of `links`, too."""
    text = new_cluster(name="sea", cluster_id=CLUSTER_ID, node=replace(listed(1), links=links))
    for number in range(2, nodes + 1):
        own = tuple((link, f"{address.rpartition('.')[0]}.{number}") for link, address in links)
        text = add_node(text, replace(listed(number), links=own))
    return text


def new_text() -> str:
    """A cluster of node 1."""
    return new_cluster(name="sea", cluster_id=CLUSTER_ID, node=listed(1))


def proofs_for(address: str) -> Proofs:
    """What node 1 answers to the probes of a joiner there."""
    return ((1, ASK_UNICAST, address.encode().ljust(ANSWER_PROOF_SIZE, b".")),)


def report_of(number: int) -> Report:
    """What node `number` says when it has probed."""
    return Report((), proofs_for(listed(number).address))


def hello_of(number: int, ticket: Ticket) -> Hello:
    """What node `number` says first."""
    node = listed(number)
    return Hello(1, ticket.secret, "sea", node.name, node.uuid, node.public_key, node.address, 1, None, 2)


def introduce(sponsor: Sponsor, hello: Hello, who: Identity) -> list[SponsorAction]:
    """Say hello with the private key of `who`; gives what the member wants done after the proof, or in its place."""
    actions = sponsor.receive(hello)
    [first, *_] = actions
    if not isinstance(first, Send) or not isinstance(first.message, Prove):
        return actions
    return sponsor.receive(Prover(who, FINGERPRINT).answer(first.message))


class Cut(Exception):
    """The connection was cut, or one of its ends has died."""


@dataclass
class World:
    """The member's durable state: text and tickets. `changes` are the kinds of all that was committed."""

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
        return plan_replacement(self.configuration, node, self.running, ())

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
        """A ticket; `number` makes its secret."""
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
        # Always the same, so that a corpus of conversations stays what it is.
        random = Random(1)
        return Sponsor(self, self.tickets, lambda: NOW, fingerprint=FINGERPRINT, random_bytes=random.randbytes)

    def restart(self) -> None:
        """What was in memory is lost."""
        self.tickets = Tickets.parse(self.tickets.to_bytes())

    def commit(self, kind: str, text: str) -> None:
        """A change is in force."""
        self.text = with_version(text, self.configuration.config_version + 1)
        self.changes.append(kind)
        self.check()

    def check(self) -> None:
        """Expected votes are those of the nodelist; a node that has not been a member has none of them."""
        for node in self.configuration.nodes:
            if joining_votes(self.configuration, node) is not None and self.changes[-1] == "join":
                assert node.quorum_votes == 0
        assert self.configuration.quorum.expected_votes == sum(node.quorum_votes for node in self.configuration.nodes)

    def carry(self, sponsor: Sponsor, kind: str) -> list[SponsorAction]:
        """Propose what a sponsor asks for."""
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
    """The joiner's."""

    reservation: Reservation | None = None


class Conversation:
    """One connection. `step` is called before each thing that happens, and may raise Cut."""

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
        """To its end; Cut if it was."""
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
