"""Secrets in a cluster in which one store is downgraded, absent, and upgraded again."""

import pytest

from managed import check_equal, cluster_with_files, start_stores
from totemd.admin.files.secrecy import erase_file_versions
from totemd.admin.session import Session
from totemd_lab.loopback import wait_writable
from totemd_lab.released import PRESENT
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long]

PASSWORD = b"first-password-93d0"


def files_with_password(directory):
    return [path for path in directory.rglob("files.sqlite*") if PASSWORD in path.read_bytes()]


def test_replicas_stay_equal_and_a_returning_node_erases(previous_release, tmp_path_factory):
    directory = tmp_path_factory.mktemp("d")
    with (
        # The daemons keep the previous release, so that the cluster version is not committed.
        cluster_with_files(directory, previous_release, "hake", "ling", "tope") as cluster,
        Session(None, str(cluster.stores[0].socket), token=None) as session,
    ):
        hake, ling, tope = cluster.stores
        for store in cluster.stores:
            store.stop_cleanly()
        start_stores(cluster.stores, PRESENT)
        check_equal(cluster.stores)
        files = session.store
        files.change([{"do": "directory", "path": "/vault", "mode": 0o770, "group": "staff", "secret": True}])
        tope.stop_cleanly()
        start_stores([tope], previous_release)
        check_equal(cluster.stores)
        files.change([{"do": "put", "path": "/vault/key", "data": PASSWORD}], caller=("alice", "staff"))
        files.rename("/vault/key", "/key")
        assert files.stat("/key").secret
        check_equal(cluster.stores)

        tope.stop_cleanly()
        wait_writable([hake, ling])
        files.put("/key", b"second")
        assert erase_file_versions(session, "/key").pending_on == ("tope",)
        assert len({path.parent for path in files_with_password(directory)}) == 1
        start_stores([tope], PRESENT)
        wait_for("tope has erased", lambda: "erased the older versions" in tope.log.read_text(), 20)
        assert files_with_password(directory) == []
        check_equal(cluster.stores)
        files.put("/new", b"1", secret=True)
        files.rename("/new", "/newer")

        # The release opens a database that was erased from.
        ling.kill()
        start_stores([ling], previous_release)
        check_equal(cluster.stores)
