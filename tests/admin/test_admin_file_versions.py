"""The authors of file versions, and the differences between versions."""

import sqlite3
import subprocess
from contextlib import closing

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from lonely_files import LonelyFiles
from markers import examples
from totemd.admin.files import versions
from totemd.admin.files.versions import diff_file, list_file_versions, restore_file
from totemd.admin.session import Session
from totemd.cli.ctl import main
from totemd.client._files import Files, connector
from totemd.client.errors import Refused
from totemd.ha import definitions


@pytest.fixture
def lonely(tmp_path):
    with LonelyFiles(tmp_path) as lonely:
        yield lonely


@pytest.fixture
def session(lonely):
    with Session(None, str(lonely.socket), token=None) as session:
        yield session


def authors(session, path):
    return [one.author for one in list_file_versions(session, path)]


def test_each_version_names_who_made_it_also_after_a_restart(lonely, session):
    files = session.store
    first = files.put("/a", b"1", mode=0o666)
    files.change([{"do": "put", "path": "/a", "data": b"2"}], caller=("alice", "staff"))
    with Files(connector(lonely.socket, "mount", role="mount"), 30.0) as mount:
        mount.put("/a", b"3")
    files.change([{"do": "put", "path": "/a", "data": b"4"}], caller=("x" * 64, *["staff"] * 999))
    lonely.stop()
    lonely.start()
    assert authors(session, "/a") == ["the mount on n1", "alice on n1", "root on n1"]
    found = diff_file(session, "/a", first)
    assert (found.author, found.to_author) == ("root on n1", "x" * 61)


def test_root_approves_a_definition_with_the_printed_command(lonely, session, monkeypatch):
    files = session.store
    files.put("/a", b"1", mode=0o666)
    files.change([{"do": "put", "path": "/a", "data": b"2"}], caller=("token ci", "staff"))
    with pytest.raises(definitions.Unsafe, match="an API token has written") as raised:
        definitions.check_author(files, files.get("/a"))
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(lonely.socket))
    assert main(str(raised.value).partition("run: totemctl ")[2].split()) == 0
    definitions.check_author(files, files.get("/a"))


def forget_authors(lonely):
    lonely.stop()
    with closing(sqlite3.connect(lonely.directory / "state/files.sqlite")) as database:
        database.execute("DROP TABLE authors")
    lonely.start()


@pytest.mark.parametrize("top", ["/agents", "/totemd-fencing"])
def test_a_node_that_knows_no_authors_accepts_only_what_another_saw_root_write(lonely, session, top):
    def read(files, name):
        return definitions.read_from(files, f"{top}/{name}", check=definitions.check_author)

    files = session.store
    files.make_directory(top)
    for name in ("kept", "replaced"):
        files.put(f"{top}/{name}", b"1")
        read(files, name)
    files.put(f"{top}/replaced", b"2")
    files.put(f"{top}/copied", b"1")
    forget_authors(lonely)
    assert read(files, "kept") == "1"
    for name in ("replaced", "copied"):
        with pytest.raises(definitions.Unsafe, match="did not see who"):
            read(files, name)


def test_a_history_without_authors_still_opens(lonely, session):
    first = session.store.put("/a", b"1\n")
    session.store.put("/a", b"2\n")
    assert authors(session, "/a") == ["root on n1"]
    forget_authors(lonely)
    assert authors(session, "/a") == [""]
    assert diff_file(session, "/a", first).diff.endswith("@@ -1,1 +1,1 @@\n-1\n+2\n")
    restore_file(session, "/a", first)
    session.store.remove("/a")
    assert authors(session, "/a") == ["root on n1", "", ""]


texts = st.lists(st.sampled_from(["a\n", "b\n", "x\n" * 9, "@@ -1 +1 @@\n", "é\r\n", "\f", "\n"]), max_size=12).map(
    "".join
)


@pytest.mark.parametrize("lines_max", [versions.DIFF_LINES_MAX, 2])
def test_patch_turns_one_version_into_the_other(session, tmp_path, monkeypatch, lines_max):
    monkeypatch.setattr(versions, "DIFF_LINES_MAX", lines_max)

    @settings(max_examples=examples(60), deadline=None, suppress_health_check=list(HealthCheck))
    @given(texts, texts, texts, texts)
    @example("", "a\n", "a\n\f", "x\n" * 9)
    @example("x\n" * 20, "", "x\n", "x\n" * 20)
    def compare(head, old, new, tail):
        before, after = (f"{head}{middle}{tail}".encode() for middle in (old, new))
        diff = "".join(versions._hunks(before.decode(), after.decode())) if before != after else ""
        (tmp_path / "f").write_bytes(before)
        command = ["patch", "--binary", "--fuzz=0", "--force", tmp_path / "f"]
        done = subprocess.run(command, input=diff.encode(), capture_output=True, check=True)
        assert ((tmp_path / "f").read_bytes(), b"offset" in done.stdout) == (after, False)

    compare()


def test_the_command_compares_text_but_not_binary_files(lonely, session, capsys):
    first, second, third = (session.store.put("/a", data) for data in (b"one\n", b"two\n", b"\xff"))

    def diff(*words):
        assert main(["files", "diff", "--socket", str(lonely.socket), "/a", *map(str, words)]) == 0
        return capsys.readouterr().out

    assert diff(first, second).endswith("-one\n+two\n")
    assert f"Version {third} by root on n1\nThe file is binary." in diff(first)
    assert "are equal" in diff(first, first)
    with pytest.raises(Refused, match="not kept"):
        diff_file(session, "/a", third + 1)
