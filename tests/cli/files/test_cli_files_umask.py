"""No command and no client makes a file more open than the umask, its source or its present mode allow."""

import os
import sys

import pytest

from lonely_files import LonelyFiles
from totemd.admin.files.changes import make_directory, put_file
from totemd.admin.session import Session
from totemd.cli.ctl import main
from totemd.client import _umask, open_files

pytestmark = pytest.mark.realtime


@pytest.fixture
def files(tmp_path, monkeypatch):
    with LonelyFiles(tmp_path / "store", sealed=True) as lonely, open_files(lonely.socket) as files:
        lonely.daemon.on("history_note", {})
        monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(lonely.socket))
        yield files
    os.umask(0o022)


def run(*words):
    assert main(["files", *map(str, words)]) == 0


def local(path, mode):
    path.write_text("password=example")
    path.chmod(mode)
    return path


def put_from(stream, path, monkeypatch):
    with stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stdin", stream)
        run("put", path)


@pytest.mark.parametrize("umask", [0o077, 0o027, 0o002])
def test_new_entries_obey_the_umask(files, tmp_path, monkeypatch, umask):
    (tmp_path / "tree").mkdir()
    source = local(tmp_path / "tree" / "file", 0o644)
    files.put("/existing", b"")
    os.umask(umask)
    reader, writer = os.pipe()
    os.close(writer)
    put_from(os.fdopen(reader), "/piped", monkeypatch)
    run("put", "/copied", source)
    run("put", "/existing", source)
    run("put", "--mode", "666", "/named", source)
    run("put", "-r", "/tree", source.parent)
    run("mkdir", "-p", "/a/b")
    files.put("/put", b"")
    files.update("/updated", lambda _: b"x")
    files.make_directory("/made")
    files.change([{"do": "directory", "path": "/step"}, {"do": "put", "path": "/step/file", "data": b""}])
    modes = {entry.path: (entry.kind, entry.mode) for entry in files.list("/", whole=True) if entry.path != "/private"}
    assert (modes.pop("/existing"), modes.pop("/named")) == (("file", 0o644), ("file", 0o666))
    assert set(modes.values()) == {("file", 0o644 & ~umask), ("directory", 0o755 & ~umask)}


def test_a_token_does_not_get_the_umask_of_the_web_service(files):
    os.umask(0o077)
    with Session(token=None) as session:
        session.is_local = False
        make_directory(session, ["/a/b"], parents=True)
        put_file(session, "/a/b/file", b"")
    assert [files.stat(path).mode for path in ("/a", "/a/b", "/a/b/file")] == [0o755, 0o755, 0o644]


def test_a_closed_file_on_standard_input_stays_closed(files, tmp_path, monkeypatch):
    put_from(local(tmp_path / "source", 0o600).open(), "/file", monkeypatch)
    assert files.stat("/file").mode == 0o600


def test_a_closed_file_is_not_opened_by_a_tree_or_by_its_older_version(files, tmp_path):
    (tmp_path / "tree").mkdir()
    run("put", "-r", "/tree", local(tmp_path / "tree" / "file", 0o644).parent)
    version = files.put("/tree/file", b"old")
    files.put("/tree/file", b"new")
    files.set_rights("/tree/file", mode=0o600)
    run("put", "-r", "/tree", tmp_path / "tree")
    assert files.stat("/tree/file").mode == 0o600
    run("get", "--version", version, "/tree/file", tmp_path / "old")
    assert (tmp_path / "old").stat().st_mode & 0o777 == 0o600
    run("restore", "--version", version, "/tree/file")
    assert (files.get("/tree/file").data, files.stat("/tree/file").mode) == (b"old", 0o600)


def test_a_download_opens_neither_a_local_file_nor_a_secret(files, tmp_path):
    files.put("/open", b"")
    files.put("/secret", b"", mode=0o644, secret=True)
    run("get", "/open", local(tmp_path / "closed", 0o600))
    run("get", "/secret", tmp_path / "secret")
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("closed", "secret")] == [0o600, 0o600]


def test_the_umask_is_found_where_the_kernel_does_not_show_it(monkeypatch):
    monkeypatch.setattr(_umask, "_FIELD", b"\nMissing:")
    before = os.umask(0o027)
    assert (_umask.current_umask(), os.umask(before)) == (0o027, 0o027)


@pytest.mark.parametrize("is_marked", [False, True])
@pytest.mark.parametrize("how", ["put", "secret", "Python"])
def test_asking_for_secrecy_closes_an_existing_file_to_others(files, tmp_path, how, is_marked):
    files.put("/key", b"old", mode=0o664, secret=is_marked)
    assert files.stat("/key").mode == 0o664
    if how == "put":
        run("put", "--secret", "/key", local(tmp_path / "new", 0o644))
    elif how == "secret":
        run("secret", "/key")
    else:
        files.put("/key", b"new", secret=True)
    assert (files.stat("/key").mode, files.stat("/key").secret) == (0o660, True)


def test_a_secret_keeps_a_mode_that_is_named(files, tmp_path):
    files.put("/key", b"old", mode=0o644)
    run("put", "--secret", "--mode", "644", "/key", local(tmp_path / "new", 0o600))
    files.put("/key", b"newer", mode=0o644, secret=True)
    files.put("/key", b"newest")
    assert (files.stat("/key").mode, files.stat("/key").secret) == (0o644, True)


@pytest.mark.parametrize(("above", "expected"), [(0o700, 0o600), (0o750, 0o640), (0o711, 0o644)])
def test_a_download_is_as_closed_as_the_directories_above_its_source(files, tmp_path, above, expected):
    files.make_directory("/app", mode=above)
    files.make_directory("/app/main")
    version = files.put("/app/main/config", b"old")
    files.put("/app/main/config", b"new")
    existing = tmp_path / "existing"
    existing.mkdir(0o755)
    run("get", "/app/main/config", tmp_path / "one")
    run("get", "--version", version, "/app/main/config", tmp_path / "old")
    run("get", "-r", "/app/main/config", tmp_path / "single")
    run("get", "-r", "/app/main", existing)
    for name in ("one", "old", "single/config", "existing/config"):
        assert (tmp_path / name).stat().st_mode & 0o777 == expected
    # A copy of the directory protects the files, which can so be put back with their modes.
    run("get", "-r", "/app", tmp_path / "new")
    assert [(tmp_path / name).stat().st_mode & 0o777 for name in ("new", "new/main/config")] == [above, 0o644]


def test_a_download_from_a_removed_directory_is_closed(files, tmp_path):
    files.make_directory("/app", mode=0o700)
    version = files.put("/app/config", b"old")
    files.remove("/app", whole=True)
    run("get", "--version", version, "/app/config", tmp_path / "old")
    assert (tmp_path / "old").stat().st_mode & 0o777 == 0o600
