"""Everything that a managed cluster of a release has stored opens in the present code.

All nodes are stopped before the version changes, so no node can make up for lost data by asking another.
The previous release also opens what the present code has stored.
"""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from managed import agreed, change, check_equal, cluster_with_files, start_daemons, start_stores, stop_all
from totemd.client import FileEntry, blocking, open_files
from totemd.seal.keys import KeyRing
from totemd_lab.loopback import LoopbackCluster, LoopbackNode, Store, retry_until
from totemd_lab.released import PRESENT, Installed

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

LARGE = bytes(range(256)) * 1200


@pytest.fixture
def cluster(release_with_files: Installed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackCluster]:
    with cluster_with_files(tmp_path_factory.mktemp("s"), release_with_files, "hake", "ling") as cluster:
        yield cluster


def write_files(replica: Store, top: str) -> None:
    """Create entries of every kind and two older versions, one of a removed file."""
    with open_files(replica.socket) as files:
        files.make_directory(top, mode=0o750)
        files.put(f"{top}/hosts", b"first")
        files.put(f"{top}/hosts", b"second")
        files.put(f"{top}/removed", b"removed")
        files.remove(f"{top}/removed")
        files.put(f"{top}/draft", LARGE, mode=0o600)
        files.rename(f"{top}/draft", f"{top}/größe")
        files.put(f"{top}/empty", b"")
        files.set_rights(f"{top}/empty", mode=0o640, owner="www-data", group="adm")
        files.make_link(f"{top}/link", "hosts")
        files.make_directory("/private", may_exist=True)
        files.put(f"/private{top}.key", b"secret")


def entries(replica: Store) -> list[FileEntry]:
    """All entries with their contents. Unlike `old_versions`, this does not flush the journal."""
    with open_files(replica.socket) as files:
        return [files.get(one.path) if one.kind == "file" else one for one in files.list(whole=True)]


def old_versions(replica: Store, top: str) -> dict[str, list[bytes]]:
    with open_files(replica.socket) as files:
        paths = {name: f"{top}/{name}" for name in ("hosts", "removed")}
        return {
            name: [files.old_content(path, old.version) for old in files.old_versions(path)]
            for name, path in paths.items()
        }


def in_database(replica: Store) -> tuple[int, set[str]]:
    """The format of a stopped store's database, and the names in it. Reads a copy, as SQLite would recover the file."""
    copy = shutil.copytree(
        replica.state, replica.state.with_name("inspected"), ignore=shutil.ignore_patterns("*journal*")
    )
    with closing(sqlite3.connect(copy / "files.sqlite")) as database:
        ((number,),) = database.execute("SELECT value FROM facts WHERE name = 'format'")
        names = {name for (name,) in database.execute("SELECT name FROM entries")}
    shutil.rmtree(copy)
    return int(number), names


def daemon_state(node: LoopbackNode) -> dict[str, Any]:
    """The node's keys and every version of its configuration."""
    keys = KeyRing.parse(node.key.read_bytes())
    with blocking.connect(node.socket) as client:
        changes = client.config_history()
        return {
            "files": [file.read_bytes() for file in (node.config, node.state / "identity")],
            # The previous key moves from accepted to retired some time after a rotation.
            "keys": (keys.sending, *keys.accepted, *keys.retired),
            "changes": changes,
            "texts": [client.config_show(entry.version).text for entry in changes if entry.has_text],
        }


def events(node: LoopbackNode) -> list[Any]:
    with blocking.connect(node.socket) as client:
        return list(client.history(limit=1000))


def switch_version(cluster: LoopbackCluster, old: Installed, new: Installed, label: str) -> None:
    """Store data with `old`, stop everything with the journals unflushed, and check all data with `new`."""
    hake, ling = cluster.nodes
    change(ling, cluster.nodes)
    hake.run("rotate-key")
    agreed(cluster.nodes)
    tops = flushed, unflushed = f"/{label}-flushed", f"/{label}-unflushed"
    write_files(cluster.stores[0], flushed)
    # Verifying flushes the journals.
    check_equal(cluster.stores)
    write_files(cluster.stores[1], unflushed)
    stored = entries(cluster.stores[1])
    states, histories = [daemon_state(node) for node in cluster.nodes], [events(node) for node in cluster.nodes]
    assert all(histories)
    stop_all(cluster, new)

    for replica in cluster.stores if old != PRESENT else ():
        number, names = in_database(replica)
        assert (number, flushed[1:] in names, unflushed[1:] in names) == (3, True, False)

    # Without daemons each store has only its own disk.
    start_stores(cluster.stores, new)
    for replica in cluster.stores:
        retry_until(f"the store answers: see {replica.log}", replica.status, 20)
        assert entries(replica) == stored
        for top in tops:
            assert old_versions(replica, top) == {"hosts": [b"first"], "removed": [b"removed"]}

    start_daemons(cluster, new)
    assert [daemon_state(node) for node in cluster.nodes] == states
    for node, history in zip(cluster.nodes, histories, strict=True):
        now = events(node)
        assert [event for event in history if event not in now] == []
    check_equal(cluster.stores)
    assert entries(cluster.stores[0]) == stored


def run_files(installed: Installed, replica: Store, *words: str) -> None:
    (ended,) = installed.run("totemctl", [["files", "--socket", str(replica.socket), *words]])
    assert ended.status == 0, ended


def archived(replica: Store) -> list[FileEntry]:
    """The entries, reduced to what a backup preserves: no versions or ids, and the times of files to the second."""
    return [
        replace(one, version=0, ident=0, mtime_ns=one.mtime_ns // 10**9 if one.kind == "file" else 0)
        for one in entries(replica)
    ]


def test_stored_data_survives_an_upgrade_and_a_downgrade(
    cluster: LoopbackCluster, release_with_files: Installed, tmp_path: Path
) -> None:
    replica, archive = cluster.stores[0], str(tmp_path / "files.tar.gz")
    write_files(replica, "/saved")
    run_files(release_with_files, replica, "backup", archive)
    saved = archived(replica)

    switch_version(cluster, release_with_files, PRESENT, "up")

    with open_files(replica.socket) as files:
        for entry in files.list():
            files.remove(entry.path, whole=True)
        assert files.list() == ()
    run_files(PRESENT, replica, "import", archive)
    assert archived(replica) == saved

    if release_with_files.is_previous:
        switch_version(cluster, PRESENT, release_with_files, "down")
