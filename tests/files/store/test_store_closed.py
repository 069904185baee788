"""FIL-48: the passwords in definitions reach no other user, whatever modes are stored."""

from contextlib import suppress
from types import SimpleNamespace

import pytest

from lonely_files import LonelyFiles
from totemd.admin.files import archives
from totemd.admin.files.paths import unreadable_directories as unreadable
from totemd.cli.ctl import main
from totemd.client import open_files
from totemd.client.api_tokens import authenticate
from totemd.client.errors import Refused
from totemd.client.requests import Request
from totemd.documents import InvalidDocument, decode, encode
from totemd.files.core.rights import Caller
from totemd.files.mount.calls import StoreCalls
from totemd.files.mount.entries import Entries
from totemd.files.store import server
from totemd.files.store.admission import ONCALL_GROUP
from totemd.firewall.endpoints import endpoints
from totemd.ha.core.model.definitions import Definition, Resources, Supervision
from totemd.ha.core.model.paths import DEFINITIONS, ROOT
from totemd.ha.core.model.public import public_content, public_definition

pytestmark = pytest.mark.realtime

PASSWORD = "example-7c1e"
WEB = Definition(
    Resources(("web.service",), check=f"http://192.0.2.1/up?token={PASSWORD}"),
    supervision=Supervision(f"PGPASSWORD={PASSWORD} psql"),
)
FILES = {
    f"{DEFINITIONS}/web": encode(WEB),
    f"{DEFINITIONS}/db": encode(Definition(Resources(("db.service",)), follow=f"http://localhost/?{PASSWORD}")),
    f"{DEFINITIONS}/broken": encode(WEB)[:-5],
    "/guests/app.podman": f"--env=PASSWORD={PASSWORD}\n--publish=8080:80\napp".encode(),
    "/agents/db.ocf": f"options={PASSWORD}".encode(),
}


@pytest.fixture
def lonely(tmp_path):
    with LonelyFiles(tmp_path, sealed=True) as lonely, open_files(lonely.socket) as files:
        lonely.daemon.on("history_note", {})
        for directory in (ROOT, DEFINITIONS, "/guests", "/agents"):
            files.make_directory(directory, mode=0o755)
        for path, data in FILES.items():
            files.put(path, data, mode=0o644)
        yield lonely


def client_of(who, lonely, monkeypatch):
    if who == "nobody":
        # A local group is no token's role.
        monkeypatch.setattr(server, "caller_with", lambda *_: Caller("nobody", ("nogroup", ONCALL_GROUP)))
        monkeypatch.setattr(server, "is_privileged", lambda _: False)
        return open_files(lonely.socket)
    token = {"name": "ci", "role": who, "state": "valid", "created": 1, "expires": None, "session": False}
    lonely.daemon.on("authenticate", token)
    files = open_files(lonely.socket)
    files.call(authenticate("x"))
    return files


def revealed(files):
    """Return the paths whose password some request gives away."""
    entries = list(files.read_tree("/").entries)
    for entry in files.list("/", whole=True):
        with suppress(Refused):
            entries.append(files.get(entry.path))
        with suppress(Refused):
            entries.append(files.get(entry.ident))
        with suppress(Refused):
            entries += files.read_tree(entry.path).entries
    return {entry.path for entry in entries if PASSWORD.encode() in (entry.data or b"")}


@pytest.mark.parametrize("who", ["nobody", "viewer", "operator"])
def test_other_users_get_only_the_public_form(lonely, monkeypatch, who):
    with open_files(lonely.socket) as files:
        stored = decode(Definition, files.get(f"{DEFINITIONS}/web").data)
    with client_of(who, lonely, monkeypatch) as files:
        assert revealed(files) == set()
        assert decode(Definition, files.get(f"{DEFINITIONS}/web").data) == public_definition(stored)


@pytest.mark.parametrize(("role", "top"), [("oncall", DEFINITIONS), ("admin", "/")])
def test_tokens_read_what_they_must_write_back(lonely, monkeypatch, role, top):
    with client_of(role, lonely, monkeypatch) as files:
        assert revealed(files) == {path for path in FILES if path.startswith(top)}


