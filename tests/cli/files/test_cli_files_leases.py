"""No command makes a leased file permanent, and no restore or import harms one."""

import tarfile
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from markers import examples
from totemd.cli.ctl import main
from totemd.client import open_files
from totemd.client.errors import Refused
from totemd.files.core.rights import Caller
from totemd.files.store import server
from totemd.presentation.terminal.command import CommandError
from worlds.file_trees import is_in, restore_at, totemctl

pytestmark = pytest.mark.realtime

LEASED = b"leased"

paths = st.sampled_from(["/t/a", "/t/a/a", "/t/a/b", "/t/b", "/t/b/a", "/t/c"])
steps = st.lists(
    st.tuples(st.sampled_from(["put", "directory", "remove", "lease", "lease"]), paths)
    | st.tuples(st.just("rename"), paths, paths),
    max_size=6,
)

START = [("directory", "/t"), ("directory", "/t/a"), ("put", "/t/a/a"), ("directory", "/t/b"), ("put", "/t/kept")]


def scenarios(test):
    """Give a test the steps before and after its backup or point in time."""
    for before, after in (
        ([("lease", "/t/a/b")], [("rename", "/t/a", "/t/c")]),
        ([("lease", "/t/a/b")], [("remove", "/t/a")]),
        ([], [("lease", "/t/a/a")]),
        ([], [("remove", "/t/a"), ("lease", "/t/a")]),
        ([("put", "/t/c")], [("remove", "/t/c"), ("directory", "/t/c"), ("lease", "/t/c/a")]),
        ([], [("directory", "/t/c"), ("lease", "/t/c/a"), ("put", "/t/c/b")]),
    ):
        test = example(before=before, after=after)(test)
    return settings(max_examples=examples(15), deadline=None)(given(before=steps, after=steps)(test))


@contextmanager
def holder(socket):
    """Yield a client, a function that applies the valid ones of some steps, and a local directory."""
    with open_files(socket) as files, files.lock("holder") as lock, tempfile.TemporaryDirectory() as local:

        def apply(wanted):
            for do, path, *to in wanted:
                with suppress(Refused):
                    if do == "lease":
                        files.put(path, LEASED, lease=("holder", lock.token))
                    elif do != "put":
                        more = {"remove": {"whole": True}, "rename": {"to": "".join(to)}}.get(do, {})
                        files.change([{"do": do, "path": path, **more}])
                    elif path not in leased(files):
                        files.put(path, path.encode())

        apply([("remove", "/t"), *START])
        yield files, apply, Path(local)


def leased(files):
    """Return the leased files, and check that no other file has their content."""
    entries = list(files.copy())
    assert all(bool(one.lease) == (one.data == LEASED) for one in entries)
    return {one.path: one for one in entries if one.lease}


def permanent(files):
    return {one.path: one.data for one in files.copy() if not one.lease and is_in(one.path, "/t")}


@scenarios
@pytest.mark.slow
def test_import_of_a_backup_restores_all_else_or_nothing(socket, before, after):
    with holder(socket) as (files, apply, local):
        apply(before)
        saved = permanent(files)
        assert totemctl(socket, "backup", local / "all.tar")[0] == 0
        apply([*after, ("remove", "/t/kept")])
        live, present = leased(files), permanent(files)
        is_blocked = any(is_in(one, path) and (data or one == path) for one in live for path, data in saved.items())
        status, result = totemctl(socket, "import", "--replace", local / "all.tar")
        assert (status, leased(files)) == (int(is_blocked), live)
        if is_blocked:
            assert "leased files" in result["error"]
            assert permanent(files) == present
        else:
            above = {path: None for path in present if any(is_in(one, path) for one in live)}
            assert (permanent(files), result["atomic"]) == (above | saved, not live)


@scenarios
@pytest.mark.slow
def test_restore_brings_back_all_else_and_names_what_it_cannot(socket, before, after):
    with holder(socket) as (files, apply, _):
        apply(before)
        saved, time_ns = permanent(files), time.time_ns()
        apply([*after, ("remove", "/t/kept")])
        live = leased(files)
        status, problems = restore_at(socket, "/t", time_ns)
        assert (status, leased(files)) == (int(bool(problems)), live)
        blocked = {path for path in saved if any(is_in(path, one) for one in live)}
        assert {path for path, reason in problems.items() if reason != "in_the_way"} == blocked
        assert permanent(files).items() >= {path: data for path, data in saved.items() if path not in problems}.items()


def test_a_file_whose_lease_has_ended_is_not_restored(socket):
    with holder(socket) as (_, apply, _):
        apply([("lease", "/t/c")])
        time_ns = time.time_ns()
    with pytest.raises(CommandError, match="nothing to restore"):
        restore_at(socket, "/t/c", time_ns)


def test_recursive_copies_neither_copy_nor_overwrite_leased_files(socket):
    with holder(socket) as (files, apply, local):
        apply([("lease", "/t/a/b")])
        live = leased(files)
        result = totemctl(socket, "get", "-r", "/t", local)[1]
        assert (result["files"], result["leased"], (local / "a/b").exists()) == (2, 1, False)
        assert totemctl(socket, "put", "-r", "/t", local)[0] == 0
        (local / "a/b").write_text("mine")
        status, result = totemctl(socket, "put", "-r", "/t", local)
        assert (status, "leased files" in result["error"], leased(files)) == (1, True, live)


def test_the_backup_of_an_ordinary_user_has_no_leased_files(socket, monkeypatch):
    with holder(socket) as (_, apply, local), monkeypatch.context() as patch:
        apply([("lease", "/t/c")])
        patch.setattr(server, "peer_credentials", lambda _: (4711, 4711))
        patch.setattr(server, "caller_with", lambda *_: Caller("alice", ("staff",)))
        assert totemctl(socket, "backup", local / "all.tar")[1]["left_out"] == 0
        with tarfile.open(local / "all.tar") as archive:
            assert {"t/c", "t/kept"} & set(archive.getnames()) == {"t/kept"}


def test_a_replica_with_only_leased_files_does_not_replace_an_archive(socket):
    with holder(socket) as (_, apply, local):
        assert totemctl(socket, "backup", local / "all.tar")[0] == 0
        apply([("remove", "/t"), ("lease", "/alone")])
        assert "would contain no files" in totemctl(socket, "backup", local / "all.tar")[1]["error"]


def test_details_show_the_lease(socket, capsys):
    with holder(socket) as (files, apply, _):
        apply([("lease", "/t/c")])
        (token,) = [lock.token for lock in files.locks()]
        assert totemctl(socket, "get", "/t/c")[1]["lease"] == token
        assert [one["lease"] for one in totemctl(socket, "ls", "/t")[1]["entries"]] == [0, 0, token, 0]
        assert main(["files", "--socket", str(socket), "ls", "-l", "/t"]) == 0
        lines = capsys.readouterr().out.splitlines()
        assert [line.endswith(f" c (lease {token})") for line in lines] == [False, False, True, False]
