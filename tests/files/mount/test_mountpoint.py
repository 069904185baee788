"""`totemd-files guard`: the bare mount point refuses writes, and no local file is lost."""

import errno
import os
import subprocess
from unittest.mock import Mock

import pytest

from lonely_files import LonelyFiles
from mount_process import mounted
from totemd.cli import files_daemon
from totemd.files.mount import mountpoint
from totemd_lab.requirements import require_mounts
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long]


@pytest.fixture(params=["attribute", "tmpfs"])
def place(request, tmp_path, monkeypatch):
    """A mount point with a name that the mount table escapes, on a file system with or without the attribute."""
    require_mounts()
    if request.param == "tmpfs":
        monkeypatch.setattr("totemd.host.portability._FS_IOC_GETFLAGS", 0)
    place = tmp_path / "the shared\\files"
    yield place
    mountpoint.remove_guard(place)


@pytest.fixture
def guard(monkeypatch):
    def guard(*words):
        monkeypatch.setattr("sys.argv", ["totemd-files", "guard", *map(str, words)])
        return files_daemon.main()

    return guard


def assert_guarded(place):
    outside = place.with_name("outside")
    outside.touch()
    writes = [(place / "f").touch, (place / "d").mkdir, lambda: (place / "l").symlink_to("f")]
    for write in (*writes, lambda: outside.rename(place / "f")):
        with pytest.raises(OSError, match=r"not permitted|Read-only|cross-device"):
            write()
    assert os.listdir(place) == []


def test_root_cannot_write_until_the_guard_is_removed(place, guard):
    for _ in range(2):
        assert guard(place) == 0
        assert_guarded(place)
    assert guard("--undo", place) == 0
    (place / "f").touch()
    (place / "f").unlink()
    place.rmdir()
    assert guard("--undo", place) == 0


def test_a_link_to_the_mount_point_is_followed(place, guard):
    place.mkdir()
    link = place.with_name("link")
    link.symlink_to(place.name)
    assert guard(link) == guard(link) == 0
    assert_guarded(place)
    assert guard("--undo", link) == 0
    place.rmdir()


def test_local_files_are_moved_aside_and_named_until_they_are_removed(place, guard, capsys):
    (place / "d").mkdir(parents=True)
    (place / "d/f").write_text("mine")
    (place / ".link").symlink_to("nowhere")
    assert guard(place) == 1
    assert "is not empty" in capsys.readouterr().err
    (place / "more").touch()
    for _ in range(2):
        assert guard("--move-aside", place) == 0
        (aside,) = place.parent.glob("*.local-*")
        assert aside.name[-8:] in capsys.readouterr().err
    assert_guarded(place)
    assert sorted(os.listdir(aside)) == [".link", "d", "more"]
    assert (aside / "d/f").read_text() == "mine"
    aside.rename(place.with_name("seen"))
    assert (guard(place), capsys.readouterr().err) == (0, "")


def test_a_file_written_while_the_guard_is_being_set_is_kept(place, guard, monkeypatch):
    protect, late = mountpoint._protect, ["one", "two"]

    def write_first(directory):
        if late:
            (place / late.pop()).touch()
        protect(directory)

    monkeypatch.setattr(mountpoint, "_protect", write_first)
    assert guard("--move-aside", place) == 0
    assert_guarded(place)
    assert sorted(path.name for path in place.parent.glob("*.local-*/*")) == ["one", "two"]


def test_another_file_system_is_left_alone(place, guard, capsys):
    place.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "other", place], check=True)
    try:
        assert guard("--move-aside", place) == guard("--undo", place) == 1
        assert "another file system" in capsys.readouterr().err
        (place / "f").touch()
    finally:
        mountpoint.unmount(place)


@pytest.mark.parametrize(("code", "is_dead"), [(errno.ENOTCONN, True), (errno.ECONNABORTED, True), (errno.EIO, False)])
def test_a_server_that_ends_during_the_probe_counts_as_dead(tmp_path, monkeypatch, code, is_dead):
    monkeypatch.setattr(os, "statvfs", Mock(side_effect=OSError(code, "")))
    assert mountpoint._is_dead(tmp_path) == is_dead


def test_the_guard_persists_however_the_mount_ends(place, guard, tmp_path):
    assert guard(place) == 0
    with LonelyFiles(tmp_path / "store") as store:
        with mounted(store.socket, place):
            (place / "shared").write_text("one")
            assert (guard("--move-aside", place), guard("--undo", place)) == (0, 1)
            assert (place / "shared").read_text() == "one"
        assert_guarded(place)
        with mounted(store.socket, place) as process:
            mountpoint.unmount(place)
            assert process.wait(20) == 0
        assert_guarded(place)
        with mounted(store.socket, place) as process:
            process.kill()
            assert wait_until(lambda: mountpoint._is_dead(place), 20)
        assert guard(place) == 0
        assert_guarded(place)
