"""`totemctl files du` and `files quota`, and the warning about full files, on a real store."""

import json

import pytest

from lonely_files import LonelyFiles
from totemd.cli.ctl import main
from totemd.client import open_files
from totemd.client._decoding import decode
from totemd.client.errors import Refused
from totemd.client.files import SOCKET_VARIABLE
from totemd.diagnosis.health import file_checks
from totemd.diagnosis.health.measure import with_usage
from totemd.diagnosis.health.model import StoreStatus
from totemd.files.core.rights import Caller
from totemd.files.reserved import QUOTAS
from totemd.files.store import interface, server

pytestmark = pytest.mark.realtime


@pytest.fixture
def files(tmp_path, monkeypatch):
    with LonelyFiles(tmp_path / "one") as lonely:
        monkeypatch.setenv(SOCKET_VARIABLE, str(lonely.socket))
        monkeypatch.setenv("TOTEMD_SOCKET", str(lonely.directory / "daemon.sock"))
        with open_files() as files:
            files.change(
                [
                    {"do": "directory", "path": "/apps"},
                    {"do": "directory", "path": "/apps/shop", "owner": "ann", "mode": 0o700},
                    {"do": "directory", "path": "/apps/shop/logs", "owner": "ann"},
                    {"do": "put", "path": "/apps/shop/logs/a", "data": bytes(900), "owner": "ann"},
                    {"do": "put", "path": "/apps/readme", "data": bytes(50)},
                ]
            )
            yield files


@pytest.fixture
def ctl(files, capsys):
    def run(line, status=0):
        assert main(["--json", "files", *line.split()]) == status
        out = capsys.readouterr().out
        return json.loads(out) if status == 0 else None

    return run


def rows(found, key="path"):
    return [(one[key], one["bytes"], one["entries"]) for one in found]


def test_du_counts_by_directory_and_by_owner(ctl, capsys):
    found = ctl("du --depth 2")
    assert rows([found["total"], *found["directories"]]) == [("/", 950, 5), ("/apps", 950, 4), ("/apps/shop", 900, 2)]
    assert rows(found["owners"], "owner") == [("ann", 900, 3), ("root", 50, 2)]
    assert rows(ctl("du /apps/shop")["directories"]) == [("/apps/shop/logs", 900, 1)]
    ctl("du /apps/readme", 1)
    ctl("du /missing", 1)
    assert main(["files", "du"]) == 0
    assert "/apps" in capsys.readouterr().out


def test_another_user_learns_no_hidden_names_and_sets_no_quota(ctl, monkeypatch):
    ctl("quota /apps/shop/logs --total 1K")
    monkeypatch.setattr(server, "caller_with", lambda uid, gid: Caller("sue", ("users",)))
    monkeypatch.setattr(server, "is_privileged", lambda uid: False)
    assert rows(ctl("du /apps --depth 9")["directories"]) == [("/apps/shop", 900, 2)]
    for line in "du /apps/shop", "quota", "quota /apps --total 1K":
        ctl(line, 1)


def test_a_quota_is_set_enforced_and_cleared(ctl, files):
    assert ctl("quota") == []
    assert [ctl("quota /apps --total 1000")["changed"] for _ in range(2)] == [True, False]
    expected = {"path": "/apps", "bytes": 950, "entries": 4, "quota_bytes": 1000, "quota_entries": 9}
    assert ctl("quota /apps --entries 9")["directory"] == expected
    assert ctl("quota") == ctl("du")["directories"] == [expected]
    with pytest.raises(Refused) as refusal:
        files.put("/apps/more", bytes(51))
    assert refusal.value.code == "full"
    files.remove("/apps", whole=True)
    assert rows(ctl("quota")) == [("/apps", 0, 0)]
    assert ctl("quota /apps --clear")["changed"]
    assert (ctl("quota"), files.list("/")) == ([], ())


