"""The cluster version follows real daemons, stores and a witness through an upgrade, and then closes the way back."""

from contextlib import suppress

import pytest

from managed import cluster_with_files, start_stores
from totemd.client import TotemdClientError, blocking
from totemd.client.api_tokens import authenticate
from totemd.releases import CURRENT, PREVIOUS
from totemd.services.cluster_version import COMMITTED_FILE
from totemd_lab.loopback import LoopbackCluster, Witness, wait_for_state
from totemd_lab.released import PRESENT
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def restart(program, installed):
    program.stop()
    program.python = installed.python
    program.start()


def committed(node):
    with blocking.connect(node.socket) as daemon:
        return daemon.status().cluster_version.committed


def create_token(role, node):
    return node.ctl("token", "create", role, "--role", role).stdout.split()[0]


def role_of(secret, node):
    with suppress(TotemdClientError), blocking.connect(node.socket) as daemon:
        return daemon.call(authenticate(secret)).role
    return None


def wait_held_back(node, *expected):
    """Wait until `node` blames exactly these programs, each given as (node name, part, whether it is present)."""

    def held_back_by():
        with blocking.connect(node.socket) as daemon:
            version = daemon.status().cluster_version
        return {(program.name, program.part, program.is_present) for program in version.older_than(CURRENT)}

    wait_for(f"{node.name} answers", node.status, 30)
    wait_for(f"the version is held back by {expected}", lambda: held_back_by() == set(expected), 30)


def test_the_version_rises_with_the_last_program_and_never_falls(previous_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("v")
    with (
        cluster_with_files(directory, previous_release, "hake", "ling") as cluster,
        Witness(directory, python=previous_release.python) as witness,
    ):
        hake, ling = cluster.nodes
        witness.enrol(hake.socket, ling.socket)
        old_witness = ("", "witness", True)

        restart(hake, PRESENT)
        wait_held_back(hake, ("hake", "totemd-files", True), ("ling", "totemd", True), old_witness)
        restart(ling, PRESENT)
        for store in cluster.stores:
            store.stop_cleanly()
        start_stores(cluster.stores, PRESENT)
        wait_held_back(ling, old_witness)
        wait_for_state("ready", hake.socket, ling.socket)
        assert f"cluster version {PREVIOUS}, held back by the witness" in ling.run("status")

        assert committed(hake) != str(CURRENT)
        secrets = {role: create_token(role, hake) for role in ("oncall", "admin")}

        restart(witness, PRESENT)
        wait_held_back(hake)
        wait_held_back(ling)
        assert f"cluster version {CURRENT}\n" in ling.run("status")
        wait_for("both nodes commit", lambda: committed(hake) == committed(ling) == str(CURRENT), 10)
        wait_for("the tokens are migrated", lambda: any(ling.state.glob("token_table_*")), 10)

        # The daemon of the previous release cannot be stopped from starting. It must not revive a token.
        wait_for_state("ready", hake.socket, ling.socket)
        ling.stop()
        hake.ctl("token", "revoke", "admin")
        ling.python = previous_release.python
        ling.start()
        wait_held_back(hake, ("ling", "totemd", True))
        assert f"cluster version {CURRENT}, too new for totemd on ling" in hake.run("status")
        wait_for("the members have sent their tokens", lambda: role_of(secrets["oncall"], ling) == "oncall", 30)
        assert role_of(secrets["admin"], ling) is None
        assert "damaged" not in ling.log.read_text()


def test_a_daemon_does_not_start_on_the_state_of_a_later_release(tmp_path_factory):
    with LoopbackCluster(tmp_path_factory.mktemp("l"), PRESENT.python) as cluster:
        (hake,) = cluster.form("hake")
        wait_for("a new cluster commits", lambda: committed(hake) == str(CURRENT), 10)
        hake.stop()
        (hake.state / COMMITTED_FILE).write_text("12.3\n")
        before = {file: file.read_bytes() for file in hake.state.rglob("*") if file.is_file()}
        hake.start()
        assert hake.wait_end(30) not in (None, 0)
        assert "cluster has reached version 12.3" in hake.log.read_text()
        assert before == {file: file.read_bytes() for file in hake.state.rglob("*") if file.is_file()}
