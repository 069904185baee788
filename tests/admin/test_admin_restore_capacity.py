"""FIL-44, FIL-45: a backup of files that are beyond a limit or a quota is restored."""

import pytest
from test_admin_backup_file import MANIFEST, encoded

from lonely_files import LonelyFiles
from totemd.admin.disasters import capacity, restore
from totemd.admin.disasters.backup_file import open_backup
from totemd.admin.files.checks import Usage
from totemd.admin.node_files import NodeFiles
from totemd.admin.progress import Progress
from totemd.client import FileEntry, open_files
from totemd.files.core.state import LIMITS_MAX
from totemd.files.core.tree import Limits
from totemd.files.reserved import GUESTS, QUOTAS, RUNS, SERVICES, Room
from totemd.record import replace

pytestmark = pytest.mark.realtime

MIB = 2**20


def entry(path, data=None, to=None, owner="root"):
    kind, mode = "directory", 0o755
    if data is not None:
        kind, mode = "file", 0o600
    if to is not None:
        kind, mode = "link", 0o777
    return FileEntry(path, kind, 1, len(data or to or ""), mode, owner, "root", 5, 1, to, data)


# Each large file is a change of its own. The records come first, where they would take the others' space.
RECORDS = [
    entry(QUOTAS, b"1 1 /zoo\n"),
    entry(GUESTS),
    entry(f"{GUESTS}/a.qemu", bytes(MIB)),
    entry(SERVICES),
    entry(f"{SERVICES}/policy", b"{}"),
]
OTHERS = [
    entry("/"),
    entry(f"{GUESTS}/anns", bytes(MIB), owner="ann"),
    entry("/zoo"),
    entry("/zoo/a", bytes(MIB)),
    entry("/zoo/link", to="a"),
]


def test_a_manifest_is_valid_whatever_the_files_hold():
    beyond = Usage(LIMITS_MAX.entries + 1, LIMITS_MAX.total_bytes + 1)
    replace(MANIFEST, limits=capacity.covering(Limits(), beyond)).validate()


@pytest.mark.parametrize("is_at_maximum", [False, True])
def test_full_files_are_restored_and_the_restore_can_be_repeated(tmp_path, monkeypatch, is_at_maximum):
    saved = [*RECORDS, *OTHERS]
    limits = Limits(MIB, Usage.of(OTHERS).size, len(OTHERS) + 1)
    expected = Limits(MIB, Usage.of(saved).size, len(saved))
    if is_at_maximum:
        expected = limits
        for module in capacity, restore:
            monkeypatch.setattr(module, "LIMITS_MAX", limits)
    monkeypatch.setattr(restore.Restore, "_wait_until_writable", lambda *_: 1)
    file = tmp_path / "sea.backup"
    file.write_bytes(encoded(replace(MANIFEST, limits=limits), saved))
    host = NodeFiles(tmp_path / "corosync.conf", tmp_path, None)
    with LonelyFiles(tmp_path / "one") as lonely, open_files(lonely.socket) as files, open_backup(file) as backup:
        for _ in range(2):
            restore.Restore(backup, host, Progress(print)).fill(None, files, timeout_s=10)
            restored = {one.path: (one.size, one.owner, one.mtime_ns) for one in files.copy()}
            assert restored == {one.path: (one.size, one.owner, one.mtime_ns) for one in saved}
            assert Limits(**files.status()["limits"]) == expected


def test_a_room_that_holds_more_than_its_size_is_written_within_the_limits(tmp_path, monkeypatch):
    monkeypatch.setattr(capacity, "ROOMS", (Room(GUESTS, MIB - 1, 9), Room(RUNS, 1, 1), Room(QUOTAS, MIB, 1)))
    file = tmp_path / "sea.backup"
    file.write_bytes(encoded(MANIFEST, [*RECORDS, *OTHERS, entry(f"{GUESTS}/a.run", b"x")]))
    with open_backup(file) as backup:
        first, second = capacity.in_stages({"/" + "/".join(item.names): item for item in backup.items})
    assert f"{GUESTS}/a.qemu" in first
    assert second.keys() == {"/", QUOTAS, GUESTS, f"{GUESTS}/a.run"}