def test_a_quota_is_refused_where_it_could_not_work(ctl, files):
    files.make_directory("/guests")
    for path in "/", "/guests", "/missing", "/apps/readme":
        ctl(f"quota {path} --total 1K", 1)
    for line in "quota --total 1K", "quota /apps --clear --entries 1", "quota /apps --total 99999999999G":
        ctl(line, 64)
    assert ctl("quota") == []


def test_a_directory_beyond_its_quota_returns_from_a_backup(ctl, files, tmp_path, monkeypatch):
    # Several changes, of which the quotas' file would be in the first.
    files.make_directory("/zoo")
    for number in range(3):
        files.put(f"/zoo/{number}", bytes(2**20))
    ctl("quota /zoo --total 1K")
    monkeypatch.delenv("TOTEMD_SOCKET")
    ctl(f"backup {tmp_path}/all.tar")
    for path in "/apps", "/zoo", QUOTAS:
        files.remove(path, whole=True)
    ctl(f"import {tmp_path}/all.tar")
    assert rows(ctl("quota")) == [("/zoo", 3 * 2**20, 3)]


@pytest.mark.parametrize(
    "step",
    [
        {"do": "rights", "mode": 0o664},
        {"do": "rights", "owner": "ann"},
        {"do": "put", "data": b""},
        {"do": "put", "data": b"1M 0 /apps\n"},
        {"do": "put", "data": b"1 0 /apps\r\n1 0 apps/..\n"},
        {"do": "rename", "to": "/aside"},
        {"do": "rename", "path": "/apps/readme", "to": QUOTAS},
    ],
)
def test_no_change_of_their_file_turns_the_quotas_off(step, ctl, files):
    ctl("quota /apps --total 1K")
    before = files.get(QUOTAS)
    for target in QUOTAS, before.ident:
        with pytest.raises(Refused, match="totemctl files quota"):
            files.change([{"path": target, **step}])
    assert files.get(QUOTAS) == before


def test_quotas_that_were_damaged_before_are_reported_and_restored(ctl, files, tmp_path, monkeypatch, capsys):
    with monkeypatch.context() as older:
        older.setattr(interface, "check_quotas_step", lambda *given, is_mount: None)
        files.put(QUOTAS, b"1024 0 /apps\nnonsense\n", mode=0o664)
    assert file_checks.space(decode(StoreStatus, files.status())).code == "files_space.quotas"
    assert main(["files", "quota"]) == 0
    assert "do not apply" in capsys.readouterr().err
    monkeypatch.delenv("TOTEMD_SOCKET")
    ctl(f"backup {tmp_path}/all.tar")
    ctl(f"import {tmp_path}/all.tar --replace")
    restored = files.get(QUOTAS)
    assert (restored.data, restored.mode) == (b"1024 0 /apps\n", 0o644)
    assert not files.status()["quotas_damaged"]


def test_a_tree_can_be_replaced_while_records_take_the_files_beyond_their_limits(ctl, files, tmp_path, monkeypatch):
    monkeypatch.delenv("TOTEMD_SOCKET")
    ctl(f"backup {tmp_path}/all.tar")
    files.put("/apps/readme", b"x" * 50)
    files.set_limits(total_bytes=950, entries=6)
    files.put(QUOTAS, b"1 0 /x\n")
    ctl(f"import {tmp_path}/all.tar --replace")
    assert files.get("/apps/readme").data == bytes(50)


def test_the_warning_names_the_largest_user_and_directory(files):
    def facts():
        return dict(file_checks.space(with_usage(files, decode(StoreStatus, files.status()))).facts)

    files.set_limits(total_bytes=1000)
    assert (facts()["user"], facts()["directory"]) == ("ann", "/apps/shop/logs")
    files.change([{"do": "put", "path": f"/{number}", "data": b"", "owner": "sue"} for number in range(20)])
    files.set_limits(entries=26)
    assert (facts()["user"], facts()["directory"]) == ("sue", "/")
