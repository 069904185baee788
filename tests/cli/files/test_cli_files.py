"""Command-line behaviour of `totemctl files`, on a real store."""

import io
import json
import os
import sqlite3
import tarfile
import time
from argparse import Namespace
from compression import zstd
from contextlib import closing

import pytest
import trio

from fake_daemon import FakeDaemon
from lonely_files import LonelyFiles
from totemd.admin.files import uploading
from totemd.admin.files.sources import open_source
from totemd.cli.ctl import main
from totemd.cli.files import restoring
from totemd.cli.files.times import format_time, parse_time
from totemd.client import Files, open_files
from totemd.client.errors import Refused
from totemd.client.files import SOCKET_VARIABLE, lock_acquire, lock_release
from totemd.files.core.errors import FileError
from totemd.files.core.rights import Caller
from totemd.files.store import server, verification
from totemd.presentation.terminal.command import CommandError
from totemd_lab.waiting import wait_until

pytestmark = pytest.mark.realtime


@pytest.fixture
def lonely(tmp_path, monkeypatch):
    with LonelyFiles(tmp_path / "one", sealed=True) as lonely:
        monkeypatch.setenv(SOCKET_VARIABLE, str(lonely.socket))
        yield lonely


@pytest.fixture
def files(lonely):
    with open_files() as files:
        yield files


@pytest.fixture
def told(lonely, capsys):
    """Return a function that runs a command, asserts success and returns its JSON output."""

    def told(*words):
        status = main(["--json", "files", *map(str, words)])
        out, err = capsys.readouterr()
        assert (status, err) == (0, "")
        return json.loads(out)

    return told


def failed(capsys, *words):
    """Run a failing command, and return its exit status and error message."""
    status = main(["files", *map(str, words)])
    return status, capsys.readouterr().err


@pytest.mark.parametrize("words", ["ls /d", "ls -r", "get /d/f", "get -r /d {local}", "locks"])
def test_only_stale_reads_work_without_quorum(lonely, files, told, capsys, tmp_path, words):
    words = words.format(local=tmp_path / "local").split()
    files.make_directory("/d")
    files.put("/d/f", b"x")
    expected = told(*words)
    assert told(*words, "--consistent") == expected
    lonely.set_quorate(False)
    assert wait_until(lambda: files.status()["reason"] == "no_quorum", 10)
    for options, advice in (([], "add --stale"), (["--consistent"], "quorum")):
        status, error = failed(capsys, *words, *options)
        assert (status, advice in error) == (2, True)
    assert main(["--json", "files", *words, "--stale"]) == 0
    out, err = capsys.readouterr()
    assert json.loads(out.replace('"no_quorum"', '""')) == expected
    assert "may be outdated: the cluster has no quorum" in err


