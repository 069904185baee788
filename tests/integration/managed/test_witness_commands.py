"""Real daemons and a real witness on loopback: enrolment, takeover, removal and retirement."""

import json
import shutil
from dataclasses import replace

import pytest

from totemd.managed.join.ticket import parse_ticket
from totemd_lab.machines import Machines, cluster_of, settled, ticket, wait_until
from totemd_lab.witness import Witness, wait_for_state


@pytest.fixture
def machines(tmp_path_factory):
    made = Machines(tmp_path_factory.mktemp("m"))
    try:
        yield made
    finally:
        made.close()
        print(made.log_tails())


@pytest.fixture
def witness(machines):
    with Witness(machines.directory) as started:
        yield started


def test_enrolment_removal_and_retirement(machines, witness):
    hake, ling = cluster_of(machines, "hake", "ling")
    tope = machines.add("tope", 3)
    invitation, before = hake.run("invite", "--witness"), hake.config.read_text()

    # A witness's ticket never admits a node, which would get the cluster's key.
    assert "use it with totemctl witness join" in tope.join(invitation.split()[0], status=1)
    relabelled = replace(parse_ticket(invitation, witness=True), witness=False).to_text()
    assert "not known here" in tope.join(relabelled, status=1)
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
    assert "was removed earlier" in hake.run("config", "rollback", str(version - 1), status=1)
    assert "confirm with --yes" in witness.ctl("forget", "sea", status=1)
    witness.ctl("forget", "sea", "--yes")

    witness.enrol(ling.socket, hake.socket)
    tope.join(ticket(hake))
    settled([hake, ling, tope])
    assert "has joined with 1 vote; the witness is retired" in hake.run("config", "history")
    assert "has no witness" in hake.run("witness", "status", status=1)
    assert "exactly two voting nodes" in hake.run("invite", "--witness", status=1)
    assert witness.stop() == 0


def test_takeover_a_reinstalled_witness_and_leaving(machines, witness):
    hake, ling = cluster_of(machines, "hake", "ling")
    witness.enrol(hake.socket, ling.socket)
    ling.stop(9)
    wait_for_state("holding", hake.socket)
    wait_until(lambda: hake.status()["quorate"], 20, "the survivor has quorum")
    assert "needs both nodes" in hake.run("witness", "remove", status=1)
    hake.stop(9)
    ling.start()
    wait_for_state("stale", ling.socket)
    assert "Confirm with --yes" in ling.run("witness", "takeover", status=1)
    assert not ling.status()["quorate"]
    # The witness refuses for a few seconds after the holder's last request.
    wait_until(lambda: "now holds" in ling.run("witness", "takeover", "--yes", status=None), 30, "the takeover")
    wait_until(lambda: ling.status()["quorate"], 20, "quorum after the takeover")
    hake.start()
    wait_for_state("ready", hake.socket, ling.socket)

    witness.kill()
    shutil.rmtree(witness.state)
    witness.start()
    wait_until(lambda: "certificate does not match" in hake.run("witness", status=None), 20, "the reason is shown")
    hake.run("witness", "remove")
    witness.enrol(hake.socket, ling.socket)

    ling.run("leave")
    settled([hake])
    assert "witness {" not in hake.config.read_text()
