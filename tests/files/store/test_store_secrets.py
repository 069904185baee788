"""No sequence of changes lets an API token read a secret, and erased versions leave no byte on the disk."""

import sqlite3
import tarfile
from codecs import BOM_UTF8
from contextlib import closing, suppress
from random import Random

import pytest
import trio

from lonely_files import LonelyFiles
from markers import slow
from totemd.cli.ctl import main
from totemd.client import files as requests
from totemd.client import open_files
from totemd.client.api_tokens import authenticate
from totemd.client.errors import Refused
from totemd.config.uidgid import WEB_USER
from totemd.files.core.entry import FILE, Entry
from totemd.files.core.rights import Caller
from totemd.files.erasures import Erasure
from totemd.files.reserved import ERASURES, SECRET_LABEL
from totemd.files.store import interface
from totemd.files.store.database import Database
from totemd.files.store.secrets.eraser import Eraser

pytestmark = pytest.mark.realtime

ADMIN = {"name": "ci", "role": "admin", "state": "valid", "created": 1, "expires": None, "session": False}
MARKER = b"marker-7c1e"


@pytest.fixture(params=["format 3", "format 4"])
def lonely(tmp_path, monkeypatch, request):
    with LonelyFiles(tmp_path, sealed=True) as lonely:
        if request.param == "format 4":
            trio.from_thread.run(lonely.store.disk.ask, Database.migrate, trio_token=lonely._token)
        lonely.daemon.on("authenticate", ADMIN)
        lonely.daemon.on("history_note", {})
        monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(lonely.socket))
        yield lonely


@pytest.fixture
def files(lonely):
    with open_files(lonely.socket) as files:
        files.make_directory("/agents")
        yield files


def as_token(lonely):
    token = open_files(lonely.socket)
    token.call(authenticate("x"))
    return token


def seen_by_token(lonely):
    """Return every content that some request gives to an admin token."""
    with as_token(lonely) as token:
        contents = [entry.data for entry in token.call(requests.tree_part())[0].entries]
        for entry in token.list("/", whole=True):
            with suppress(Refused):
                contents.append(token.get(entry.path).data)
        for old in token.old_versions("/"):
            with suppress(Refused):
                contents.append(token.old_content(old.path, old.version))
        token.call(requests.copy_entries(begin=True))
        contents += token.call(requests.copy_contents(begin=True)).by_ident.values()
        contents += token.call(requests.history_contents(token.call(requests.history(0)).entries))
    return b" ".join(filter(None, contents))


def on_disk(lonely, data):
    paths = (lonely.directory / "state").rglob("*")
    return [path.name for path in paths if path.is_file() and data in path.read_bytes()]


def restart(lonely):
    lonely.stop()
    lonely.start()


def test_what_an_older_release_has_stored_is_secret_without_a_command(lonely, files):
    files.make_directory("/totemd-fencing")
    files.make_directory("/agents/closed", mode=0o700)
    for number in (b"1", b"2"):
        files.put("/agents/db.ocf", MARKER + b"a" + number, mode=0o600)
        files.put("/agents/closed/key", MARKER + b"b" + number)
        files.put("/totemd-fencing/2", MARKER + b"c" + number)
        files.put("/agents/open.ocf", b"public" + number)
    files.put("/crlf", MARKER + b" before it had the line")
    files.put("/crlf", SECRET_LABEL.replace(b"\n", b"\r\n") + MARKER)
    files.put("/bom", BOM_UTF8 + SECRET_LABEL + MARKER)
    lonely.stop()
    with closing(sqlite3.connect(lonely.directory / "state/files.sqlite")) as database, database:
        database.execute("DELETE FROM secret_paths")
    lonely.start()
    assert set(seen_by_token(lonely).split()) == {b"public1", b"public2"}
    files.put("/bom", MARKER + b" without the line")
    files.rename("/agents", "/former")
    assert set(seen_by_token(lonely).split()) == {b"public1", b"public2"}


def random_step(random, paths):
    path = random.choice(paths)
    to = random.choice([random.choice(paths), f"{random.choice(paths)}/x", f"/{random.choice('xyz')}"])
    paths += [to + below.removeprefix(path) for below in paths if below.startswith(path)]
    steps = [
        *[{"do": "rename", "path": path, "to": to}] * 5,
        {"do": "rights", "path": path, "group": "staff"},
        {"do": "put", "path": path, "data": b"other"},
        {"do": "directory", "path": to, "may_exist": True},
        {"do": "remove", "path": path, "whole": True},
    ]
    return random.choice(steps)


