"""A path that cannot be examined does not count as absent, on any version of Python."""

import ast
import errno
import os
import re
from pathlib import Path

import pytest

from totemd.admin.files.sources import _open_database
from totemd.admin.replica_setup import put_aside
from totemd.daemon.managed.provisional_files import load_provisional
from totemd.daemon.start_files import last_committed
from totemd.errors import MachineError
from totemd.files.store.conflict_copies import ConflictCopies
from totemd.ha import host_files
from totemd.ha.admin import own_shell
from totemd.host.paths import find_paths, find_visible_paths, path_exists, path_is_dir, path_is_file, path_is_symlink
from totemd.witness.storage import Storage

SOURCE = Path(__file__).parents[2] / "src"
CHECKS = {
    path_exists: os.path.exists,
    path_is_file: os.path.isfile,
    path_is_dir: os.path.isdir,
    path_is_symlink: os.path.islink,
}


@pytest.mark.parametrize("check", CHECKS)
def test_known_answers_are_those_of_the_standard_library(tmp_path, check):
    (tmp_path / "file").touch()
    (tmp_path / "directory").mkdir()
    os.mkfifo(tmp_path / "fifo")
    links = {"to-file": "file", "to-directory": "directory", "dangling": "missing", "loop": "loop"}
    for name, target in links.items():
        (tmp_path / name).symlink_to(target)
    for name in ("file", "directory", "fifo", "missing", "file/below", "null\0byte", "\ud800", *links):
        assert check(tmp_path / name) is CHECKS[check](tmp_path / name), name


def fail(monkeypatch, number, *functions):
    def refuse(*_arguments, **_options):
        raise OSError(number, os.strerror(number))

    for function in functions:
        monkeypatch.setattr(os, function, refuse)


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.ESTALE, errno.ENOTCONN, errno.ENOMEM])
@pytest.mark.parametrize("ask", [*CHECKS, last_committed])
def test_an_error_is_not_an_answer(tmp_path, ask, number):
    with pytest.MonkeyPatch.context() as patch:
        fail(patch, number, "stat", "lstat")
        with pytest.raises(OSError, match=os.strerror(number)):
            ask(tmp_path)


@pytest.mark.parametrize("pattern", ["*", ".*", "*.d/*", "*.d/a.conf", "x.d/*.conf", "*/*/*", "none/*", "[xy].?"])
@pytest.mark.parametrize("find", [find_paths, find_visible_paths])
def test_a_pattern_finds_what_glob_finds(tmp_path, find, pattern):
    for name in ("x.d/a.conf", "x.d/b.conf", "x.d/below/c", "y.d/.hidden", "file.d", ".dot"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / "link.d").symlink_to("x.d")
    (tmp_path / "dangling.d").symlink_to("missing")
    assert sorted(find(tmp_path, pattern)) == sorted(tmp_path.glob(pattern))


@pytest.mark.parametrize("pattern", ["*", "below/*"])
def test_a_report_leaves_out_only_what_the_user_may_not_read(tmp_path, pattern):
    (tmp_path / "below").mkdir()
    (tmp_path / "below/file").touch()
    with pytest.MonkeyPatch.context() as patch:
        fail(patch, errno.EACCES, "listdir")
        assert list(find_visible_paths(tmp_path, pattern)) == []
        with pytest.raises(PermissionError):
            list(find_paths(tmp_path, pattern))
        fail(patch, errno.EIO, "listdir")
        with pytest.raises(OSError, match=os.strerror(errno.EIO)):
            list(find_visible_paths(tmp_path, pattern))


def test_an_import_does_not_ignore_a_log_that_it_cannot_examine(tmp_path):
    # The database's name fits the file system, but the name of its log does not.
    database = tmp_path / ("d" * os.pathconf(tmp_path, "PC_NAME_MAX"))
    database.touch()
    with pytest.raises(OSError, match=os.strerror(errno.ENAMETOOLONG)):
        _open_database(database)


READERS = {
    "replica": put_aside,
    "witness": lambda directory: Storage(directory, print),
    "addresses": load_provisional,
    "guards": lambda _directory: host_files.drop_ins(),
    "secrets": lambda directory: ConflictCopies(directory).erase(re.compile(".*")),
}


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.EPERM])
@pytest.mark.parametrize("reader", READERS)
def test_a_directory_that_cannot_be_listed_is_not_empty(tmp_path, reader, number):
    (tmp_path / "aside").mkdir()
    expected = MachineError if reader == "addresses" else OSError
    with pytest.MonkeyPatch.context() as patch:
        fail(patch, number, "listdir", "scandir")
        with pytest.raises(expected, match=os.strerror(number)):
            READERS[reader](tmp_path)


def test_another_units_private_directory_does_not_hide_the_guards_from_a_user(tmp_path, monkeypatch):
    def stat(path, **options):
        if "private.service.d/" in str(path):
            raise OSError(errno.EACCES, os.strerror(errno.EACCES))
        return real_stat(path, **options)

    for unit in ("private", "web"):
        (tmp_path / f"{unit}.service.d").mkdir()
    (tmp_path / "web.service.d" / host_files.DROP_IN).touch()
    checked = []
    real_stat = os.stat
    monkeypatch.setattr(host_files, "UNITS", tmp_path)
    monkeypatch.setattr(host_files, "RUN", tmp_path)
    monkeypatch.setattr(own_shell, "check", lambda _name, units: checked.extend(units))
    monkeypatch.setattr(os, "stat", stat)
    own_shell.check_host()
    assert checked == ["web.service"]


def test_the_source_does_not_use_the_methods_that_hide_errors():
    methods = {"exists", "is_file", "is_dir", "is_symlink", "glob", "rglob"}
    # An entry of os.scandir does raise errors.
    allowed = {"os.path.exists", "entry.is_dir"}
    found = [
        f"{file}:{node.lineno}"
        for file in SOURCE.rglob("*.py")
        for node in ast.walk(ast.parse(file.read_bytes()))
        if isinstance(node, ast.Attribute) and node.attr in methods and ast.unparse(node) not in allowed
    ]
    assert not found, "use totemd.host.paths"
