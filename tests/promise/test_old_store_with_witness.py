"""A released store keeps working when the cluster gets a witness, whose vote covers the files after the upgrade."""

import sys

import pytest

from totemd.client import open_files
from totemd_lab.loopback import Witness, managed_cluster, retry_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_the_witness_covers_the_files_only_after_the_upgrade(second_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("pair")
    with managed_cluster(directory, 2, token_ms=1000) as cluster, Witness(directory) as witness:
        witness.enrol(*(node.socket for node in cluster.nodes))
        old, new = cluster.stores
        old.python = second_release.python
        old.start()
        new.start()
        retry_until("the old store is reported", lambda: old.is_writable() and new.status()["witness"] == "upgrade")
        with open_files(old.socket) as files:
            files.put("/mixed", b"x")
        old.stop()
        retry_until("one replica is not enough", lambda: new.status()["reason"] == "no_majority")
        old.python = sys.executable
        old.start()
        retry_until("the files are covered", lambda: new.status()["witness"] == "ready")
