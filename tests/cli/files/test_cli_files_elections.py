"""No restore or import lets a new candidate lead beside the leader."""

import time

import pytest

from totemd.client import open_files
from totemd.documents import encode, padded
from totemd.ownership.rules import Contender, OwnerRecord, Terms
from totemd.presentation.terminal.command import CommandError
from worlds.file_trees import restore_at, totemctl

pytestmark = pytest.mark.realtime

PATH = "/app/election/leader"
RESIGNED = padded(encode(OwnerRecord(Contender(), Terms())))
LEADING = padded(encode(OwnerRecord(Contender("instance", 1), Terms())))
SETTINGS = b"{}".ljust(len(LEADING))


@pytest.fixture
def files(socket):
    with open_files(socket) as files:
        files.make_directory("/app")
        files.put("/app/settings", SETTINGS)
        yield files
        files.change([{"do": "remove", "path": "/app", "whole": True}])


def elect(files, record):
    files.make_directory("/app/election", may_exist=True)
    return files.put(PATH, record)


@pytest.mark.parametrize("was_held_before", [False, True])
@pytest.mark.parametrize("command", ["import", "restore", "put"])
def test_the_file_of_an_election_stays_as_it_is_and_all_else_comes_back(
    socket, files, tmp_path, command, was_held_before
):
    if was_held_before:
        elect(files, RESIGNED)
    assert totemctl(socket, "backup", tmp_path / "all.tar")[0] == 0
    assert totemctl(socket, "get", "-r", "/app", tmp_path / "app")[0] == 0
    time_ns = time.time_ns()
    version = elect(files, LEADING)
    files.put("/app/settings", SETTINGS.replace(b"{}", b"[]"))
    if command == "import":
        status, _ = totemctl(socket, "import", "--replace", tmp_path / "all.tar")
    elif command == "put":
        status, _ = totemctl(socket, "put", "-r", "/app", tmp_path / "app")
    else:
        status, _ = restore_at(socket, "/app", time_ns)
    assert status == 0
    assert files.get("/app/settings").data == SETTINGS
    assert files.stat(PATH).version == version


def test_a_restore_of_that_file_alone_is_refused(socket, files):
    resigned = elect(files, RESIGNED)
    time_ns = time.time_ns()
    version = elect(files, LEADING)
    with pytest.raises(CommandError, match="two leaders"):
        restore_at(socket, PATH, time_ns)
    status, result = totemctl(socket, "restore", "--version", resigned, PATH)
    assert status == 1
    assert "two leaders" in result["error"]
    assert files.stat(PATH).version == version


def test_an_import_does_not_put_a_file_in_place_of_its_directory(socket, files, tmp_path):
    files.put("/app/election", b"")
    assert totemctl(socket, "backup", tmp_path / "all.tar")[0] == 0
    files.remove("/app/election")
    version = elect(files, LEADING)
    assert totemctl(socket, "import", "--replace", tmp_path / "all.tar")[0] == 1
    assert files.stat(PATH).version == version