@pytest.mark.parametrize("seed", [0, 1, *slow(*range(2, 30))])
def test_no_changes_reveal_a_secret(lonely, files, seed):
    random = Random(seed)
    for path in ("/app", "/app/vault", "/app/vault/sub"):
        files.make_directory(path)
    for number, path in enumerate(["/app/vault/a", "/app/vault/sub/b", "/app/key", "/agents/db"] * 2):
        files.put("/temporary", MARKER + bytes([number]), mode=0o600)
        files.rename("/temporary", path)
    files.set_secret("/app/vault")
    files.set_secret("/app/key")
    files.put("/copy", files.get("/app/vault/a").data)
    with as_token(lonely) as token:
        for number in range(40):
            paths = [entry.path for entry in files.list("/", whole=True)] or ["/x"]
            with suppress(Refused):
                random.choice([files, token]).change([random_step(random, paths) for _ in range(random.randint(1, 3))])
            if number % 10 == 0:
                assert MARKER not in seen_by_token(lonely)
    restart(lonely)
    assert MARKER not in seen_by_token(lonely)


def test_only_a_local_user_ends_secrecy_and_the_past_stays_secret(lonely, files):
    version = files.put("/key", MARKER, secret=True)
    entry = files.stat("/key")
    assert (entry.version, entry.mode, entry.group, entry.secret) == (version, 0o600, "root", True)
    files.put("/key", b"public")
    files.get("/key")
    with as_token(lonely) as token, pytest.raises(Refused, match="only a user on a node"):
        token.set_secret("/key", False)
    assert main(["files", "secret", "--off", "/key"]) == 0
    files.put("/key", b"public")
    assert set(seen_by_token(lonely).split()) == {b"public"}
    files.put("/agents/db", b"", mode=0o600)
    with pytest.raises(Refused, match="would stay secret"):
        files.set_secret("/agents/db", False)


def test_the_group_keeps_its_permissions(files):
    files.change([{"do": "put", "path": "/key", "data": b"1", "mode": 0o660, "group": "staff", "secret": True}])
    put = {"do": "put", "path": "/key", "data": b"2"}
    files.change([put], caller=("alice", "alice", "staff"))
    with pytest.raises(Refused, match="may not change"):
        files.change([put], caller=("bob", "bob"))


def test_backups_and_restores_keep_the_attribute(lonely, files, tmp_path):
    files.make_directory("/app")
    version = files.put("/app/key", MARKER, secret=True)
    archive = str(tmp_path / "files.tar")
    assert main(["files", "backup", archive]) == 0
    with tarfile.open(archive) as members:
        assert {member.gname for member in members} == {"root"}
    files.remove("/app", whole=True)
    assert main(["files", "import", "--replace", archive]) == 0
    assert files.stat("/app/key").secret
    files.remove("/app", whole=True)
    assert main(["files", "restore", "/app/key", "--version", str(version)]) == 0
    assert files.stat("/app/key").secret
    assert MARKER not in seen_by_token(lonely)


def test_an_unencrypted_ring_refuses_new_secrets_and_reports_the_others(tmp_path):
    with LonelyFiles(tmp_path) as lonely, open_files(lonely.socket) as files:
        with pytest.raises(Refused, match="encrypted ring"):
            files.put("/key", MARKER, secret=True)
        files.make_directory("/agents", mode=0o700)
        assert not files.status()["exposes_secrets"]
        files.put("/agents/db.ocf", MARKER, secret=True)
        assert files.status()["exposes_secrets"]
        files.remove("/agents/db.ocf")
        assert not files.status()["exposes_secrets"]


def test_erased_versions_leave_the_disk_and_others_stay(lonely, files):
    files.put("/former", MARKER * 5000)
    files.put("/former", MARKER)
    files.rename("/former", "/key")
    files.put("/.key.swp", b"swap" + MARKER)
    files.remove("/.key.swp")
    kept = files.put("/key2", b"kept")
    files.put("/key2", b"")
    files.put("/key", b"current")
    copy = Entry(9, 1, "key", FILE, 9, 0, 0o600, "root", "root", MARKER)
    lonely.store.disk.conflict_copies.add([("/key", copy)])
    assert main(["files", "erase", "/key"]) == 1
    files.set_secret("/key")
    files.old_versions("/key")
    assert len(on_disk(lonely, MARKER)) == 3
    assert main(["files", "erase", "/key"]) == 0
    files.put("/key", b"later")
    assert on_disk(lonely, MARKER) == []
    restart(lonely)
    assert files.old_content("/key2", kept) == b"kept"
    assert [files.old_content("/key", old.version) for old in files.old_versions("/key")] == [b"current"]


