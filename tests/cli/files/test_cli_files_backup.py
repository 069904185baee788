"""Any tree within the limits survives `backup` and `import`, and `put -r`, exactly."""

import gzip
import io
import os
import sqlite3
import subprocess
import sys
import tarfile
from contextlib import closing, contextmanager, suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from lonely_files import LonelyFiles
from totemd.admin import progress
from totemd.admin.files import staging, tree_upload, uploading
from totemd.admin.files.sources import read_directory
from totemd.cli.ctl import main
from totemd.client import Files, open_files
from totemd.client import files as file_requests
from totemd.files.core.entry import DEPTH_MAX, PATH_BYTES_MAX
from totemd.files.core.rights import Caller
from totemd.files.core.tree import Limits
from totemd.files.store import server
from worlds.file_trees import Facts, is_in, set_tree, totemctl, tree_of

pytestmark = [pytest.mark.slow, pytest.mark.realtime]

TOP = Facts("directory", 0o755, "root", "root", 0)
PRIVATE = TOP._replace(mode=0o700)
EMPTY = {"/": TOP, "/private": PRIVATE}
FILE = Facts("file", 0o640, "root", "adm", 1_700_000_000_123_456_789, b"x")

names = st.sampled_from(["a", "b", "private", ".arriving-0123abcd", "x.arriving-", " é\n\\", "n" * 255])
owners = st.sampled_from(["root", "www-data", "1234", "ü" * 64])
times = st.integers(0, 2**63 - 1)


@st.composite
def trees(draw):
    """Generate a tree from a small set of names, so that the paths of two trees overlap."""

    def facts(kind, data=b""):
        return Facts(kind, draw(st.integers(0, 0o777)), draw(owners), draw(owners), draw(times), data)

    tree = {"/": facts("directory"), "/private": PRIVATE._replace(mtime_ns=draw(times))}
    for _ in range(draw(st.integers(0, 14))):
        above = draw(st.sampled_from([path for path, one in tree.items() if one.kind == "directory"]))
        path, kind = f"{above.rstrip('/')}/{draw(names)}", draw(st.sampled_from(["file", "file", "directory", "link"]))
        target = "../" * draw(st.integers(0, path.count("/") - 1)) + draw(st.sampled_from(["a", "b/", "./é" * 70]))
        data = {"file": b"\xff" * draw(st.integers(0, 900)), "link": target.encode(), "directory": b""}[kind]
        one = facts(kind, data)
        tree.setdefault(path, one)
    return tree


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with LonelyFiles(tmp_path_factory.mktemp("files"), sealed=True) as lonely, open_files(lonely.socket) as files:
        files.make_directory("/private", may_exist=True)
        yield lonely.socket, files, lonely.directory / "backup.tar"


@pytest.fixture
def store(running):
    reset(running[1], EMPTY)
    return running


def reset(files, tree):
    files.set_limits(total_bytes=Limits().total_bytes, entries=Limits().entries)
    set_tree(files, tree)


def limit_to(files, *trees_):
    """Set the lowest size and entry limits that fit each of these trees."""
    size = max(sum(len(one.data) for one in tree.values()) for tree in trees_)
    files.set_limits(total_bytes=max(1, size), entries=max(map(len, trees_)))


class Killed(BaseException):
    """Simulates a command being killed without any cleanup."""


