"""Real daemons on loopback, without root: a cluster is made, nodes join, leave, are removed and come back."""

import base64
import json
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Any

import pytest

from raw_joiner import RawJoiner, secured
from totemd.cli.cluster.probing import probe
from totemd.config import Configuration, load
from totemd.managed.identity import Identity, new_identity
from totemd.managed.join.messages import Hello, Refused, Report, Reservation, decode, encode
from totemd.managed.join.probe import ProbeOrder
from totemd.managed.join.ticket import Ticket, parse_ticket
from totemd.seal.keys import KeyRing
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, settled, ticket
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


@pytest.fixture(scope="module")
def one(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackCluster]:
    """A shared single-node cluster (hake). Its tests attempt only rejected operations, except for the last test."""
    with LoopbackCluster(tmp_path_factory.mktemp("o")) as made:
        made.create(made.add("hake", 1), token_ms=2000)
        yield made


def unmoved(hosts: list[LoopbackNode]) -> list[Any]:
    """Snapshot the state that a non-member must not affect: votes, members and configuration."""
    return [(host.status()["votes"], host.members()) for host in hosts] + [host.config.read_bytes() for host in hosts]


def no_ring_formed(hosts: list[LoopbackNode], logged_before: list[int]) -> None:
    """Assert that no ring formed after the given log offsets, unless an overloaded host lost the token."""
    for host, before in zip(hosts, logged_before, strict=True):
        news = host.log.read_text()[before:]
        assert " formed: " not in news or "the token was lost" in news, news


def test_hosts_join_at_once_with_one_ticket(lab: LoopbackCluster) -> None:
    hake, late, *hosts = [lab.add(f"host{number}", number) for number in range(1, 7)]
    lab.create(hake)
    shared = ticket(hake, "--uses", str(len(hosts)))
    with ThreadPoolExecutor(len(hosts)) as pool:
        list(pool.map(lambda host: host.join(shared), hosts))
    settled([hake, *hosts])
    assert "has been used" in late.join(shared, status=1)
    listing = hake.run("invite", "--list")
    assert f"for {len(hosts)} nodes (0 left)" in listing
    assert listing.count("was added with id") == len(hosts)
    assert "cannot be combined" in hake.run("invite", "--uses", "2", "--node-name", "cod", status=64)


def test_cluster_lifecycle(lab: LoopbackCluster) -> None:
    hake, ling = lab.add("hake", 1), lab.add("ling", 2)
    lab.create(hake, token_ms=2000)
    first = ticket(hake)
    hake.run("create", "sea", *hake.files, status=1)
    assert "ling (id 2) of sea" in ling.join(first)
    settled([hake, ling])
    tope = lab.add("tope", 3)
    assert json.loads(tope.join(ticket(hake, "--node-name", "tope"), "--json").splitlines()[-1])["nodeid"] == 3
    settled([hake, ling, tope])
    for host in (hake, ling, tope):
        assert [file.stat().st_mode & 0o777 for file in (host.key, host.state / "identity")] == [0o600, 0o600]

    # Rejected requests change nothing.
    before = unmoved([hake, ling, tope])
    pike = lab.add("pike", 4)
    assert "has been used" in pike.join(first, status=1)
    assert "is this node" in hake.run_node("remove", "hake", status=1)
    assert "is currently a member" in hake.run_node("remove", "tope", status=1)
    assert "not a node of this cluster" in hake.run_node("remove", "cod", status=1)
    assert "is already a node" in tope_joins_again(tope, hake)
    assert unmoved([hake, ling, tope]) == before
    assert not pike.config.exists()
    assert not (pike.state / "identity").exists()

    # R09, R08: a node removed while offline restarts with its old state and does not affect the others.
    tope.stop()
    wait_for(hake.log_tail(), lambda: len(hake.status()["members"]) == 2, 20)
    before_key = hake.key.read_bytes()
    assert "Removed tope" in hake.run_node("remove", "tope")
    settled([hake, ling])
    wait_for(hake.log_tail(), lambda: hake.key.read_bytes() != before_key, 10)
    assert "already removed" in hake.run_node("remove", "tope", status=1)
    before = unmoved([hake, ling])
    logged_before = [len(host.log.read_text()) for host in (hake, ling)]
    tope.start()
    tope.wait_logged("was removed from the cluster", timeout_s=15)
    hake.wait_logged("node 3 (tope) is refused (removed)", timeout_s=15)
    time.sleep(1.0)
    status = tope.status()
    assert (status["quorate"], len(status["members"])) == (False, 1)
    assert unmoved([hake, ling]) == before
    no_ring_formed([hake, ling], logged_before)
    tope.stop()

    # Its name is free again, so it can join as a new node.
    assert "tope (id 4)" in tope.join(ticket(ling), "--replace")
    settled([hake, ling, tope])

    # A leave costs no node its quorum, and rotates the key.
    before_key = hake.key.read_bytes()
    said = json.loads(tope.run("leave", "--json").splitlines()[-1])
    assert (said["nodeid"], said["ended"]) == (4, True)
    settled([hake, ling])
    wait_for(hake.log_tail(), lambda: hake.key.read_bytes() != before_key, 10)
    assert not hake.logged("non-primary")

    # Creating another cluster on the same multicast address only warns: the keys keep the clusters separate.
    group = hake.config.read_text().partition("mcastaddr: ")[2].split()[0]
    options = ["--address", pike.address, "--mcast-addr", group, "--mcast-port", str(lab.port), *pike.files]
    assert f"sending to {group}" in pike.run("create", "lake", *options)


