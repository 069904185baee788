"""No import or restore of the whole tree changes what the firewall filters."""

import time
from hashlib import sha256

import pytest

from totemd.client import open_files
from totemd.files.reserved import is_closed_to_tokens
from totemd.firewall.shared import ENABLED, ROOT, RULESET
from worlds.file_trees import restore_at, totemctl

pytestmark = pytest.mark.realtime

ASIDE = f"{ROOT}/imported-{sha256(b'theirs').hexdigest()[:12]}.nft"


@pytest.fixture
def files(socket):
    with open_files(socket) as files:
        for entry in files.list("/"):
            if entry.path.startswith(ROOT):
                files.remove(entry.path, whole=True)
        files.change([{"do": "directory", "path": ROOT}])
        files.put(RULESET, b"ours")
        files.put(ENABLED, b"")
        yield files


@pytest.mark.parametrize("command", ["import --replace", "put -r /"])
@pytest.mark.parametrize("paths", [[RULESET], [RULESET, ENABLED]])
def test_another_ruleset_is_stored_beside_the_running_one(socket, files, tmp_path, command, paths):
    (tmp_path / ROOT[1:]).mkdir()
    for path in paths:
        (tmp_path / path[1:]).write_text("theirs")
    before = list(files.list(ROOT))
    assert totemctl(socket, "import", tmp_path)[0] == 1
    status, result = totemctl(socket, *command.split(), tmp_path)
    assert (status, files.get(ASIDE).data, is_closed_to_tokens(ASIDE)) == (0, b"theirs", True)
    assert f"files get {ASIDE}" in str(result)
    files.remove(ASIDE)
    assert list(files.list(ROOT)) == before

    files.remove(ENABLED)
    assert totemctl(socket, *command.split(), tmp_path)[0] == 0
    assert ([one.path for one in files.list(ROOT)], files.get(RULESET).data) == ([RULESET], b"theirs")


def test_repeated_backups_and_imports_lose_no_ruleset(socket, files, tmp_path):
    for ruleset, expected in ((b"ours", [b"ours"]), (b"2", [b"2", b"ours"]), (b"3", [b"2", b"3", b"ours"])):
        assert totemctl(socket, "backup", tmp_path / "all.tar")[0] == 0
        files.put(RULESET, ruleset)
        assert totemctl(socket, "import", "--replace", tmp_path / "all.tar")[0] == 0
        assert sorted(one.data for one in files.copy() if one.path.endswith(".nft")) == expected


@pytest.mark.parametrize("is_enabled", [True, False])
def test_the_firewall_is_restored_only_by_name(socket, files, is_enabled):
    files.put("/other", b"old")
    time_ns = time.time_ns()
    for path in (RULESET, "/other"):
        files.put(path, b"new")
    if not is_enabled:
        files.remove(ENABLED)
    before = files.read_tree(ROOT).entries
    assert restore_at(socket, "/", time_ns) == (1, {ROOT: "firewall"})
    assert (files.read_tree(ROOT).entries, files.get("/other").data) == (before, b"old")
    assert restore_at(socket, ROOT, time_ns)[0] == 0
    assert (files.get(RULESET).data, files.get(ENABLED).data) == (b"ours", b"")
