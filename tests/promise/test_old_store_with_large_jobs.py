"""A store of release 0.3.0 agrees with newer ones on large removals, and catches up from them as they do from it."""

import pytest

from totemd.client import open_files
from totemd_lab.loopback import managed_cluster, retry_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]


def test_large_removals_and_catching_up(fourth_release, tmp_path_factory):
    with managed_cluster(tmp_path_factory.mktemp("mixed"), 3, token_ms=3000) as cluster:
        cluster.stores[0].python = fourth_release.python
        old, new, writer = cluster.start_stores()
        with open_files(writer.socket) as files:
            for absent, python in ((new, new.python), (old, old.python), (old, new.python)):
                files.change([{"do": "directory", "path": "/d"}])
                for part in range(2):
                    files.change([{"do": "put", "path": f"/d/{part}.{n}", "data": b"x"} for n in range(1000)])
                absent.stop()
                files.put("/large", bytes(2**20))
                files.remove("/d", whole=True)
                absent.python = python
                absent.start()
                retry_until("the store has caught up", absent.is_writable)
                copies = files.verify()
                assert [(copy.digest, copy.problem) for copy in copies] == [(copies[0].digest, "")] * 3