def everything(files):
    """Return all entries except the store's built-in directories."""
    return {
        (entry.path, entry.kind, entry.mode, entry.owner, entry.group, entry.mtime_ns // 1000, entry.to, entry.data)
        for entry in files.copy()
        if entry.path not in ("/", "/private")
    }


def fill(files):
    files.change(
        [
            {"do": "directory", "path": "/web", "mode": 0o750, "owner": "www-data"},
            {"do": "put", "path": "/web/é nginx.conf", "data": b"x\xff" * 1000, "group": "www-data", "mode": 0o640},
            {"do": "put", "path": "/web/empty", "data": b""},
            {"do": "link", "path": "/web/link", "to": "../top"},
            {"do": "put", "path": "/top", "data": b"y"},
            {"do": "directory", "path": "/private", "may_exist": True},
            {"do": "put", "path": "/private/key", "data": b"secret"},
            {"do": "rights", "path": "/web/empty", "mtime_ns": 1_000_000_000_123_456_000},
        ]
    )


def test_put_and_get_round_trip(told, tmp_path, capsys):
    (tmp_path / "in").write_bytes(b"\0\xff")
    (tmp_path / "in").chmod(0o600)
    version = told("put", "/a", tmp_path / "in")["version"]
    assert told("get", "/a")["base64"] == "AP8="
    assert main(["files", "get", "/a", str(tmp_path / "out")]) == 0
    assert (tmp_path / "out").read_bytes() == b"\0\xff"
    assert (tmp_path / "out").stat().st_mode & 0o777 == 0o600
    (tmp_path / "in").write_bytes(b"text")
    with (tmp_path / "in").open() as given, pytest.MonkeyPatch.context() as patch:
        patch.setattr("sys.stdin", given)
        assert told("put", "--if-version", version, "--mode", "640", "/a")["size"] == 4
    assert told("ls", "/")["entries"][0]["mode"] == 0o640
    assert failed(capsys, "put", "--if-version", version, "/a", tmp_path / "in")[0] == 3
    assert told("get", "/a")["data"] == "text"
    assert told("get", "--version", version, "/a")["base64"] == "AP8="


def test_forget_lost_replicas_needs_yes(tmp_path, monkeypatch, capsys):
    copies = [{"nodeid": n, "name": f"n{n}", "here": n == 1, "damaged": False} for n in (1, 2)]
    asked = []
    with FakeDaemon(tmp_path / "files.sock") as store:
        monkeypatch.setenv(SOCKET_VARIABLE, str(store.path))
        store.on("files_status", {"reason": "no_majority", "copies": copies})
        store.handlers["files_go_on"] = lambda *_: asked.append("go on") or {"version": 7}
        for words, done in (((), []), (("--yes",), ["go on"])):
            assert main(["files", "forget", "--lost", *words]) == 0
            assert "n2" in capsys.readouterr().out
            assert asked == done


def test_errors_are_reported_in_one_line(lonely, files, capsys):
    files.make_directory("/web")
    for words, status, said in (
        (("get", "/no"), 1, "totemctl: /no does not exist\n"),
        (("get", "/web"), 1, "totemctl: /web is a directory\n"),
        (("rm", "/web", "/no"), 1, "totemctl: /no does not exist\n"),
        (("put", "web", "x"), 64, "paths in the shared files begin with /"),
        (("ln", "/etc/passwd", "/l"), 1, "would point outside the shared files"),
        (("restore", "--at", "noon", "/web"), 64, "invalid time 'noon': expected"),
        (("restore", "--at", "20d", "/web"), 1, "older versions are kept for 14 days"),
        (("put", "/a", "/no/such"), 1, "/no/such: No such file or directory"),
        (("import", "/etc/hostname"), 1, "/etc/hostname is not a directory, a readable tar archive"),
        (("backup", "/no/such.tar"), 1, "totemctl: /no/such.tar: No such file or directory\n"),
        (("restore", "--at", "1h", "/web"), 1, "nothing to restore"),
        (("forget", "n9"), 1, "one of n1"),
        (("forget",), 64, "specify either NODE or --lost"),
        (("forget", "--lost", "--yes"), 1, "the shared files are writable"),
    ):
        found, text = failed(capsys, *words)
        assert (found, said in text) == (status, True), text
    assert [entry.path for entry in files.list()] == ["/private", "/web"]
    lonely.set_quorate(False)
    while files.status()["writable"]:
        pass
    assert failed(capsys, "mkdir", "/x") == (2, "totemctl: the cluster has no quorum\n")
    assert main(["files", "status"]) == 2
    lonely.stop()
    status, text = failed(capsys, "ls")
    assert (status, "no totemd-files at" in text) == (1, True)


def test_directory_put_and_get_round_trip(told, files, tmp_path, monkeypatch):
    monkeypatch.setattr(uploading, "BATCH_BYTES", 500)
    top = tmp_path / "top"
    (top / "sub").mkdir(parents=True)
    for number in range(20):
        (top / "sub" / f"{number}").write_bytes(b"%d" % number * 100)
    (top / "link").symlink_to("sub/1")
    told("put", "-r", "/new", top)
    told("put", "-r", "/new", top)
    told("get", "-r", "/new", tmp_path / "back")
    assert not os.system(f"diff -r --no-dereference {top} {tmp_path / 'back'}")
    assert [entry.path for entry in files.list()] == ["/new", "/private"]


def test_a_backup_is_restored_on_a_new_cluster(lonely, files, told, tmp_path, monkeypatch, capsys):
    fill(files)
    before = everything(files)
    archive = tmp_path / "files.tar.gz"
    told("backup", archive)
    assert archive.stat().st_mode & 0o777 == 0o600
    with tarfile.open(archive) as found:
        member = found.getmember("web/é nginx.conf")
        assert (member.uname, member.gname, member.mode, member.size) == ("root", "www-data", 0o640, 2000)
    with LonelyFiles(tmp_path / "two", sealed=True) as other, open_files(other.socket) as new:
        monkeypatch.setenv(SOCKET_VARIABLE, str(other.socket))
        with new.watch() as changes:
            told("import", archive)
            # The import is atomic.
            seen = [changes.next_change(30).what]
            while seen[-1] != "renamed":
                seen.append(changes.next_change(30).what)
        assert everything(new) == before
        status, text = failed(capsys, "import", archive)
        assert (status, "already exist: /private/key, /top, /web" in text) == (1, True)
        new.put("/web/more", b"")
        told("import", "--replace", archive)
        assert everything(new) == before
    with LonelyFiles(tmp_path / "open") as other, open_files(other.socket) as new:
        monkeypatch.setenv(SOCKET_VARIABLE, str(other.socket))
        assert "this cluster is unencrypted" in failed(capsys, "import", archive)[1]
        told("import", "--without-private", archive)
        assert everything(new) == {one for one in before if not one[0].startswith("/private")}


def test_ordinary_users_back_up_what_they_may_read(lonely, files, tmp_path, monkeypatch, capsys):
    fill(files)
    monkeypatch.setattr(server, "peer_credentials", lambda _: (1000, 1000))
    monkeypatch.setattr(server, "caller_with", lambda *_: Caller("alice", ("alice",)))
    assert main(["files", "backup", str(tmp_path / "a.tar")]) == 1
    with tarfile.open(tmp_path / "a.tar") as found:
        assert found.getnames() == [".", "private", "top", "web"]
    assert failed(capsys, "old", "/top")[0] == 1


def test_nothing_is_imported_unless_all_of_it_can_be(told, files, tmp_path, capsys):
    top = tmp_path / "top"
    top.mkdir()
    (top / "good").write_text("x")
    (top / "out").symlink_to("/etc/passwd")
    (top / "large").write_bytes(bytes(2**20 + 1))
    os.mkfifo(top / "pipe")
    status, text = failed(capsys, "import", top)
    assert status == 1
    assert all(
        word in text
        for word in ("out points outside the shared files", "large has 1048577 bytes", "pipe is not a file")
    )
    assert [entry.path for entry in files.list()] == ["/private"]


@pytest.mark.parametrize("end", ["", ".gz", ".bz2", ".xz", ".zst"])
def test_a_damaged_archive_is_detected(tmp_path, end):
    archive = tmp_path / f"a.tar{end}"
    # The program zstd adds a checksum by default, unlike the library.
    options = {"options": {zstd.CompressionParameter.checksum_flag: 1}} if end == ".zst" else {}
    with tarfile.open(archive, f"w:{end[1:]}", **options) as made:
        for name in "abc":
            member = tarfile.TarInfo(name)
            member.size = 100_000
            made.addfile(member, io.BytesIO(os.urandom(member.size)))
    with open_source(archive) as items:
        assert [len(item.read()) for item in items] == [100_000] * 3
    whole = archive.read_bytes()
    # In an uncompressed archive, two of these offsets are member headers.
    for place in (100_864, 150_000, 201_728):
        archive.write_bytes(whole[:place] + bytes(100) + whole[place + 100 :])
        if end or place != 150_000:
            with pytest.raises(CommandError, match=r"is damaged: |a readable tar archive"), open_source(archive):
                pass
        archive.write_bytes(whole[:place])
        with pytest.raises(CommandError, match=r"is damaged: |a readable tar archive"), open_source(archive):
            pass


def test_a_pmxcfs_database_is_imported(told, files, tmp_path):
    with sqlite3.connect(tmp_path / "config.db") as database:
        database.execute("PRAGMA journal_mode = WAL")
        database.execute(
            "CREATE TABLE tree (inode INTEGER PRIMARY KEY, parent INTEGER, version INTEGER, writer INTEGER,"
            " mtime INTEGER, type INTEGER, name TEXT, data BLOB)"
        )
        rows = [
            (0, 0, 8, "__version__", None),
            (2, 9, 8, "authkey.key", b"1"),
            (3, 0, 4, "nodes", None),
            (4, 3, 4, "hake", None),
            (5, 4, 4, "priv", None),
            (6, 5, 8, "ssl.key", b"2"),
            (7, 4, 8, "config", b"3"),
            (9, 0, 4, "priv", None),
            (10, 9, 4, "lock", None),
            (11, 10, 4, "file-x", None),
            (12, 0, 8, "storage.cfg", None),
        ]
        for inode, parent, kind, name, data in rows:
            database.execute("INSERT INTO tree VALUES (?, ?, 1, 1, 1000, ?, ?, ?)", (inode, parent, kind, name, data))
    told("import", tmp_path / "config.db")
    found = {entry.path: (entry.kind, entry.mode, entry.group, entry.data) for entry in files.copy()}
    assert {path: (mode, data) for path, (kind, mode, _, data) in found.items() if kind == "file"} == {
        "/nodes/hake/config": (0o640, b"3"),
        "/storage.cfg": (0o640, b""),
        "/private/authkey.key": (0o600, b"1"),
        "/private/nodes/hake/ssl.key": (0o600, b"2"),
    }
    assert found["/storage.cfg"][2] == "www-data"
    assert "/nodes/hake/priv" not in found


def test_removed_files_can_be_restored(told, files, capsys):
    fill(files)
    files.make_directory("/web/sub", mode=0o700)
    files.put("/web/sub/deep", b"old", mode=0o604)
    files.put("/web/later", b"")
    before = {entry for entry in everything(files) if entry[0] != "/web/later"}
    files.remove("/web/later")
    files.put("/web/later", b"after")
    at = time.time_ns()
    files.put("/web/sub/deep", b"new")
    files.rename("/web/empty", "/elsewhere")
    files.remove("/web", whole=True)

    def restore(path):
        """Restore as the command does, but with nanosecond precision."""
        return restoring.restore(Namespace(socket=None, json=False, path=path, at=at))

    with pytest.raises(CommandError, match="/web no longer exists either: restore that"):
        restore("/web/sub")
    assert restore("/web") == 0
    assert {entry[:5] + entry[6:] for entry in everything(files) if entry[0] != "/elsewhere"} == {
        *(entry[:5] + entry[6:] for entry in before),
        ("/web/later", "file", 0o644, "root", "root", None, b"after"),
    }
    files.put("/web/sub/deep", b"newer")
    assert restore("/web/sub/deep") == 0
    assert files.get("/web/sub/deep").data == b"old"
    assert "older versions" not in capsys.readouterr().err
    # Entries of private/ must not show up under other directories, although they are reported separately.
    assert [one["path"] for one in told("old", "/web/sub/deep")["versions"]] == ["/web/sub/deep"] * 4
    files.make_directory("/private/tls")
    files.put("/private/tls/key", b"lost")
    at = time.time_ns()
    files.remove("/private/tls", whole=True)
    assert restore("/private/tls") == 0
    assert files.get("/private/tls/key").data == b"lost"


def test_human_readable_times_are_parsed():
    now = time.time_ns()
    assert abs(parse_time("2h") - (now - 7200 * 10**9)) < 60 * 10**9
    written = format_time(now - 86400 * 10**9)
    assert format_time(parse_time(written)) == written
    assert parse_time(written.replace(" ", "T")) == parse_time(written)
    assert format_time(parse_time("00:00")) == f"{format_time(now)[:10]} 00:00:00"


def test_watch_follows_changes(files, capsys):
    since = files.put("/a", b"")
    files.put("/b", b"")
    files.rename("/b", "/c")
    assert main(["files", "watch", "--since", str(since), "--count", "2"]) == 0
    assert [line.split(maxsplit=1)[1] for line in capsys.readouterr().out.splitlines()] == [
        "put       /b",
        "renamed   /b -> /c",
    ]


def test_limits(told, files, capsys):
    limits = {"file_bytes": 2**20, "total_bytes": 1024, "entries": 3}
    for changed in (True, False):
        assert told("limits", "--total", "1K", "--entries", "3").items() >= {**limits, "changed": changed}.items()
    with pytest.raises(Refused, match="bytes, but the limit is 1024"):
        files.put("/a", bytes(1025))
    assert "the maximums are" in failed(capsys, "limits", "--file", "2M")[1]
    files.put("/a", bytes(1000))
    assert "below the current usage: 1000 bytes in 3 entries" in failed(capsys, "limits", "--total", "999")[1]


def test_a_backup_goes_through_a_pipe(files, tmp_path, monkeypatch):
    files.put("/a", b"x")
    with (tmp_path / "out").open("wb") as out:
        monkeypatch.setattr("sys.stdout", io.TextIOWrapper(out))
        assert main(["files", "backup", "-"]) == 0
    with tarfile.open(tmp_path / "out") as found:
        assert found.getnames() == [".", "private", "a"]


def test_verify_repairs_a_damaged_replica(lonely, files, told, capsys):
    fill(files)
    assert told("verify")["equal"]
    damage = "UPDATE contents SET data = 'z' WHERE data = CAST('y' AS BLOB)"
    lonely.store.disk._database._connection.execute(damage)
    lonely.store.state.tree.at("/web/empty").data = b"a bit"
    assert [copy["mended"] for copy in told("verify")["copies"]] == [2]
    assert files.get("/web/empty").data == b""
    assert [copy["mended"] for copy in told("verify")["copies"]] == [0]
    assert "1 in memory, 1 on disk" in files.log()[-1].text
    # If both memory and disk are corrupt, this node cannot recover the content.
    (wrong,) = (entry for entry in lonely.store.state.tree.entries() if entry.data == b"y")
    lonely.store.disk._database._connection.execute(damage)
    wrong.data = b"x"
    assert main(["files", "verify"]) == 1
    assert "corrupt both in memory and on disk" in (said := capsys.readouterr().out)
    assert "move the database away" in said


def test_verify_releases_its_lock_before_it_answers(lonely, files):
    files.verify()
    assert lonely.store.replica.committed == lonely.store.state.version
    assert lonely.store.state.locks.get(verification.LOCK) is None


def test_verify_takes_over_the_lock_only_from_a_store_that_is_gone(lonely, files, told):
    files.call(lock_acquire(verification.LOCK, verification.LEASE_MS))
    with pytest.raises(Refused, match="is taken"):
        files.verify()
    lonely.stop()
    lonely.start()
    assert told("verify")["equal"]


def test_verify_may_begin_while_an_abandoned_one_is_still_checking(lonely, files, told, monkeypatch):
    check_disk = verification.Verification._check_disk
    checks = []

    async def outlast_the_next_request(self, entries):
        checks.append(len(entries))
        if len(checks) == 1:
            await self._requested.wait()
        return await check_disk(self, entries)

    monkeypatch.setattr(verification.Verification, "_check_disk", outlast_the_next_request)
    token = files.call(lock_acquire(verification.LOCK, verification.LEASE_MS))
    assert wait_until(lambda: checks, 10)
    files.put("/new", b"")
    files.call(lock_release(verification.LOCK, token))
    assert told("verify")["equal"]
    assert checks[1] == checks[0] + 1


def test_verify_releases_its_lock_once_quorum_is_back(lonely, files, monkeypatch):
    async def lose_quorum(store, token, timeout_s):
        lonely.set_quorate(False)
        await trio.to_thread.run_sync(wait_until, lambda: store.replica.reason, 10)
        raise FileError("no_quorum", "interrupted")

    monkeypatch.setattr(verification, "findings", lose_quorum)
    with pytest.raises(Refused, match="interrupted"):
        files.verify()
    assert len(files.locks(stale=True)) == 1
    lonely.set_quorate(True)
    assert wait_until(lambda: not files.locks(stale=True), 10)


def test_the_log_needs_no_quorum(lonely, files, told, capsys):
    lonely.set_quorate(False)
    while files.status()["writable"]:
        pass
    assert main(["files", "log", "--severity", "warning", "a fan stands still"]) == 0
    assert main(["files", "log"]) == 0
    assert capsys.readouterr().out.endswith("n1 warning: a fan stands still\n")
    files.set_value("load", b"3")
    assert files.values() == {1: {"load": b"3"}}


@pytest.mark.parametrize("source", ["{}/file", "{}/link", "/{}"])
def test_recursive_get_leaves_local_files_with_the_shared_path_alone(told, files, tmp_path, source):
    told("mkdir", "-p", tmp_path)
    files.put(f"{tmp_path}/file", b"shared")
    told("ln", "file", tmp_path / "link")
    for name in ("file", "link"):
        (tmp_path / name).write_text(name)
    told("get", "-r", source.format(tmp_path), tmp_path / "out")
    assert [(tmp_path / name).read_text() for name in ("file", "link")] == ["file", "link"]
    assert sorted(os.listdir(tmp_path / "out")) == (["file", "link"] if source == "/{}" else [source[3:]])


def test_recursive_get_does_not_follow_local_links(told, files, tmp_path):
    fill(files)
    (tmp_path / "outside").mkdir()
    (tmp_path / "out").mkdir()
    (tmp_path / "out/web").symlink_to("../outside")
    told("get", "-r", "/", tmp_path / "out")
    assert os.listdir(tmp_path / "outside") == []
    assert (tmp_path / "out/web/empty").exists()


def test_backup_without_quorum_needs_stale_and_a_new_file(told, lonely, files, tmp_path, capsys):
    fill(files)
    assert told("backup", tmp_path / "a.tar")["current"]
    lonely.set_quorate(False)
    assert wait_until(lambda: files.status()["reason"] == "no_quorum", 5)
    status, text = failed(capsys, "backup", tmp_path / "b.tar")
    assert (status, "add --stale" in text, (tmp_path / "b.tar").exists()) == (2, True, False)
    assert "refusing to replace" in failed(capsys, "backup", "--stale", tmp_path / "a.tar")[1]
    assert main(["--json", "files", "backup", "--stale", str(tmp_path / "b.tar")]) == 0
    out, err = capsys.readouterr()
    assert not json.loads(out)["current"]
    assert "may lack recent writes: the cluster has no quorum" in err


@pytest.mark.parametrize("words", [["old", "/a"], ["du"], ["quota"]], ids=" ".join)
def test_history_and_usage_without_quorum_need_stale(lonely, files, capsys, words):
    files.put("/a", b"a")
    lonely.set_quorate(False)
    assert wait_until(lambda: files.status()["reason"] == "no_quorum", 5)
    status, text = failed(capsys, *words)
    assert (status, "add --stale" in text) == (2, True)
    assert main(["files", *words, "--stale"]) == 0
    assert "may be outdated: the cluster has no quorum" in capsys.readouterr().err


@pytest.mark.parametrize("state", ["empty", "no_store", "other_store", "damaged"])
def test_a_bad_replica_does_not_replace_an_archive(told, lonely, files, tmp_path, capsys, monkeypatch, state):
    archive, status = tmp_path / "a.tar.gz", Files.status
    files.put("/a", b"a")
    told("backup", archive)
    good = archive.read_bytes()
    if state in ("empty", "no_store"):
        files.remove("/a")
    if state in ("no_store", "other_store"):
        lonely.store.replica.reason = state
    monkeypatch.setattr(Files, "status", lambda self: {**status(self), "damaged": state == "damaged"})
    assert failed(capsys, "backup", "--stale", archive)[0] == 1
    assert archive.read_bytes() == good
    assert main(["files", "backup", "--stale", str(tmp_path / "new.tar")]) == (state == "no_store")


@pytest.mark.parametrize("words", [["backup"], ["get", "-r", "/"]])
def test_unreadable_directories_are_named(told, files, tmp_path, monkeypatch, capsys, words):
    fill(files)
    told("mkdir", "/empty")
    monkeypatch.setattr(server, "peer_credentials", lambda _: (1000, 1000))
    monkeypatch.setattr(server, "caller_with", lambda *_: Caller("alice", ("alice",)))
    assert main(["--json", "files", *words, str(tmp_path / "out")]) == 1
    out, err = capsys.readouterr()
    assert json.loads(out)["unreadable"] == ["/private", "/web"]
    assert "skipped the contents of /web: permission denied" in err


def test_a_link_to_a_pmxcfs_database_is_read_with_its_wal(tmp_path):
    (tmp_path / "link.db").symlink_to("config.db")
    with closing(sqlite3.connect(tmp_path / "config.db")) as database:
        database.executescript(
            "CREATE TABLE tree (inode, parent, type, mtime, name, data); PRAGMA journal_mode = WAL;"
            "INSERT INTO tree VALUES (2, 0, 8, 1, 'new', 'x');"
        )
        with open_source(tmp_path / "link.db") as items:
            assert [item.names for item in items] == [("new",)]


def test_get_with_json_writes_the_file_too(told, files, tmp_path):
    files.put("/a", b"text")
    assert told("get", "/a", tmp_path / "out")["data"] == (tmp_path / "out").read_text() == "text"


def test_recursive_put_applies_the_mode_to_files(told, files, tmp_path):
    (tmp_path / "in").mkdir(mode=0o700)
    (tmp_path / "in/a").touch()
    for mode in (0o600, 0o640):
        told("put", "-r", "--mode", f"{mode:o}", "/d", tmp_path / "in")
        assert (files.stat("/d").mode, files.stat("/d/a").mode) == (0o700, mode)