@contextmanager
def killed_after(changes):
    """Kill a command once it attempts more than `changes` changes. Batches are small, so there are many."""
    left, change = iter(range(changes)), Files.change

    def change_or_die(*arguments, **options):
        if next(left, None) is None:
            raise Killed
        return change(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch, suppress(Killed):
        patch.setattr(uploading, "STEPS_MAX", 4)
        patch.setattr(Files, "change", change_or_die)
        patch.setattr(tree_upload, "_clear", lambda *_: None)
        yield


def tops(tree):
    return [path for path in tree if path not in EMPTY and (path.rpartition("/")[0] or "/") in EMPTY]


@settings(max_examples=25)
@given(trees(), trees(), st.booleans(), st.integers(0, 14))
def test_an_import_replaces_any_tree_even_a_full_one_after_an_interruption(running, tree, before, is_full, changes):
    socket, files, archive = running
    reset(files, tree)
    archive.unlink(missing_ok=True)
    assert totemctl(socket, "backup", archive)[1]["entries"] == len(tree) - 1
    set_tree(files, before)
    wanted = {path: one for path, one in before.items() if not any(is_in(path, top) for top in tops(tree))} | tree
    if is_full:
        limit_to(files, before, wanted)
    with killed_after(changes):
        totemctl(socket, "import", "--replace", archive)
    assert totemctl(socket, "import", "--replace", archive)[0] == 0
    assert tree_of(files) == wanted


@settings(max_examples=20)
@given(trees(), st.booleans(), st.lists(st.integers(0, 14), max_size=2))
def test_an_interrupted_import_is_finished_by_the_same_command(running, tree, is_tight, interruptions):
    socket, files, archive = running
    reset(files, tree)
    archive.unlink(missing_ok=True)
    totemctl(socket, "backup", archive)
    set_tree(files, EMPTY)
    if is_tight:
        limit_to(files, {**tree, "one more": TOP})
    for changes in [*interruptions, 1000]:
        ended = None
        with killed_after(changes):
            ended = totemctl(socket, "import", archive)
        if ended:
            break
    assert (ended[0], tree_of(files)) == (0, tree)


def test_a_repeated_import_does_not_replace_what_others_have_written(store):
    socket, files, archive = store
    set_tree(files, {**EMPTY, "/a": FILE})
    totemctl(socket, "backup", archive)
    files.remove("/a")
    with killed_after(2):
        totemctl(socket, "import", archive)
    (leftover,) = (one.path for one in files.list() if staging.is_staged(one.path))
    files.put("/a", b"y")
    assert "already exist: /a" in totemctl(socket, "import", archive)[1]["error"]
    assert (files.get("/a").data, files.stat(leftover).kind) == (b"y", "directory")
    assert totemctl(socket, "backup", archive)[1]["entries"] == 2


def test_ctrl_c_leaves_nothing_behind(store, monkeypatch):
    socket, files, archive = store
    set_tree(files, {**EMPTY, "/a": FILE, "/private/a": PRIVATE})
    totemctl(socket, "backup", archive)
    set_tree(files, EMPTY)
    write = uploading.Uploader.write

    def write_and_stop(*arguments):
        write(*arguments)
        raise KeyboardInterrupt

    monkeypatch.setattr(uploading.Uploader, "write", write_and_stop)
    assert main(["files", "--socket", str(socket), "import", str(archive)]) == 130
    assert tree_of(files).keys() == EMPTY.keys()


DEEP = {"/d" * depth: TOP for depth in range(1, DEPTH_MAX)} | {"/d" * DEPTH_MAX: FILE}
LONG = {f"/{'n' * 255}" * depth: TOP for depth in range(1, 16)} | {(f"/{'n' * 255}" * 16)[:PATH_BYTES_MAX]: FILE}
LINKS = {f"/{number}": FILE._replace(kind="link", data=b"t" * PATH_BYTES_MAX) for number in range(300)}


@pytest.mark.parametrize(
    ("tree", "is_atomic"),
    [
        ({"/hosts": TOP} | {f"/hosts/{number}": FILE for number in range(1100)}, True),
        ({f"/{number}": FILE for number in range(1100)}, False),
        (DEEP, False),
        (LONG, False),
        (LINKS, True),
        ({**LONG, max(LONG): FILE._replace(data=bytes(Limits().file_bytes), owner="ü" * 64)}, False),
    ],
    ids=["many", "many at the top", "deep", "long", "long links", "large"],
)
def test_trees_at_the_limits(store, tree, is_atomic):
    socket, files, archive = store
    set_tree(files, EMPTY | tree)
    assert totemctl(socket, "backup", archive)[0] == 0
    set_tree(files, EMPTY)
    status, told = totemctl(socket, "import", archive)
    assert (status, told["atomic"], told["entries"]) == (0, is_atomic, len(tree) + 1)
    assert tree_of(files) == EMPTY | tree


def test_a_tree_that_does_not_fit_changes_nothing(store):
    socket, files, archive = store
    set_tree(files, {**EMPTY, "/a": FILE, "/b": FILE})
    totemctl(socket, "backup", archive)
    set_tree(files, before := {**EMPTY, "/a": FILE._replace(data=b"y")})
    limit_to(files, before)
    status, told = totemctl(socket, "import", "--replace", archive)
    text = "would have 4 entries with 2 bytes, and the limits are 3 entries and 1"
    assert (status, text in told["error"]) == (1, True)
    assert tree_of(files) == before


def test_progress_is_shown(store, monkeypatch, capsys):
    socket, files, archive = store
    files.put("/a", b"")
    monkeypatch.setattr(progress, "INTERVAL_S", 0)
    for words, line in ((["backup"], "saved 2 of 3 entries"), (["import", "--replace"], "written 0 of 1 entries")):
        assert main(["files", "--socket", str(socket), *words, str(archive)]) == 0
        assert line in capsys.readouterr().err


def test_a_secret_keeps_its_mode_and_owner(tmp_path):
    with LonelyFiles(tmp_path / "store", sealed=True) as lonely, open_files(lonely.socket) as files:
        with tarfile.open(tmp_path / "backup.tar", "w") as made:
            member = tarfile.TarInfo("private/key")
            member.mode, member.gname, member.mtime = 0o640, "adm", 5
            made.addfile(member)
        status, told = totemctl(lonely.socket, "import", tmp_path / "backup.tar")
        key = files.stat("/private/key")
    assert (status, key.mtime_ns) == (0, 5 * 10**9)
    assert (key.mode, key.group, told["metadata_refused"]) == (0o640, "adm", [])


@pytest.fixture
def directory(tmp_path):
    """A local tree with a read-only directory, and its expected form in the shared files."""
    top = tmp_path / "top"
    (top / "sub").mkdir(parents=True)
    (top / "sub" / "x.arriving-1").write_bytes(b"x")
    (top / "link").symlink_to("sub")
    modes = {"sub/x.arriving-1": 0o404, "sub": 0o550, "link": 0o777, "": 0o751}
    tree = {}
    for number, (name, mode) in enumerate(modes.items()):
        place, mtime_ns = top / name, FILE.mtime_ns + number
        kind, data = {"link": ("link", b"sub"), "sub/x.arriving-1": ("file", b"x")}.get(name, ("directory", b""))
        if kind != "link":
            place.chmod(mode)
        os.utime(place, ns=(0, mtime_ns), follow_symlinks=False)
        tree[f"/new/{name}".rstrip("/")] = Facts(kind, mode, top.owner(), top.group(), mtime_ns, data)
    return top, tree


def test_put_r_keeps_everything_in_a_new_and_in_an_existing_directory(store, directory):
    (socket, files, _), (top, tree) = store, directory
    with killed_after(2):
        totemctl(socket, "put", "-r", "/new", top)
    assert totemctl(socket, "put", "-r", "/new", top)[1]["atomic"]
    assert tree_of(files).keys() == (EMPTY | tree).keys()
    assert tree_of(files).items() >= tree.items()
    other = {"/new": TOP, "/new/sub": FILE, "/new/link": FILE, "/new/stays": FILE}
    set_tree(files, EMPTY | other)
    limit_to(files, EMPTY | other | tree)
    assert totemctl(socket, "put", "-r", "/new", top)[0] == 0
    found = tree_of(files)
    assert found == EMPTY | other | tree | {"/new": TOP._replace(mtime_ns=found["/new"].mtime_ns)}
    set_tree(files, before := {**EMPTY, "/new": TOP, "/new/link": TOP, "/new/link/x": FILE})
    assert "directory; remove /new/link" in totemctl(socket, "put", "-r", "/new", top)[1]["error"]
    assert tree_of(files) == before


def test_put_r_of_an_ordinary_user(store, directory, monkeypatch):
    (socket, files, _), (top, tree) = store, directory
    files.set_rights("/", mode=0o777)
    monkeypatch.setattr(server, "peer_credentials", lambda _: (4711, 4711))
    monkeypatch.setattr(server, "caller_with", lambda *_: Caller("alice", ("staff",)))
    assert totemctl(socket, "put", "-r", "/new", top)[1]["metadata_refused"] == []
    assert (
        tree_of(files).items()
        >= {path: one._replace(owner="alice", group="staff") for path, one in tree.items()}.items()
    )
    files.make_directory("/shared", mode=0o777)
    assert totemctl(socket, "put", "-r", "/shared", top)[1]["metadata_refused"] == []
    assert (files.stat("/shared").mode, files.stat("/shared").owner) == (0o777, "root")


def test_local_copies_of_secrets_are_owner_only(store, directory, tmp_path):
    (socket, _, _), (top, _) = store, directory
    (top / "key").write_text("secret")
    (top / "key").chmod(0o644)
    assert totemctl(socket, "put", "-r", "/private/app", top)[1]["metadata_refused"] == []
    totemctl(socket, "get", "-r", "/private/app", tmp_path / "copy")
    assert main(["files", "get", "--socket", str(socket), "/private/app/key", str(tmp_path / "key")]) == 0
    copies = [tmp_path / "key", tmp_path / "copy", tmp_path / "copy" / "key", *(tmp_path / "copy").rglob("*")]
    assert [one for one in copies if not one.is_symlink() and one.stat().st_mode & 0o077] == []


@pytest.mark.parametrize("swapped", ["sub/file", "sub"])
def test_a_symlink_created_after_the_scan_is_not_followed(tmp_path, swapped):
    for top in ("source", "secret"):
        (tmp_path / top / "sub").mkdir(parents=True)
        (tmp_path / top / "sub/file").write_text(top)
    *_, item = read_directory(tmp_path / "source")
    (tmp_path / "source" / swapped).rename(tmp_path / "moved")
    (tmp_path / "source" / swapped).symlink_to(tmp_path / "secret" / swapped)
    with pytest.raises(OSError, match=r"replaced|symbolic links"):
        item.read()


def test_the_top_directory_keeps_its_mode_if_other_trees_are_in_it(store, directory):
    (socket, files, _), (top, _) = store, directory
    files.put("/other", b"")
    assert totemctl(socket, "import", top)[0] == 0
    assert files.stat("/").mode == TOP.mode


def test_an_archive_of_tar_with_hard_links_and_without_directories(store, tmp_path):
    socket, files, archive = store
    (tmp_path / "a" / "b").mkdir(parents=True)
    (tmp_path / "a" / "b" / "one").write_bytes(b"content")
    os.link(tmp_path / "a" / "b" / "one", tmp_path / "two")
    subprocess.run(["tar", "-cf", archive, "-C", tmp_path, "a/b/one", "two"], check=True)
    files.set_limits(total_bytes=13)
    assert "with 14 bytes" in totemctl(socket, "import", archive)[1]["error"]
    files.set_limits(total_bytes=14)
    assert totemctl(socket, "import", archive)[0] == 0
    assert [files.get(path).data for path in ("/a/b/one", "/two")] == [b"content"] * 2


@pytest.mark.parametrize(
    ("members", "said"),
    [
        ([{"name": "../x"}], "invalid name '..'"),
        ([{"name": "d/" * DEPTH_MAX + "x"}], "the limits are 100"),
        ([{"name": "a"}, {"name": "a/b"}], "has a parent that is not a directory"),
        ([{"name": "a", "uname": "u" * 65}], "invalid owner or group"),
        ([{"name": "a", "type": tarfile.SYMTYPE, "linkname": "\udcff"}], "not UTF-8"),
    ],
)
def test_an_invalid_archive_member_is_named(store, members, said):
    socket, files, archive = store
    with tarfile.open(archive, "w") as made:
        for fields in members:
            member = tarfile.TarInfo()
            for name, value in fields.items():
                setattr(member, name, value)
            made.addfile(member, io.BytesIO())
    assert said in totemctl(socket, "import", archive)[1]["error"]
    assert tree_of(files) == EMPTY


@pytest.mark.parametrize(
    ("assignment", "data"),
    [
        ("data = replace(data, 'local', 'spare')", b"dir: spare\n"),
        ("data = CAST(x'ff00e9' AS TEXT)", b"\xff\0\xe9"),
        ("data = 17", b"17"),
        ("data = NULL, mtime = NULL", b""),
        ("data = '', mtime = 'soon', name = CAST(name AS BLOB)", b""),
        ("data = 1.5, mtime = 1e30", b"1.5"),
    ],
)
def test_a_database_of_pmxcfs_that_was_edited_by_hand(store, tmp_path, assignment, data):
    socket, files, _ = store
    with closing(sqlite3.connect(tmp_path / "config.db")) as database:
        database.executescript(
            "CREATE TABLE tree (inode INTEGER PRIMARY KEY, parent INTEGER, version INTEGER, writer INTEGER,"
            " mtime INTEGER, type INTEGER, name TEXT, data BLOB);"
            "INSERT INTO tree VALUES (0, 0, 3, 1, 1700000000, 8, '__version__', NULL);"
            "INSERT INTO tree VALUES (2, 0, 3, 1, 1700000000, 8, 'storage.cfg', CAST('dir: local\n' AS BLOB));"
            f"UPDATE tree SET {assignment} WHERE inode = 2"
        )
    assert totemctl(socket, "import", tmp_path / "config.db")[0] == 0
    assert files.get("/storage.cfg").data == data


def test_put_r_names_the_entries_whose_special_bits_are_dropped(store, directory):
    (socket, _, _), (top, _) = store, directory
    (top / "sub").chmod(0o1777)
    for _ in ("new", "existing"):
        assert totemctl(socket, "put", "-r", "/new", top)[1]["metadata_refused"] == ["/new/sub"]


def test_import_names_the_entries_whose_mode_or_owner_is_not_kept(store):
    socket, _, archive = store
    with tarfile.open(archive, "w") as out:
        for name, mode, uid, owner in (
            ("a", 0o4755, 0, ""),
            ("b", 0o644, 7, ""),
            ("c", 0o644, 7, "lp"),
            ("d", 0o644, 0, ""),
        ):
            member = tarfile.TarInfo(name)
            member.mode, member.uid, member.uname = mode, uid, owner
            out.addfile(member)
    assert totemctl(socket, "import", archive)[1]["metadata_refused"] == ["/a", "/b"]


def test_import_names_the_entries_whose_time_is_out_of_range(store):
    socket, _, archive = store
    with tarfile.open(archive, "w") as out:
        for name, mtime in (("before", -1), ("first", 0), ("last", 2**63 // 10**9), ("after", 2**63 // 10**9 + 1)):
            member = tarfile.TarInfo(name)
            member.mtime = mtime
            out.addfile(member)
    assert totemctl(socket, "import", archive)[1]["metadata_refused"] == ["/after", "/before"]


def test_a_backup_is_imported_from_a_pipe(store):
    socket, files, archive = store
    reset(files, tree := {**EMPTY, "/a": FILE})
    totemctl(socket, "backup", archive)
    set_tree(files, EMPTY)
    command = [sys.executable, "-m", "totemd.cli.ctl", "files", "import", "--socket", str(socket), "-"]
    subprocess.run(command, input=gzip.compress(archive.read_bytes()), check=True, timeout=60)
    assert tree_of(files) == tree


@pytest.mark.parametrize("earlier", [0, 3 * 2**52], ids=["new", "large tokens"])
def test_fencing_tokens_rise_through_an_import_into_a_new_file_system(tmp_path, earlier):
    """FIL-33: also above those that the old cluster issued after the backup."""
    archive, tokens = tmp_path / "backup.tar", []
    for name in ("old", "new"):
        with LonelyFiles(tmp_path / name) as lonely, open_files(lonely.socket) as files:
            if name == "new":
                assert totemctl(lonely.socket, "import", archive)[0] == 0
            else:
                files.put("/a", b"")
                if earlier:
                    files.call(file_requests.continue_above(earlier))
                assert totemctl(lonely.socket, "backup", archive)[0] == 0
                for _ in range(3):
                    lonely.stop()
                    lonely.start()
        with LonelyFiles(tmp_path / name) as lonely, open_files(lonely.socket) as files, files.lock("l") as lock:
            tokens.append(lock.token)
    assert earlier < tokens[0] < tokens[1] < earlier + 2**53
