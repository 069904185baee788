"""Tickets end with their token, and old disks with a renewal of the keys: real daemons on loopback."""

import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from totemd.admin.nodes import tickets, tokens
from totemd.admin.session import Session
from totemd.client.blocking import connect
from totemd.client.requests import Request
from totemd.daemon.managed.node_files import load_identity
from totemd.managed.join.issued_tickets import TICKETS_FILE
from totemd.seal.keys import KeyRing
from totemd.services.token_migrations import decode_any_table
from totemd_lab.configuration import RingSettings
from totemd_lab.loopback import Witness, settled, ticket, wait_for_state
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]

RENEW = ("rotate-key", "--node-keys")


def start(lab, count):
    lab.provision(count, token_ms=1000)
    lab.start()
    lab.wait_quorate()
    return list(lab.nodes)


def states(node):
    return {listed["id"]: listed["state"] for listed in node.ask("invite", "--list")["tickets"]}


def secrets(nodes):
    """Return all cluster keys and private keys in the nodes' files."""
    cluster_keys = {key.secret for node in nodes for key in KeyRing.parse(node.key.read_bytes()).all()}
    return cluster_keys.union(*(load_identity(node.state).private_keys for node in nodes))


def test_tickets_end_with_their_token_and_any_node_revokes_them(lab):
    """[JOIN-21]"""
    first, second, third = start(lab, 3)
    with first.client() as client:
        secret = client.token_create("visitor", "admin", 900)
    with Session(str(first.socket), token=secret) as session:
        child = tokens.create_token(session, "helper", "admin")
        derived = [tickets.invite(session, ttl_s=86400, node=node.name) for node in (first, third)]
    assert all(made.expires <= time.time() + 900 for made in derived)
    by_id, by_all = (third.ask("invite")["id"] for _ in range(2))
    third.kill()
    lab.wait_quorate([first, second])
    with Session(str(second.socket), token=child.token) as session:
        derived.append(tickets.replace_node(session, third.name))

    with first.client() as client:
        login = client.token_create("web-ann", "admin", 900, session=True)
    with Session(str(first.socket), token=login) as session:
        derived.append(tickets.invite(session, node=second.name))
    first.ctl("token", "revoke", "web-ann")

    assert "remain valid: helper" in second.ctl("token", "revoke", "visitor", "--keep-descendants").stderr
    assert "still valid: helper" in second.ctl("token", "list").stderr
    assert "Revoked token helper" in second.ctl("token", "revoke", "visitor").stdout
    assert "on returning" in first.run("invite", "--revoke", by_id, status=1)
    third.start()
    lab.wait_quorate()
    assert states(second) == {made.id: "revoked" for made in derived} | {by_id: "revoked", by_all: "open"}
    assert "was revoked" in lab.add("stranger", 9).join(derived[1].ticket, status=1)

    present = second.ask("invite")["id"]
    third.kill()
    lab.wait_quorate([first, second])
    assert f"Revoked ticket {present}" in first.run("invite", "--revoke", "all")
    third.start()
    lab.wait_quorate([first, second, third])
    assert set(states(first).values()) == {"revoked"}


def test_a_used_ticket_does_not_return_with_its_issuers_old_disk(lab):
    (hake,) = lab.form("hake")
    text = ticket(hake)
    (ident,) = states(hake)
    unused = (hake.state / TICKETS_FILE).read_bytes()
    ling = lab.add("ling", 2)
    ling.join(text)
    settled([hake, ling])

    def is_known():
        with connect(ling.socket) as daemon:
            table = daemon.call(Request("token_export", {}, lambda reply: decode_any_table(reply["table"])))
        return any(fact.subject == ident.encode() for fact in table.facts)

    wait_for("the other node knows of the use", is_known, 30)
    assert states(hake) == {ident: "used"}
    hake.stop()
    (hake.state / TICKETS_FILE).write_bytes(unused)
    hake.start()
    settled([hake, ling])
    assert states(hake) == {ident: "revoked"}


def test_a_rotation_shuts_out_old_disks_unless_a_node_is_absent(lab):
    nodes = first, second, third = start(lab, 3)
    old_secrets = secrets(nodes)
    third.stop()
    lab.wait_quorate([first, second])
    partial = first.ask("rotate-key")
    assert (partial["changed"], partial["node_keys"]) == (True, False)
    assert f"--without {third.name}" in partial["warnings"][0]
    third.start()
    lab.wait_quorate()
    whole = first.ask("rotate-key")
    assert (whole["node_keys"], whole["warnings"]) == (True, [])
    assert not secrets(nodes) & old_secrets


