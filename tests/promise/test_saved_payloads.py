"""A backup keeps pins and payloads, but no owner."""

import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from lonely_files import LonelyFiles
from totemd.admin.disasters import backup as backing_up
from totemd.admin.disasters.backup_file import Manifest, SavedNode, open_backup, write_backup
from totemd.admin.disasters.saved_payloads import restore_records, saved_records
from totemd.admin.progress import Progress
from totemd.client import FileEntry, open_files
from totemd.client.errors import Refused
from totemd.documents import decode, encode
from totemd.files.core.tree import Limits
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS, OWNERS, ROOT
from totemd.ownership.rules import Contender, OwnerRecord, UnitPayload
from totemd.record import replace

pytestmark = [pytest.mark.slow, pytest.mark.realtime]

DEFINITION = Definition(Resources(("shop.service",)))
PLAIN = OwnerRecord(Contender("runner", 1), DEFINITION.terms, previous=7, token=8, state="running")
PINNED = replace(PLAIN, pinned_to=1, pinned_by=("shop.service",), payloads=(UnitPayload("shop.service", "docker:a"),))


def entry(path: str, data: bytes | None = None) -> FileEntry:
    kind = "directory" if data is None else "file"
    return FileEntry(path, kind, 1, len(data or b""), 0o755, "root", "root", 1, 1, None, data)


@pytest.fixture
def backup(tmp_path: Path) -> Path:
    configuration = "totem {\n version: 2\n cluster_name: sea\n transport: udpu\n}\n"
    nodes = (SavedNode(1, "hake"),)
    manifest = Manifest("sea", "hake", time.time_ns(), "", configuration, 7, nodes, 5405, "", "", 9, Limits())
    entries = [entry("/"), entry(ROOT), entry(DEFINITIONS)]
    entries += [entry(f"{DEFINITIONS}/{name}", encode(DEFINITION)) for name in ("shop", "plain")]
    records = {"shop": PINNED, "plain": PLAIN, "removed": PINNED}
    owners = [entry(f"{OWNERS}/{name}", encode(record)) for name, record in records.items()]
    path = tmp_path / "sea.backup"
    with path.open("wb") as out:
        write_backup(out, manifest, [*entries, *saved_records([entry(OWNERS), *owners])])
    return path


def test_only_pins_and_payloads_are_restored_and_only_before_the_definitions(backup: Path, tmp_path: Path) -> None:
    with LonelyFiles(tmp_path) as store, open_files(store.socket) as files, open_backup(backup) as opened:
        for _ in range(2):
            restore_records(opened.items, files)
        assert [one.path for one in files.list(OWNERS)] == [f"{OWNERS}/shop"]
        data = files.get(f"{OWNERS}/shop").data
        assert data
        restored = decode(OwnerRecord, data)
        assert (restored.owner.instance, restored.token) == ("", 0)
        assert (restored.pinned_to, restored.pinned_by, restored.payloads) == (1, PINNED.pinned_by, PINNED.payloads)

        with pytest.raises(Refused):
            files.put(f"{OWNERS}/other", encode(PINNED), if_version=0)
        files.make_directory(DEFINITIONS)
        files.put(f"{DEFINITIONS}/shop", encode(DEFINITION))
        with pytest.raises(Refused):
            files.put(f"{OWNERS}/other", data, if_version=0)


def test_a_backup_of_a_store_has_its_pins(backup: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    again = tmp_path / "again.backup"
    with LonelyFiles(tmp_path) as store, open_files(store.socket) as files, open_backup(backup) as opened:
        restore_records(opened.items, files)
        files.put("/zebra", b"is listed after the owner records")
        monkeypatch.setattr(backing_up, "_from_daemon", lambda _: opened.manifest)
        daemon = Mock(welcome=Mock(nodeid=files.status()["nodeid"]))
        with again.open("wb") as out:
            backing_up.Snapshot(daemon, files).write(out, Progress(print))
    with open_backup(again) as opened:
        records = [decode(OwnerRecord, item.read()) for item in opened.items if item.names[-1:] == ("shop",)]
    assert records == [PINNED.for_backup()]
