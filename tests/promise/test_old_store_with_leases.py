"""Beside a store of release 0.2.0, reads stay current, and leased files are refused or leave that store out."""

from contextlib import ExitStack

import pytest

from totemd.client import Refused, open_files
from totemd_lab.loopback import managed_cluster, retry_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_leases_need_new_stores_and_an_old_one_blocks_nobody(third_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("mixed")
    with managed_cluster(directory, 3, token_ms=1000) as cluster, ExitStack() as stack:
        cluster.stores[0].python = third_release.python
        old, *new = replicas = cluster.start_stores()
        clients = [stack.enter_context(open_files(store.socket)) for store in replicas]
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

            old.stop()
            retry_until("the old store is gone", lambda: not all(copy["here"] for copy in new[0].status()["copies"]))
            retry_until("the others go on", new[0].is_writable)
            clients[1].put("/leased", b"", lease=lock)
            old.start()
            retry_until("the old store has joined", lambda: (old.status() or {}).get("behind"))
            clients[2].put("/leased too", b"", lease=lock)
            assert [copy["here"] for copy in new[0].status()["copies"]] == [False, True, True]
        retry_until("the old store catches up once the leases have ended", old.is_writable)
        copies = clients[1].verify()
        assert [(copy.digest, copy.problem) for copy in copies] == [(copies[0].digest, "")] * 3
