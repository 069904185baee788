"""FIL-47: the previous release reads all that a store writes before the commit, and refuses it truthfully after."""

import shutil

import pytest

from managed import check_equal, cluster_with_files, restart, start_stores
from totemd.client import files as requests
from totemd.client import open_files
from totemd_lab.loopback import wait_writable
from totemd_lab.released import PRESENT
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

MIGRATED = "converted the database to format 4"


def write_files(store, top):
    """Leave secrets among the current files and the older versions, and one that was secret only for a time."""
    with open_files(store.socket) as files:
        files.make_directory(top)
        for name in ("open", "key", "freed"):
            files.put(f"{top}/{name}", b"1")
        files.call(requests.set_secret(f"{top}/key"))
        files.call(requests.set_secret(f"{top}/freed"))
        for name in ("open", "key", "freed"):
            files.put(f"{top}/{name}", b"2")
        files.call(requests.set_secret(f"{top}/freed", False))


def current_files(store):
    with open_files(store.socket) as files:
        files.barrier()
        return {one.path: (one.version, one.group, one.secret) for one in files.list("/", whole=True)}


def older_versions(store):
    with open_files(store.socket) as files:
        return files.call(requests.old_versions("/"))


def switch_stores(stores, installed):
    for store in stores:
        store.kill()
    start_stores(stores, installed)
    wait_writable(stores)


def check_backup(node, file, release):
    """Make a backup, and return how `release` ends its check of it."""
    node.ctl("cluster", "backup", "--files-socket", str(node.store.socket), str(file))
    (ended,) = release.run("totemctl", [["cluster", "restore", "--check", str(file)]])
    return ended


@pytest.mark.gate
def test_the_way_back_is_open_after_a_crash_before_the_commit(previous_release, tmp_path_factory):
    with cluster_with_files(tmp_path_factory.mktemp("back"), previous_release, "hake") as cluster:
        (store,) = cluster.stores
        write_files(store, "/old")
        switch_stores([store], PRESENT)
        write_files(store, "/new")
        past = older_versions(store)
        # The journal gets a round, and operations that only the rules of rooms accept.
        cluster.nodes[0].stop()
        cluster.nodes[0].start()
        wait_for("the store is back", lambda: store.is_writable() and store.status()["committed"], 30)
        with open_files(store.socket) as files:
            files.put("/last", b"x")
            files.call(requests.set_secret("/last"))
            files.set_limits(total_bytes=files.status()["bytes"])
            files.change([{"do": "directory", "path": "/guests"}, {"do": "put", "path": "/guests/a.run", "data": b"x"}])
        present = current_files(store)

        switch_stores([store], previous_release)
        assert not store.status()["damaged"]
        assert current_files(store) == present
        assert {path for path, (_, _, secret) in present.items() if secret} == {"/old/key", "/new/key", "/last"}
        assert set(past) <= set(older_versions(store))
        with open_files(store.socket) as files:
            assert not files.call(requests.history(0)).gaps
        check_equal([store])
        assert MIGRATED not in store.log.read_text()


def test_after_the_commit_the_previous_release_refuses_the_data_but_still_replicates(
    previous_release, tmp_path_factory
):
    directory = tmp_path_factory.mktemp("commit")
    with cluster_with_files(directory, previous_release, "hake", "ling", "pike") as cluster:
        first, second, _ = stores = cluster.stores
        write_files(first, "/old")
        switch_stores(stores, PRESENT)
        restart(cluster.nodes[0], cluster.nodes, PRESENT)
        wait_writable(stores)
        assert check_backup(cluster.nodes[0], directory / "before", previous_release).status == 0
        present, past = current_files(first), older_versions(first)
        assert MIGRATED not in first.log.read_text()

        for node in cluster.nodes[1:]:
            restart(node, cluster.nodes, PRESENT)
        wait_for("all have migrated", lambda: all(MIGRATED in store.log.read_text() for store in stores), 30)
        wait_writable(stores)
        assert (current_files(first), older_versions(first)) == (present, past)
        assert "has backup format 2" in check_backup(cluster.nodes[0], directory / "after", previous_release).errors

        write_files(second, "/new")
        present = current_files(second)
        second.kill()
        stored = {path: path.read_bytes() for path in second.state.iterdir()}
        start_stores([second], previous_release)
        wait_for("the store exits", lambda: not second.running, 30)
        assert "has format 4; this version of totemd supports format 3" in second.log_tail()
        assert "damaged" not in second.log_tail()
        assert {path: path.read_bytes() for path in second.state.iterdir()} == stored
        start_stores([second], PRESENT)
        wait_writable(stores)
        assert current_files(second) == present

        second.kill()
        shutil.rmtree(second.state)
        start_stores([second], previous_release)
        wait_writable(stores)
        assert current_files(second) == present
        write_files(second, "/mixed")
        assert current_files(first) == current_files(second)
        check_equal(stores)