def test_a_renewal_shuts_out_old_disks_and_the_named_absent_nodes(lab, tmp_path):
    """[CHG-27] [CHG-29]"""
    nodes = first, second, third = lab.form("hake", "ling", "tope")
    first.run("rotate-key", "--cluster-key-only")
    old_version = first.ask("config", "set", "totem.token", "1100")["version"]
    shutil.copy(first.config, tmp_path / "old.conf")
    ticket(second)
    old_secrets = secrets(nodes)
    third.stop()
    lab.wait_quorate([first, second])
    assert "--without tope" in first.run(*RENEW, status=1)
    assert (secrets(nodes), "open" in states(first).values()) == (old_secrets, True)

    assert "invite --replace tope" in first.run(*RENEW, "--without", "tope")
    assert not secrets([first, second]) & old_secrets
    assert set(states(first).values()) == {"revoked"}
    assert "public_key" in first.run("config", "apply", "--force", str(tmp_path / "old.conf"), status=1)
    second.run("config", "rollback", str(old_version))
    second.run("rotate-key")

    # Even with the cluster's present key, the old private key gets nothing.
    shutil.copy(first.key, third.key)
    third.start()
    third.wait_logged("cannot use the configuration received")
    lab.wait_quorate([first, second])
    third.stop()
    third.join(ticket(second, "--replace", "tope"), "--replace")
    settled(nodes)
    assert "the former host of tope" in first.run(*RENEW, status=1)
    first.run(*RENEW, "--forget-removed")
    third.run(*RENEW)


@pytest.mark.parametrize("leader", [0, 2], ids=["participant", "leader"])
@pytest.mark.parametrize("step", ["spare key", "check", "stored state", "stored committed", "keys", "erase"])
def test_a_crash_at_any_step_of_a_renewal_shuts_nobody_out(lab, step, leader):
    """[CHG-28]"""
    lab.provision(3, token_ms=1000)
    *others, victim = nodes = lab.nodes
    for node in nodes:
        node.start(crash_at=step if node is victim else "")
    lab.wait_quorate()
    old_secrets = secrets(nodes)
    assert nodes[leader].ctl("cluster", *RENEW, check=None).returncode != 0
    wait_for("the crash", lambda: not victim.running(), 20)
    lab.wait_quorate(others)
    # The victim also misses a later key.
    others[0].run("rotate-key")
    victim.start()
    lab.wait_quorate()
    victim.run(*RENEW)
    assert len(secrets(nodes) - old_secrets) == len(secrets(nodes)) == 4


def test_a_witness_is_removed_for_a_renewal_and_then_votes_for_the_new_keys(lab):
    hake, ling = lab.form("hake", "ling")
    with Witness(lab.directory) as witness:
        witness.enrol(hake.socket, ling.socket)
        assert "witness remove" in hake.ask("rotate-key")["warnings"][0]
        remove, invite, join = map(str.split, re.findall("`totemctl (.*?)`", hake.run(*RENEW, status=1)))
        hake.ctl(*remove)
        hake.run(*RENEW)
        witness.ctl(*join[1:], text=hake.json(*invite)["ticket"])
        wait_for_state("ready", hake.socket, ling.socket)
        ling.kill()
        wait_for_state("holding", hake.socket)


@pytest.mark.parametrize("leader", [0, 2], ids=["participant", "leader"])
@pytest.mark.parametrize("step", ["spare key", "new key in use"])
@pytest.mark.root
def test_a_partition_during_a_renewal_shuts_nobody_out(make_lab, step, leader):
    """[CHG-28]"""
    lab = make_lab("TTT", RingSettings(token_ms=1000, token_coefficient_ms=0), managed=True)
    *others, victim = nodes = lab.nodes
    lab.start()
    lab.wait_formed(quorate=True)
    old_key = load_identity(victim.state).private_key

    def has_reached_step():
        identity = load_identity(victim.state)
        return identity.spare_keys if step == "spare key" else identity.private_key != old_key

    with ThreadPoolExecutor() as pool:
        renewal = pool.submit(nodes[leader].ctl, "cluster", *RENEW, check=None)
        wait_for(step, has_reached_step, 30)
        lab.partition(others, [victim])
        lab.wait_formed(others, quorate=True)
        assert all(load_identity(node.state).spare_keys for node in nodes), "nobody has erased a key"
        others[0].ctl("cluster", "rotate-key")
        lab.partition()
        assert renewal.result().returncode != 0
    lab.wait_formed(quorate=True)
    victim.ctl("cluster", *RENEW)
    assert not any(load_identity(node.state).spare_keys for node in nodes)
