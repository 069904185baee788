"""Tests of the permissions of ticket holders and removed nodes, with real daemons on loopback.

The table in protocol/13-sealed-datagrams.md refers to these tests and to others in test_cluster_membership.py.
"""

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from raw_joiner import RawJoiner
from totemd.cli.cluster.probing import probe
from totemd.managed.identity import Identity, new_identity
from totemd.managed.join.messages import Refused, Report, Reservation, Stored
from totemd.managed.join.probe import ProbeOrder
from totemd.managed.join.ticket import Ticket, parse_ticket
from totemd.seal.keys import KeyRing
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, settled, ticket
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


@dataclass
class Pair:
    """Two nodes: hake issues tickets, and ling has joined with the ticket `used`."""

    lab: LoopbackCluster
    hake: LoopbackNode
    ling: LoopbackNode
    used: Ticket

    def standing(self) -> tuple[object, ...]:
        """Return the state that outsiders must not be able to change: configuration, key and members."""
        key = KeyRing.parse(self.hake.key.read_bytes()).sending
        return self.hake.config.read_text(), key, self.hake.members()


@pytest.fixture(scope="module")
def made(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    # Keep the name short: Unix socket paths are limited to 107 bytes.
    with LoopbackCluster(tmp_path_factory.mktemp("w")) as lab:
        hake, ling = lab.add("hake", 1), lab.add("ling", 2)
        lab.create(hake, token_ms=2000)
        used = ticket(hake, "--ttl", "3600")
        ling.join(used)
        settled([hake, ling])
        yield Pair(lab, hake, ling, parse_ticket(used))


@pytest.fixture
def cluster(made: Pair) -> Iterator[Pair]:
    """Provide the cluster, and check that the test leaves it unchanged."""
    before = made.standing()
    yield made
    time.sleep(0.3)
    assert made.standing() == before


def code(given: Ticket, who: Identity, name: str = "eve", public_key: bytes = b"") -> str:
    """Attempt a join that must be refused, and return the refusal code."""
    with RawJoiner(given.contacts[0]) as eve:
        answer = eve.introduce(given, who, name, "127.0.0.9", public_key)
        assert isinstance(answer, Refused), answer
        return answer.code


def stolen(host: LoopbackNode) -> Identity:
    """Return the identity that a copy of the host's disk reveals."""
    return Identity.parse((host.state / "identity").read_bytes())


def test_a_used_ticket_admits_no_other_node(cluster: Pair) -> None:
    """It admits neither a new host nor one that presents the public identity of the ticket's user."""
    ling = stolen(cluster.ling)
    assert code(cluster.used, new_identity(os.urandom)) == "used"
    assert code(cluster.used, ling, "ling", ling.public_key) == "identity"
    assert code(cluster.used, Identity(ling.uuid, os.urandom(32)), "ling") == "duplicate"
    # The ticket list shows the attempts.
    [shown] = [one for one in cluster.hake.ask("invite", "--list")["tickets"] if one["id"] == cluster.used.ident]
    first = shown["uses"][0]
    assert (first["who"], first["nodeid"]) == (f"ling ({cluster.ling.address})", 2)
    assert shown["uses"][-1]["what"] == "was refused (duplicate)"


def test_a_voting_member_gets_no_keys_with_its_ticket(cluster: Pair) -> None:
    assert code(cluster.used, stolen(cluster.ling), "ling") == "duplicate"


def test_an_expired_ticket_lets_nobody_in(cluster: Pair) -> None:
    ticket(cluster.hake)  # so that the member keeps listening
    expired = parse_ticket(ticket(cluster.hake, "--ttl", "1"))
    time.sleep(1.2)
    assert code(expired, new_identity(os.urandom)) == "expired"


def test_a_revoked_ticket_lets_nobody_in(cluster: Pair) -> None:
    """This includes a host that has already started to join with it."""
    ticket(cluster.hake)
    revoked = parse_ticket(ticket(cluster.hake))
    with RawJoiner(revoked.contacts[0]) as eve:
        order = eve.introduce(revoked, new_identity(os.urandom), "eve", "127.0.0.9")
        assert isinstance(order, ProbeOrder)
        cluster.hake.run("invite", "--revoke", revoked.ident)
        _, proofs = probe(order, "127.0.0.9")
        answer = eve.say(Report((), proofs))
        assert isinstance(answer, Refused)
        assert answer.code == "revoked"
    assert code(revoked, new_identity(os.urandom)) == "revoked"


def test_a_joining_node_recovers_its_reservation_with_its_ticket(made: Pair) -> None:
    """The node may have lost the reply, so it can ask again until its vote counts or the ticket is revoked."""
    given, tope = parse_ticket(ticket(made.hake)), new_identity(os.urandom)
    with RawJoiner(given.contacts[0]) as first:
        order = first.introduce(given, tope, "tope", "127.0.0.3")
        assert isinstance(order, ProbeOrder)
        _, proofs = probe(order, "127.0.0.3")
        place = first.say(Report((), proofs))
        assert isinstance(place, Reservation)
        first.say(Stored())
    with RawJoiner(given.contacts[0]) as second:
        again = second.introduce(given, tope, "tope", "127.0.0.3")
        assert isinstance(again, Reservation)
        assert again.nodeid == place.nodeid
        second.say(Stored())
    made.hake.run("invite", "--revoke", given.ident)
    ticket(made.hake)
    assert code(given, tope, "tope") == "revoked"
    # The reservation remains until the node is removed.
    assert "name: tope" in made.hake.config.read_text()
    made.hake.run_node("remove", "tope")
    settled([made.hake, made.ling])


def test_a_removed_node_learns_nothing_and_cannot_admit_others(made: Pair) -> None:
    """The node still has its old disk and a ticket that it issued earlier."""
    hake, ling = made.hake, made.ling
    pike = made.lab.add("pike", 4)
    pike.join(ticket(hake))
    settled([hake, ling, pike])
    given = parse_ticket(ticket(pike, "--ttl", "3600"))
    pike.stop()
    wait_for(hake.log_tail(), lambda: len(hake.status()["members"]) == 2, 20)
    hake.run_node("remove", "pike")
    settled([hake, ling])
    had = pike.config.read_text(), keys_of(pike)
    before = made.standing()
    pike.start()
    wait_for(pike.log_tail(), lambda: pike.logged("was removed from the cluster"), 20)
    time.sleep(1.0)
    assert (pike.config.read_text(), keys_of(pike)) == had
    assert KeyRing.parse(hake.key.read_bytes()).sending.secret not in keys_of(pike)
    assert code(given, new_identity(os.urandom)) == "no_quorum"
    assert "no quorum" in pike.run("invite", status=2)
    # It cannot rejoin under its old identity either.
    assert code(parse_ticket(ticket(hake)), stolen(pike), "pike") == "duplicate"
    assert made.standing() == before
    pike.stop()


def keys_of(host: LoopbackNode) -> set[bytes]:
    """Return all keys on the host's disk."""
    return {key.secret for key in KeyRing.parse(host.key.read_bytes()).all()}
