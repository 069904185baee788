"""A released store keeps working when the cluster gets a witness, whose vote covers the files after the upgrade."""

import sys
from contextlib import closing

import pytest

from managed_nodes import ManagedCluster, wait
from store_process import StoreProcess
from totemd.client import open_files
from totemd_lab.witness import Witness

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_the_witness_covers_the_files_only_after_the_upgrade(second_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("pair")
    with ManagedCluster(directory, 2, token_ms=1000) as cluster, Witness(directory) as witness:
        cluster.start()
        first, second = (node.socket for node in cluster.nodes)
        witness.enrol(first, second)
        with (
            closing(StoreProcess(first, directory / "old", second_release.python)) as old,
            closing(StoreProcess(second, directory / "new")) as new,
        ):
            wait(lambda: old.is_writable() and new.status()["witness"] == "upgrade", "the old store is reported")
            with open_files(old.socket) as files:
                files.put("/mixed", b"x")
            old.close()
            wait(lambda: new.status()["reason"] == "no_majority", "one replica is not enough")
            old.python = sys.executable
            old.start()
            wait(lambda: new.status()["witness"] == "ready", "the files are covered")