def tope_joins_again(tope: LoopbackNode, hake: LoopbackNode) -> str:
    """Attempt a join on an existing node whose daemon appears to be stopped. Return the error output."""
    words = [word for word in tope.join_words(ticket(hake)) if word]
    done = subprocess.run(
        [*tope.command("cluster", *words), "--socket", str(tope.directory / "no.sock")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    return done.stderr


def test_remove_by_force_and_without_quorum(lab: LoopbackCluster) -> None:
    hake, ling = lab.form("hake", "ling")
    ling.kill()
    wait_for(hake.log_tail(), lambda: not hake.status()["quorate"], 15)
    before = hake.config.read_bytes()
    assert "no quorum" in hake.run_node("remove", "ling", status=2)
    for command in ("leave", "invite"):
        assert "no quorum" in hake.run(command, status=2)
    assert hake.config.read_bytes() == before
    ling.start()
    settled([hake, ling])
    lost = hake.log.read_text().count("non-primary")
    assert "Removed ling" in hake.run_node("remove", "ling", "--force")
    settled([hake])
    wait_for(ling.log_tail(), lambda: not ling.running(), 10)
    # The node gave up its votes before leaving; otherwise one of two nodes could not have removed the other.
    assert hake.log.read_text().count("non-primary") == lost
    # Even if it is restarted immediately, it is no longer a member.
    ling.start()
    # It knows of its removal if that version reached it in time; otherwise the cluster tells it now.
    refusals = ("this host was taken out of the cluster", "was removed from the cluster")
    wait_for(ling.log_tail(), lambda: any(map(ling.logged, refusals)), 15)
    assert hake.is_settled(1)


def two_node(host: LoopbackNode) -> None:
    """Enable two_node, so that one of two nodes has quorum."""
    text = host.run("config", "show").replace("quorum {\n", "quorum {\n    two_node: 1\n", 1)
    host.run("config", "apply", "-", text=text)


def test_the_others_remember_a_removed_node(lab: LoopbackCluster) -> None:
    hake, ling, tope = lab.form("hake", "ling", "tope")
    uuid = bytes.fromhex(configuration_of(tope).local.uuid)
    tope.stop()
    wait_for(hake.log_tail(), lambda: len(hake.members()) == 2, 20)
    hake.run_node("remove", "tope")
    settled([hake, ling])
    for word in ("tope", "3"):
        assert "already removed" in ling.run_node("remove", word, status=1)
    # It was removed after the last renewal of the keys.
    assert "tope" in ling.run("rotate-key", "--node-keys", status=1)
    # With a new name, address and key, only its uuid gives the host away.
    returning = Identity(uuid, new_identity(os.urandom).private_key)
    known = parse_ticket(ticket(ling))
    with RawJoiner(known.contacts[0]) as joiner:
        answer = joiner.introduce(known, returning, "pike", lab.add("pike", 4).address)
    assert isinstance(answer, Refused)
    assert "used to be" in str(answer)


def test_a_third_node_replaces_a_dead_one_of_two(lab: LoopbackCluster) -> None:
    """At no step does the survivor's quorum, or the next cold start, depend on the dead node."""
    hake, ling = lab.form("hake", "ling")
    two_node(hake)
    ling.kill()
    wait_for(hake.log_tail(), lambda: len(hake.status()["members"]) == 1, 15)
    tope = lab.add("tope", 3)
    tope.join(ticket(hake))
    wait_for(tope.log_tail(), lambda: tope.status()["votes"]["expected"] == 3 and tope.status()["quorate"], 20)
    assert not hake.logged("non-primary")
    assert "two_node" not in hake.run("config", "show")
    assert "two_node is now disabled" in hake.run("config", "history")

    for host in (hake, tope):
        host.kill()
    for host in (hake, tope):
        host.start()
    wait_for(lab.describe(), lambda: all(m.status() and m.status()["quorate"] for m in (hake, tope)), 20)

    assert "two_node: 1" in hake.run_node("remove", "ling")
    settled([hake, tope])
    two_node(tope)
    tope.kill()
    wait_for(hake.log_tail(), lambda: len(hake.status()["members"]) == 1, 15)
    assert hake.status()["quorate"]


def test_the_last_node_cannot_leave(one: LoopbackCluster) -> None:
    hake = one.node("hake")
    assert "only voting node" in hake.run("leave", status=1)
    assert hake.is_settled(1)


def test_invalid_tickets(one: LoopbackCluster) -> None:
    hake, ling = one.node("hake"), one.add("rudd", 2)
    right = parse_ticket(ticket(hake))
    before = unmoved([hake])

    def joins(given: Ticket | str) -> str:
        text = given if isinstance(given, str) else given.to_text()
        return ling.join(text, "--timeout", "1", status=1)

    forged = Ticket(right.contacts, bytes(32), right.secret, right.cluster, right.expires)
    assert "its certificate does not match. Nothing was sent to it" in joins(forged)
    guessed = Ticket(right.contacts, right.fingerprint, os.urandom(32), right.cluster, right.expires)
    assert "no record of this ticket" in joins(guessed)
    assert "does not begin" in joins("totemd2-AAAA")
    assert "damaged" in joins(right.to_text()[:-9])
    expired = ticket(hake, "--ttl", "1")
    time.sleep(1.2)
    assert "has expired" in joins(expired)
    revoked = ticket(hake)
    assert "Revoked ticket" in hake.run("invite", "--revoke", "-", text=revoked)
    assert "was revoked" in joins(revoked)
    # `invite > file`, then `join < file`: all that invite prints, in either form.
    for form in ([], ["--json"]):
        printed = hake.run("invite", "--node-name", "tope", *form)
        assert 'is for the node "tope"' in ling.run(*ling.join_words("-", "--timeout", "1"), text=printed, status=1)
    [shown] = [one for one in hake.ask("invite", "--list")["tickets"] if one["state"] == "revoked"]
    assert [use["what"] for use in shown["uses"]] == ["was refused (revoked)"]
    assert f"{shown['id']}  revoked, was valid until" in hake.run("invite", "--list")
    assert "cannot reach the member" in joins(
        Ticket((("127.0.0.1", 1),), right.fingerprint, right.secret, right.cluster, right.expires)
    )
    assert 'is for the node "tope"' in joins(ticket(hake, "--node-name", "tope"))
    assert "allows at most 0 votes" in joins(replace(parse_ticket(ticket(hake, "--votes", "0")), votes=5))
    assert unmoved([hake]) == before
    assert not ling.config.exists()


def test_r07_duplicates(one: LoopbackCluster) -> None:
    hake, pike = one.node("hake"), one.add("pike", 2)
    before = unmoved([hake])
    text = ticket(hake)
    for more, told in (
        (["--node-name", "HAKE"], "the name"),
        (["--address", "127.0.0.1"], "the address"),
        (["--node-id", "1"], "node id 1"),
    ):
        assert told in pike.join(text, *more, status=1)
        assert not pike.config.exists()
    assert unmoved([hake]) == before


def test_a_blocked_network_path_is_reported(one: LoopbackCluster) -> None:
    """The joiner's port is in use, as if by a daemon. Connectivity cannot be verified, so nothing changes."""
    hake, ling = one.node("hake"), one.add("cod", 2)
    before = unmoved([hake])
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind((ling.address, one.port))
        assert "is another daemon" in ling.join(ticket(hake), status=1)
    assert unmoved([hake]) == before


def test_create_rejects_bad_input_and_supports_a_dry_run(lab: LoopbackCluster) -> None:
    host = lab.add("hake", 1)
    options = ["--address", "127.0.0.1", *host.files]
    assert "has 17 characters; at most 15" in host.run("create", "YOUR-CLUSTER-NAME", *options, status=1)
    assert "invalid cluster name" in host.run("create", "sea_1", *options, status=1)
    assert "no interface has" in host.run("create", "sea", "--address", "192.0.2.77", *host.files, status=1)
    host.run("create", "sea", "--votes", "0", *options, status=64)
    shown = host.run("create", "sea", "--dry-run", *options)
    assert "cluster_name: sea" in shown
    assert not host.config.exists()
    assert not host.state.exists()
    said = json.loads(host.run("create", "x", "--transport", "udpu", *options, "--json"))
    assert (said["nodeid"], said["warnings"]) == (1, [])
    assert "is already a node" in host.run("create", "sea", *options, status=1)


def test_bad_clients_on_the_join_port_do_not_block_a_join(one: LoopbackCluster) -> None:
    """Slow, idle, oversized and malformed requests, with and without TLS, are cut off while a node joins."""
    hake, ling = one.node("hake"), one.add("ling", 2)
    text = ticket(hake)
    known = parse_ticket(text)
    contact = known.contacts[0]
    silent = [socket.create_connection(contact, 5) for _ in range(40)]
    try:
        for data in (b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01" + os.urandom(500), os.urandom(5000)):
            with socket.create_connection(contact, 5) as plain:
                plain.sendall(data)
        for first in (b"\xff\xff\xff\xff", b"\x00\x00\x08\x01" + bytes(2049), b"\x00\x00\x00\x02\x91\x91"):
            with secured(contact) as stream:
                stream.sendall(first)
                assert stream.recv(100) == b""
        with secured(contact) as stream:
            stranger = Hello(1, os.urandom(32), "sea", "x", b"u" * 16, b"k" * 32, "127.0.0.9", 1, None)
            stream.sendall(encode(stranger))
            answer = decode(stream.recv(65536)[4:])
            assert isinstance(answer, Refused)
            assert answer.code == "ticket"
        # The ticket from standard input.
        ling.run(*[word if word != "T" else "-" for word in ling.join_words("T")], text=text + "\n")
        ling.adopt()
        settled([hake, ling])
    finally:
        for connection in silent:
            connection.close()
    assert not hake.logged("Traceback")
    assert base64.b64encode(known.secret).decode() not in hake.log.read_text()


def keys_of(host: LoopbackNode) -> set[bytes]:
    """Return all secrets in the node's key file."""
    return {key.secret for key in KeyRing.parse(host.key.read_bytes()).all()}


def test_a_node_never_gets_a_key_from_before_it_joined(lab: LoopbackCluster) -> None:
    """Checked right after a key rotation, after the next one, and after catching up with a missed one."""
    hake, ling, tope = (lab.add(name, number) for number, name in enumerate(("hake", "ling", "tope"), 1))
    lab.create(hake, token_ms=2000)
    tope.join(ticket(hake))
    settled([hake, tope])
    before = keys_of(hake)
    hake.run("rotate-key", "--cluster-key-only")
    ling.join(ticket(hake))
    settled([hake, ling, tope])
    assert not keys_of(ling) & before
    hake.run("rotate-key", "--cluster-key-only")
    wait_for(ling.log_tail(), lambda: len(keys_of(ling)) == 2, 15)
    ling.stop()
    wait_for(hake.log_tail(), lambda: len(hake.status()["members"]) == 2, 15)
    hake.run("rotate-key")
    ling.start()
    settled([hake, ling, tope])
    assert KeyRing.parse(ling.key.read_bytes()).sending == KeyRing.parse(hake.key.read_bytes()).sending
    assert not keys_of(ling) & before
    # Existing members keep the old keys, to update a node that was offline for longer.
    assert before < keys_of(hake)
    assert before < keys_of(tope)


def test_an_aborted_join_leaves_the_joiner_without_a_valid_key(lab: LoopbackCluster) -> None:
    hake = lab.add("hake", 1)
    lab.create(hake, token_ms=2000)
    text = ticket(hake)
    known = parse_ticket(text)
    before_key = hake.key.read_bytes()
    with RawJoiner(known.contacts[0]) as eve:
        order = eve.introduce(known, new_identity(os.urandom), "eve", "127.0.0.9")
        assert isinstance(order, ProbeOrder)
        with RawJoiner(known.contacts[0]) as adam:
            answer = adam.introduce(known, new_identity(os.urandom), "adam", "127.0.0.8")
            assert isinstance(answer, Refused)
            assert answer.code == "busy"
        _, proofs = probe(order, "127.0.0.9")
        reservation = eve.say(Report((), proofs))
        assert isinstance(reservation, Reservation)
        assert KeyRing.parse(before_key).sending.secret not in reservation.keys
    wait_for(hake.log_tail(), lambda: hake.key.read_bytes() != before_key, 15)
    wait_for(hake.log_tail(), lambda: "eve" not in hake.config.read_text(), 5)
    assert [(node["nodeid"], node["state"]) for node in hake.ask("nodes", "--all")["nodes"]] == [(1, "member")]
    # The ticket still works.
    ling = lab.add("ling", 2)
    ling.run(*ling.join_words(text))
    ling.adopt()
    settled([hake, ling])


def test_a_joiner_must_prove_that_it_reached_the_members(one: LoopbackCluster) -> None:
    hake = one.node("hake")
    before = unmoved([hake])
    known = parse_ticket(ticket(hake))
    with RawJoiner(known.contacts[0]) as eve:
        assert isinstance(eve.introduce(known, new_identity(os.urandom), "eve", "127.0.0.9"), ProbeOrder)
        answer = eve.say(Report(()))
        assert isinstance(answer, Refused)
        assert answer.code == "unreachable"
    assert unmoved([hake]) == before


def test_a_join_cannot_be_hijacked(lab: LoopbackCluster) -> None:
    """A valid ticket and a joining node's world-readable configuration are not enough to impersonate it.

    The impostor gets no key and cannot undo the join: the real node's daemon starts, and its vote counts.
    """
    hake, ling = lab.add("hake", 1), lab.add("ling", 2)
    lab.create(hake, token_ms=2000)
    used = ticket(hake)
    words = ling.join_words(used)
    at = words.index("--start")
    ling.run(*words[:at], "--no-start", *words[at + 2 :])
    wait_for(hake.log_tail(), lambda: "joining_votes" in hake.config.read_text(), 5)
    before = unmoved([hake])
    node = configuration_of(hake).node(2)
    assert node is not None
    assert node.uuid is not None
    assert node.public_key is not None
    for text in (used, ticket(hake)):
        known = parse_ticket(text)
        with RawJoiner(known.contacts[0]) as eve:
            who = Identity(bytes.fromhex(node.uuid), os.urandom(32))
            answer = eve.introduce(known, who, "ling", ling.address, node.public_key)
            assert isinstance(answer, Refused)
            assert answer.code == "identity"
    time.sleep(0.5)
    assert unmoved([hake]) == before
    ling.start()
    settled([hake, ling])


def test_a_voting_member_is_no_longer_marked_as_joining(lab: LoopbackCluster) -> None:
    """This holds even if no command waited for the join, so that a later join cannot overwrite the node's files."""
    hake, ling = lab.add("hake", 1), lab.add("ling", 2)
    lab.create(hake, token_ms=2000)
    words = ling.join_words(ticket(hake))
    at = words.index("--start")
    ling.run(*words[:at], "--no-start", *words[at + 2 :])
    assert (ling.state / "joining").exists()
    ling.start()
    settled([hake, ling])
    wait_for(ling.log_tail(), lambda: not (ling.state / "joining").exists(), 5)


def configuration_of(host: LoopbackNode) -> Configuration:
    """Load the host's world-readable configuration."""
    text = host.config.read_text()
    return load(
        text, file="corosync.conf", resolve=lambda name, version: [], local_addresses=[], local_override=host.name
    )
