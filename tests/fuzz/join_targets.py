"""Fuzz targets for joining: messages from outsiders, joiners and members, and text pasted by users."""

from contextlib import suppress
from dataclasses import replace
from typing import Final

import msgpack

from chunking import chunk, chunks
from totemd.errors import BadPacket
from totemd.managed.identity import BadIdentity, Identity
from totemd.managed.join.authentication import Prover
from totemd.managed.join.issued_tickets import Tickets
from totemd.managed.join.joiner import Joiner, Propose, ReadGuards, Send
from totemd.managed.join.messages import (
    Message,
    Proof,
    Prove,
    Refused,
    Report,
    Reservation,
    Stored,
    Welcome,
    decode,
    encode,
)
from totemd.managed.join.probe import (
    ASK_MULTICAST,
    ASK_UNICAST,
    Probe,
    ProbeOrder,
    Prober,
    Responder,
    probe_key,
    targets,
)
from totemd.managed.join.ticket import BadTicket, Ticket, parse_ticket
from worlds.joining_world import FINGERPRINT, World, hello_of, identity, listed, report_of

TO_MEMBER: Final = 0
TO_JOINER: Final = 1
CUT: Final = 2
NO_GUARDS: Final = 128
"""During a chunk of this or a higher kind, the member cannot read the guards."""

CLUSTER: Final = b"c" * 16
SECRET: Final = b"s" * 32
OWN: Final = "192.0.2.9"


def joining(data: bytes) -> None:
    """Send messages to a member and a joiner in any order. Changes require the ticket and the private key."""
    world = World()
    ticket = world.issue()
    before = world.text
    sponsor, joiner = world.sponsor(), _joiner(ticket)
    proven = False
    for kind, body in chunks(data, 4096):
        speaker = sponsor
        if kind % 3 == CUT:
            actions = sponsor.disconnected()
            sponsor = world.sponsor()
        else:
            try:
                message = decode(body)
            except BadPacket:
                continue
            assert decode(encode(message)[4:]) == message
            if kind % 3 == TO_JOINER:
                joiner.receive(message)
                continue
            actions = sponsor.receive(message)
            proven = proven or sponsor.authenticated
        while actions:
            action = actions.pop(0)
            if isinstance(action, Propose):
                actions += world.carry(speaker, action.kind)
            elif isinstance(action, ReadGuards):
                actions += speaker.guards_unreadable("no store") if kind >= NO_GUARDS else speaker.guards_read(b"")
    assert proven or world.text == before
    assert world.configuration.quorum.expected_votes == 1


def tickets_and_identities(data: bytes) -> None:
    """Fuzz the parsers of pasted tickets and of identity and ticket files."""
    with suppress(BadTicket):
        ticket = parse_ticket(data.decode("utf-8", "replace"))
        assert parse_ticket(ticket.to_text()) == ticket
    with suppress(BadIdentity):
        found = Identity.parse(data)
        assert Identity.parse(found.to_bytes()) == found
    with suppress(ValueError):
        tickets = Tickets.parse(data)
        assert Tickets.parse(tickets.to_bytes()).to_bytes() == tickets.to_bytes()


def join_probes(data: bytes) -> None:
    """Fuzz the probe datagrams received by a member and by a joiner."""
    responder = Responder(1, CLUSTER, lambda: [SECRET])
    prober = Prober(_order(), OWN)
    for _, datagram in chunks(data, 2048):
        answer = responder.answer(datagram, 0.0)
        if answer is not None:
            assert len(answer[1]) == len(datagram)
            assert responder.answer(answer[1], 0.0) is None
        prober.receive(datagram)
    assert len(prober.problems()) <= 1


def _joiner(ticket: Ticket) -> Joiner:
    node = listed(2)
    return Joiner(ticket, identity(2), name=node.name, address=node.address, votes=1, nodeid=None)


def _order() -> ProbeOrder:
    key = probe_key(SECRET, CLUSTER, b"p" * 16)
    return ProbeOrder(b"p" * 16, key, 5405, "239.192.1.1", 1, 200, targets([(1, "hake", "192.0.2.1")]))


def joining_seeds() -> dict[str, bytes]:
    """Return complete and partial join exchanges."""
    world = World()
    ticket = world.issue()
    hello = hello_of(2, ticket)
    [question] = world.sponsor().receive(hello)
    assert isinstance(question, Send)
    assert isinstance(question.message, Prove)
    proof = Prover(identity(2), FINGERPRINT).answer(question.message)
    to_member: tuple[Message, ...] = (hello, proof, report_of(2), Stored())
    to_joiner: tuple[Message, ...] = (_order(), Reservation(2, world.record(), b"keys", 300), Welcome())
    asked: tuple[Message, ...] = (question.message, *to_joiner)
    whole = [chunk(TO_MEMBER, encode(message)[4:]) for message in to_member]
    heard = [chunk(TO_JOINER, encode(message)[4:]) for message in to_joiner]
    cut = chunk(CUT, b"")
    stranger = replace(hello, secret=bytes(32))
    return {
        "whole": b"".join(whole),
        "heard": b"".join(heard),
        "asked": b"".join(chunk(TO_JOINER, encode(message)[4:]) for message in asked),
        "given up": b"".join(whole[:3]) + cut + whole[0],
        "another key": whole[0] + chunk(TO_MEMBER, encode(Proof(bytes(32)))[4:]),
        "unreachable": whole[0] + whole[1] + chunk(TO_MEMBER, encode(Report(("no way",)))[4:]),
        "stranger": chunk(TO_MEMBER, encode(stranger)[4:]),
        "refused": chunk(TO_JOINER, encode(Refused("busy", ("later",)))[4:]),
        "else": chunk(TO_MEMBER, msgpack.packb({"do": "hello"})),
    }


def ticket_seeds() -> dict[str, bytes]:
    """Return a ticket, a ticket file and an identity file."""
    world = World()
    return {
        "ticket": world.issue().to_text().encode(),
        "tickets": world.tickets.to_bytes(),
        "identity": identity(1).to_bytes(),
    }


def probe_seeds() -> dict[str, bytes]:
    """Return probe requests and a reply."""
    key = _order().key
    alone = Probe(ASK_UNICAST, 0, b"p" * 16, 1, OWN).to_bytes(key, 100)
    group = Probe(ASK_MULTICAST, 0, b"p" * 16, 0, OWN).to_bytes(key, 100)
    answer = Responder(1, CLUSTER, lambda: [SECRET]).answer(alone, 0.0)
    assert answer is not None
    return {"asked": chunk(0, alone) + chunk(0, group), "answered": chunk(0, answer[1])}
