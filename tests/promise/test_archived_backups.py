"""The backups in the archives of stored data are restored whole."""

import pytest
from frozen import archives_with, ask, commands, name_of, unpacked

from kept_answers import Kept
from probes.stored_files import entries
from totemd.client import open_files
from totemd.documents import decode
from totemd.ownership.rules import OwnerRecord
from totemd_lab.loopback import LoopbackCluster, managed_cluster, wait_writable
from totemd_lab.released import PRESENT
from web_service import web_service

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

LIVE_STATE = (
    "/totemd-services/owners",
    "/totemd-services/nodes",
    "/totemd-services/inquiries",
    "/totemd-firewall/nodes",
    "/totemd-firewall/enabled",
)
"""What is not restored. A firewall that was in force at once could lock out the new nodes."""
DEFINITIONS = "/totemd-services/definitions/"
"""A restore marks these for the nodes to check, so they are compared as `service list` shows them."""


def saved(described):
    """Reduce entries to what a backup keeps of them. The second release's tar files have times in microseconds."""
    return {
        path: entry | {"version": 0, "ident": 0, "mtime_ns": entry["mtime_ns"] // 1000}
        for path, entry in described.items()
        if not path.startswith((*LIVE_STATE, DEFINITIONS))
    }


def check_restored(node, described):
    with open_files(node.store.socket) as files:
        lost = Kept().missing(saved(described), saved(entries(files)))
    assert not lost, "\n".join(lost)


def check_definitions(node, listed):
    def definitions(answer):
        return {one["name"]: one["definition"] for one in answer["services"]}

    (now,) = ask(PRESENT, node, "service list")
    # A restore renumbers the requests of a service that has an owner record.
    lost = Kept(free=("is_unchecked", "revision", "request", "started_since")).missing(
        definitions(listed), definitions(now)
    )
    assert not lost, "\n".join(lost)
    assert now["invalid"] == {}


@pytest.mark.parametrize("archive", archives_with("files_backup"), ids=name_of)
def test_a_backup_of_the_files_is_imported(archive, clock, tmp_path_factory):
    directory = tmp_path_factory.mktemp("a")
    with unpacked(archive, directory, clock) as manifest, managed_cluster(tmp_path_factory.mktemp("c"), 1) as cluster:
        cluster.start_stores()
        ask(PRESENT, cluster.nodes[0], f"files import {directory}/files.tar.gz")
        check_restored(cluster.nodes[0], manifest["files_backup"])
        if listed := manifest["answers"].get("service list"):
            check_definitions(cluster.nodes[0], listed)


@pytest.mark.parametrize("archive", archives_with("backup"), ids=name_of)
def test_a_backup_of_the_cluster_is_restored(archive, clock, tmp_path_factory):
    directory = tmp_path_factory.mktemp("a")
    with unpacked(archive, directory, clock) as manifest, LoopbackCluster(tmp_path_factory.mktemp("c")) as cluster:
        stored, node = manifest["backup"], cluster.add("hake", 1)
        restore = f"cluster restore {directory}/sea.backup {' '.join(node.files)}"
        restore += f" --with-tokens --node-name hake --address {node.address} --files-socket {node.store.socket}"
        (check,) = ask(PRESENT, node, f"{restore} --check")
        assert Kept(optional=("obstacle",)).missing(stored["check"], check) == []

        assert commands(PRESENT, node, restore)[0].status == 3
        node.start()
        node.store.start()
        (ended,) = commands(PRESENT, node, restore)
        assert ended.status in (0, 3), ended
        wait_writable([node.store])

        assert "token: 5001\n" in node.config.read_text()
        assert node.store.status()["limits"]["entries"] == 5000
        check_restored(node, stored["entries"])
        (tokens,) = ask(PRESENT, node, "token list")
        assert Kept().missing(stored["tokens"], tokens) == []
        check_definitions(node, stored["services"])
        if archive.name.startswith("0.6.0"):
            with open_files(node.store.socket) as files:
                pinned = decode(OwnerRecord, files.get("/totemd-services/owners/shop").data)
            assert (pinned.pinned_to, pinned.pinned_by) == (1, ("shop.service",))
        with open_files(node.store.socket) as files, files.lock("new") as lock:
            assert lock.token > max(entry["version"] for entry in stored["entries"].values())
        with web_service(tmp_path_factory.mktemp("w"), node.socket) as web:
            secrets = manifest["tokens"]["admin"], manifest["tokens"]["revoked"]
            assert [web.ask("GET", "/api/v1/whoami", secret).status for secret in secrets] == [200, 401]