def test_erasing_spares_other_files_with_the_same_content(files):
    paths = {files.put("/draft", b"same"): "/draft", files.rename("/draft", "/other"): "/other"}
    files.remove("/other")
    files.put("/temporary", b"same")
    files.rename("/temporary", "/key")
    files.remove("/key")
    assert main(["files", "erase", "/key"]) == 0
    assert {old.version: old.path for old in files.old_versions("/")} == paths


def test_an_order_counts_only_in_a_directory_that_is_closed_to_others(lonely, files):
    files.make_directory(ERASURES, mode=0o777)
    order = Erasure("/key", files.barrier())
    files.put(order.file, order.encode())
    assert Eraser(lonely.store)._new_orders() == []


def test_a_token_cannot_confirm_a_guess(lonely, files):
    files.put("/key", b"right", secret=True)
    with as_token(lonely) as token:
        for guess in (b"wrong", b"right"):
            version = token.put("/guess", guess)
            token.rename("/guess", "/moved")
            token.remove("/moved")
            assert token.old_content("/guess", version) == guess
            token.put("/key", guess)
            records = token.call(requests.history(0)).entries
            assert token.call(requests.history_contents(records)).count(guess) == 1
            assert [record.same_as for record in records if record.name == "key"] == [0]


@pytest.mark.parametrize(
    "pruned", ["old WHERE 0", "history", "history WHERE name = 'key'", "old WHERE path = '/key'", "old"]
)
def test_a_temporary_file_stays_secret_whatever_is_pruned(lonely, files, pruned):
    for content in (MARKER, b"second"):
        files.put("/temporary", content)
        files.rename("/temporary", "/key")
    files.set_secret("/key")
    lonely.stop()
    with closing(sqlite3.connect(lonely.directory / "state/files.sqlite")) as database, database:
        database.execute(f"DELETE FROM {pruned}")
    lonely.start()
    assert seen_by_token(lonely) == b""


def test_a_store_that_has_not_seen_the_mark_does_not_drop_it(files, monkeypatch):
    files.make_directory("/vault")
    for path in ("/a", "/b", "/vault/c", "/temporary"):
        files.put(path, path.encode())
    for path in ("/a", "/b", "/vault"):
        files.set_secret(path)
    monkeypatch.setattr(interface, "is_plain_write", lambda *_: True)
    files.change([{"do": "rights", "path": "/a", "group": "staff"}])
    files.rename("/temporary", "/b")
    files.rename("/vault/c", "/c")
    assert [files.stat(path).secret for path in ("/a", "/b", "/c")] == [True] * 3
    assert files.stat("/a").group == "staff"


@pytest.mark.parametrize("how", [{"secret": True}, {"group": "totemd-operator:secret"}])
def test_tokens_cannot_mark_beyond_their_role(lonely, files, how):
    files.change([{"do": "put", "path": "/own", "data": b"", "owner": "totemd-operator", "group": "totemd-operator"}])
    with as_token(lonely) as token, pytest.raises(Refused, match="web service needs it"):
        token.change([{"do": "rights", "path": "/", **how}])
    lonely.daemon.on("authenticate", ADMIN | {"role": "operator"})
    with as_token(lonely) as token, pytest.raises(Refused, match="whether a file is secret"):
        token.change([{"do": "rights", "path": "/own", **how}])


def test_a_restored_secret_in_private_is_secret(files):
    files.make_directory("/private", may_exist=True)
    version = files.put("/private/key", MARKER, secret=True)
    files.remove("/private/key")
    assert main(["files", "restore", "/private/key", "--version", str(version)]) == 0
    assert files.stat("/private/key").secret


def test_the_web_service_reads_no_secret(lonely, files, monkeypatch):
    files.put("/key", MARKER, mode=0o644, secret=True)
    monkeypatch.setattr(interface, "with_marked_groups", lambda _: Caller(WEB_USER, (WEB_USER,)))
    with open_files(lonely.socket) as web, pytest.raises(Refused, match="may read this secret"):
        web.get("/key")


def test_what_other_users_have_is_not_secret_by_itself(files):
    files.put("/key", MARKER, secret=True)
    files.change([{"do": "put", "path": "/guess", "data": files.get("/key").data, "owner": "alice"}])
    files.change([{"do": "put", "path": "/agents/shared", "data": b"1", "mode": 0o640, "group": "staff"}])
    assert not files.stat("/guess").secret
    assert not files.stat("/agents/shared").secret