@pytest.mark.parametrize(("who", "mode"), [("nobody", 0o755), ("viewer", 0o700)])
def test_other_users_find_the_same_ports_of_a_container_as_root(lonely, monkeypatch, who, mode):
    snapshot = SimpleNamespace(
        definitions={"app": Definition(Resources(("ha-podman@app.service",)))},
        owners={"app": SimpleNamespace(state="running", owner=SimpleNamespace(instance="a", nodeid=1))},
        fitness={},
    )
    nodes = [SimpleNamespace(nodeid=1, state="member")]
    with open_files(lonely.socket) as files:
        files.set_rights("/guests", mode=mode)
        for_root = list(endpoints(files, nodes, snapshot))
    assert [(one.port, one.inner_port) for one in for_root] == [(8080, 80)]
    with client_of(who, lonely, monkeypatch) as files:
        assert list(endpoints(files, nodes, snapshot)) == for_root


def test_only_the_definition_of_a_container_gives_its_ports(lonely, monkeypatch):
    others = ("/private/app.podman", "/guests/app.qemu")
    with open_files(lonely.socket) as files:
        for path in others:
            files.put(path, b"--publish=8080:80")
        files.put("/guests/binary.podman", b"\xff")
        files.make_directory("/guests/directory.podman")
    with client_of("nobody", lonely, monkeypatch) as files:
        for path in (*others, "/guests/binary.podman", "/guests/directory.podman", "/guests/../private/app.podman", ""):
            with pytest.raises(Refused) as caught:
                files.call(Request("files_ports", {"path": path}, repr))
            assert caught.value.code == "invalid"


def test_the_mount_gets_the_contents_with_modes_that_keep_other_users_out(lonely):
    entries = Entries(StoreCalls(str(lonely.socket)))
    with open_files(lonely.socket) as files:
        for path in FILES:
            entry, content = entries.content(files.stat(path).ident)
            assert (entry.mode, entries.fetch(entry.ident).mode, content) == (0o600, 0o600, files.get(path).data)


def test_the_mount_passes_secrecy_on_without_changing_a_mode(lonely):
    with open_files(lonely.socket) as files:
        files.put("/swap", b"", mode=0o644)
        StoreCalls(str(lonely.socket)).change({"do": "put", "path": "/swap", "data": b"x", "secret": True})
        assert (files.stat("/swap").mode, files.stat("/swap").secret) == (0o644, True)


def test_the_public_form_cannot_replace_a_definition(lonely):
    with open_files(lonely.socket) as files, pytest.raises(Refused, match="a copy that root has made"):
        files.put(f"{DEFINITIONS}/web", encode(public_definition(WEB)))


@pytest.mark.parametrize("closed", ["/guests/app.podman", f"{DEFINITIONS}/web", "/directory"])
def test_an_incomplete_backup_fails_and_replaces_no_archive(lonely, monkeypatch, tmp_path, capsys, closed):
    def backup(name):
        return main(["files", "backup", "--socket", str(lonely.socket), str(tmp_path / name)])

    with open_files(lonely.socket) as files:
        # Otherwise every backup of another user would be incomplete.
        monkeypatch.setattr(archives, "unreadable_directories", lambda *given: set(unreadable(*given)) - {"/private"})
        for path in FILES.keys() - {closed}:
            files.remove(path)
        files.make_directory("/directory", mode=0o700 if closed == "/directory" else 0o755)
    assert backup("all.tar") == 0
    complete = (tmp_path / "all.tar").read_bytes()
    with client_of("nobody", lonely, monkeypatch):
        assert backup("all.tar") == 1
        assert "refusing to replace the archive" in capsys.readouterr().err
        assert (tmp_path / "all.tar").read_bytes() == complete
        assert backup("new.tar") == 1
        assert PASSWORD.encode() not in (tmp_path / "new.tar").read_bytes()


@pytest.mark.parametrize("url", [f"http://app:{PASSWORD}@localhost/", f"htp://localhost/?{PASSWORD}"])
def test_an_invalid_check_gives_its_password_neither_to_a_message_nor_to_the_public_form(url):
    data = encode(WEB).replace(WEB.resources.check.encode(), url.encode())
    with pytest.raises(InvalidDocument, match="invalid check") as caught:
        decode(Definition, data)
    assert PASSWORD not in f"{caught.value} {public_content(data)}"


def test_a_definition_with_an_invalid_command_is_invalid_for_other_users_too():
    data = encode(WEB).replace(b"psql", rb"psql\n")
    for seen in (data, public_content(data)):
        with pytest.raises(InvalidDocument):
            decode(Definition, seen)
