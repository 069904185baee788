"""Beside a store of release 0.2.0, reads stay current, and leased files are refused or leave that store out."""

import sys
from contextlib import ExitStack, closing

import pytest

from managed_nodes import ManagedCluster, wait
from store_process import StoreProcess
from totemd.client import Refused, open_files

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_leases_need_new_stores_and_an_old_one_blocks_nobody(third_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("mixed")
    with ManagedCluster(directory, 3, token_ms=1000) as cluster, ExitStack() as stack:
        cluster.start()
        pythons = third_release.python, sys.executable, sys.executable
        old, *new = stores = [
            stack.enter_context(closing(StoreProcess(node.socket, directory / f"store{number}", python)))
            for number, (node, python) in enumerate(zip(cluster.nodes, pythons, strict=True))
        ]
        wait(lambda: all(store.is_writable() for store in stores), "the files are writable")
        clients = [stack.enter_context(open_files(store.socket)) for store in stores]
        for turn in range(9):
            version = clients[turn % 3].put("/a", b"")
            assert [client.get("/a").version for client in clients] == [version] * 3
            assert clients[1].get("/a", consistent=True).version == version
        with clients[1].lock("held") as lock:
            for client in clients[:2]:
                for condition in ({"lease": lock}, {"if_held": lock}, {"if_versions": {"/a": version}}):
                    with pytest.raises(Refused, match="upgrade") as refusal:
                        client.put("/b", b"", **condition)
                    assert refusal.value.code == "not_supported"

            old.close()
            wait(lambda: not all(copy["here"] for copy in new[0].status()["copies"]), "the old store is gone")
            wait(new[0].is_writable, "the others go on")
            clients[1].put("/leased", b"", lease=lock)
            old.start()
            wait(lambda: (old.status() or {}).get("behind"), "the old store has joined")
            clients[2].put("/leased too", b"", lease=lock)
            assert [copy["here"] for copy in new[0].status()["copies"]] == [False, True, True]
        wait(old.is_writable, "the old store catches up once the leases have ended")
        copies = clients[1].verify()
        assert [(copy.digest, copy.problem) for copy in copies] == [(copies[0].digest, "")] * 3
