"""Real daemons and a real witness on loopback: enrolment, takeover, removal and retirement."""

import json
import os
import shutil
import time
from dataclasses import replace

import pytest

from totemd.managed.editing.nodelist import ListedNode, add_node
from totemd.managed.editing.witness import drop_witness
from totemd.managed.identity import new_identity
from totemd.managed.join.ticket import parse_ticket
from totemd.managed.witness import ANSWER_TIMEOUT_S
from totemd_lab.loopback import Witness, managed_cluster, retry_until, settled, ticket, wait_for_state
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


@pytest.fixture
def witness(lab):
    with Witness(lab.directory) as started:
        yield started


def test_enrolment_removal_and_retirement(lab, witness):
    hake, ling = lab.form("hake", "ling")
    tope = lab.add("tope", 3)
    invitation, before = hake.run("invite", "--witness"), hake.config.read_text()

    # A witness's ticket never admits a node, which would get the cluster's key.
    assert "use it with totemctl witness join" in tope.join(invitation.split()[0], status=1)
    relabelled = replace(parse_ticket(invitation, witness=True), witness=False).to_text()
    assert "no record of this ticket" in tope.join(relabelled, status=1)
    assert "for a node, not for a witness" in witness.ctl("join", text=relabelled, status=1)
    revoked = ticket(hake, "--witness")
    hake.run("invite", "--revoke", revoked)
    assert "(revoked)" in witness.ctl("join", text=revoked, status=1)

    # Failed attempts leave nothing behind, and the ticket stays valid.
    assert "third host" in witness.ctl("join", "--address", ling.address, text=invitation, status=1)
    assert "Connection refused" in witness.ctl("join", "--port", str(witness.port + 1), text=invitation, status=1)
    assert (witness.status()["clusters"], hake.config.read_text()) == ([], before)
    assert "now the witness of sea" in witness.ctl("join", text=invitation)
    assert json.loads(witness.ctl("join", "--json", text=invitation))["changed"] is False
    wait_for_state("ready", hake.socket, ling.socket)
    assert f"{witness.address} TCP port {witness.port}" in ling.run("witness")
    assert "already has a witness" in ling.run("invite", "--witness", status=1)
    assert "still uses this witness" in witness.ctl("forget", "sea", "--yes", status=1)

    # A removed witness's record is out of date, so neither its ticket nor a rollback brings it back.
    version = ling.ask("witness", "remove")["version"]
    settled([hake, ling])
    assert "(used)" in witness.ctl("join", text=invitation, status=1)
    assert "was removed from the cluster earlier" in hake.run("config", "rollback", str(version - 1), status=1)
    assert "repeat with --yes" in witness.ctl("forget", "sea", status=1)
    # A node whose removal notice was lost would reconnect within this time.
    time.sleep(ANSWER_TIMEOUT_S)
    witness.ctl("forget", "sea", "--yes")

    witness.enrol(ling.socket, hake.socket)
    tope.join(ticket(hake))
    settled([hake, ling, tope])
    assert "has joined with 1 vote; the witness is no longer used" in hake.run("config", "history")
    assert "has no witness" in hake.run("witness", "status", status=1)
    assert "exactly two voting nodes" in hake.run("invite", "--witness", status=1)
    witness.ctl("forget", "sea", "--yes")
    witness.stop_cleanly()


def test_takeover_a_reinstalled_witness_and_leaving(lab, witness):
    hake, ling = lab.form("hake", "ling")
    witness.enrol(hake.socket, ling.socket)
    ling.kill()
    wait_for_state("holding", hake.socket)
    wait_for("the survivor has quorum", lambda: hake.status()["quorate"], 20)
    assert "needs both nodes" in hake.run("witness", "remove", status=1)
    hake.kill()
    ling.start()
    wait_for_state("stale", ling.socket)
    assert "repeat the command with --yes" in ling.run("witness", "takeover", status=1)
    assert not ling.status()["quorate"]
    # The witness refuses for a few seconds after the holder's last request.
    wait_for("the takeover", lambda: "now holds" in ling.run("witness", "takeover", "--yes", status=None), 30)
    wait_for("quorum after the takeover", lambda: ling.status()["quorate"], 20)
    hake.start()
    wait_for_state("ready", hake.socket, ling.socket)

    witness.kill()
    shutil.rmtree(witness.state)
    witness.start()
    wait_for("the reason is shown", lambda: "certificate does not match" in hake.run("witness", status=None), 20)
    hake.run("witness", "remove")
    witness.enrol(hake.socket, ling.socket)

    ling.run("leave")
    settled([hake])
    assert "witness {" not in hake.config.read_text()


@pytest.mark.parametrize("key", ["address", "port"])
def test_a_moved_witness_gives_its_vote_at_the_new_place(lab, witness, key):
    hake, ling = lab.form("hake", "ling")
    witness.enrol(hake.socket, ling.socket)
    witness.stop_cleanly()
    with Witness(lab.directory, **{"address": witness.address, "port": witness.port, key: None}) as moved:
        hake.run("config", "set", f"quorum.witness.{key}", str(getattr(moved, key)))
        wait_for_state("ready", hake.socket, ling.socket)
        hake.kill()
        wait_for_state("holding", ling.socket)
        wait_for("the survivor has quorum", lambda: ling.status()["quorate"], 20)


def test_an_interrupted_enrolment_is_decided_while_the_witness_is_down(lab, witness):
    with managed_cluster(lab.directory, 2, token_ms=2000) as cluster:
        hake, ling = cluster.nodes
        hake.kill()
        hake.start(crash_at="stored state")
        cluster.wait_quorate()
        witness.ctl("join", "--timeout", "5", text=ling.json("cluster", "invite", "--witness")["ticket"], status=1)
        retry_until("the crash", lambda: not hake.running())
        witness.kill()
        hake.start()
        cluster.wait_quorate()
        retry_until(
            "a decision",
            lambda: all(node.json("cluster", "config", "show")["pending"] is None for node in cluster.nodes),
        )
        assert hake.running()


def test_a_third_vote_is_refused_while_the_files_depend_on_the_witness(lab, witness):
    with managed_cluster(lab.directory, 2, token_ms=2000) as cluster:
        hake, ling = cluster.nodes
        replicas = cluster.start_stores()
        witness.enrol(hake.socket, ling.socket)
        retry_until("the files are covered", lambda: all(store.status()["witness"] == "ready" for store in replicas))
        identity = new_identity(os.urandom)
        tope = ListedNode(3, "tope", hake.address.removesuffix("1") + "3", identity.uuid, identity.public_key)
        text = add_node(drop_witness(hake.config.read_text()), tope)
        replicas[1].kill()
        wait_for_state("holding", hake.socket)
        with hake.client() as client:
            assert "start totemd-files on both" in str(client.config_validate(text).reasons)
