"""`totemctl web enable` on a cluster on loopback, as curl and openssl see it."""

import json
import socket
import subprocess
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from certificate_samples import certbot, fingerprint, issue, openssl, served
from totemd.cli import ctl
from totemd.client import Refused, blocking, open_files
from totemd.client.api_tokens import authenticate
from totemd.client.requests import Request
from totemd.documents import encode
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.host.web.authority import Authority
from totemd.host.web.settings import AUTHORITY, KEY, ROOT, SESSIONS, SETTINGS
from totemd.web.logins import PER_USER_MAX
from totemd.web.remote.cluster import STATE_FILE
from totemd_lab.loopback import LoopbackCluster
from totemd_lab.waiting import wait_for
from web_service import web_service

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.forked]


def curl(url, *words):
    """Return the HTTP status, 0 if there is none, and the body."""
    command = ["curl", "-sS", "--noproxy", "*", "--max-time", "30", "-w", "\n%{http_code}", *map(str, words), url]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    body, _, status = done.stdout.rpartition("\n")
    return int(status), body + done.stderr


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        return listening.getsockname()[1]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("remote")
    with LoopbackCluster(directory) as lab:
        nodes = lab.form("hake", "ling", "tope")
        with blocking.connect(nodes[0].socket) as client:
            # A busy test host must not cause evictions.
            assert client.config_propose(client.config_show().text.replace("token: 1000", "token: 10000")).accepted
            tokens = {role: client.token_create(role, role) for role in ("viewer", "operator", "admin")}
        replicas = lab.start_stores()
        yield SimpleNamespace(nodes=nodes, stores=replicas, tokens=tokens, port=free_port(), ca=directory / "ca.crt")


@pytest.fixture
def site(cluster, tmp_path, capsys, monkeypatch):
    """The cluster with remote access enabled, and no web service yet."""
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(cluster.stores[0].socket))
    with ExitStack() as opened:

        def totemctl(*words, status=0):
            assert ctl.main([f"--socket={cluster.nodes[0].socket}", "--json", *words]) == status, capsys.readouterr()
            return json.loads(capsys.readouterr().out or "{}")

        def serve(index, *options):
            node, directory = cluster.nodes[index], tmp_path / f"web{index}"
            directory.mkdir(exist_ok=True)
            options = options or (f"--listen={node.address}", f"--port={cluster.port}")
            running = opened.enter_context(ExitStack())
            web = running.enter_context(
                web_service(directory, node.socket, cluster.stores[index].socket, options=options)
            )
            web.stop = running.close
            return web

        def ask(index, path, *words, host=None, ca=cluster.ca):
            address = cluster.nodes[index].address
            origin = f"https://{host or address}:{cluster.port}"
            options = ("--cacert", ca, "--connect-to", f"::{address}:", "-H", f"Origin: {origin}")
            return curl(origin + path, *options, *words)

        enabled = totemctl("web", "enable", "--new-authority", f"--port={cluster.port}", "--name=", "--timeout=0")
        cluster.ca.write_text(enabled["certificate"])
        for store in cluster.stores:
            with open_files(store.socket) as files:
                files.barrier()
        files = opened.enter_context(open_files())
        yield SimpleNamespace(**vars(cluster), totemctl=totemctl, serve=serve, ask=ask, files=files, enabled=enabled)


@contextmanager
def unreachable(store):
    parked = store.socket.rename(store.socket.with_name("parked"))
    try:
        yield
    finally:
        parked.rename(store.socket)


def trusted(site, index, host=None, **options):
    wait_for(f"curl trusts {host or index}", lambda: site.ask(index, "/", host=host, **options)[0] == 200, 30)


def test_all_nodes_have_certificates_for_their_names_and_the_floating_addresses(site, tmp_path):
    for index in range(3):
        site.serve(index)
    again = site.totemctl("web", "enable")
    assert (again["changed"], again["authority"], again["warnings"]) == (False, "kept", [])
    assert again["fingerprint"] == fingerprint(site.files.get(AUTHORITY).data)
    assert again["nodes"] == [
        {"name": node.name, "link": f"https://{node.address}:{site.port}/", "state": "ready"} for node in site.nodes
    ]
    definition = encode(Definition(Resources(addresses=("192.168.7.9/24", "fd00::9/64", "203.0.114.9/24"))))
    for path in (DEFINITIONS.rpartition("/")[0], DEFINITIONS):
        site.files.make_directory(path, may_exist=True)
    site.files.put(f"{DEFINITIONS}/later", definition)
    for index, node in enumerate(site.nodes):
        for host in (node.name, "192.168.7.9", "[fd00::9]"):
            trusted(site, index, host)
    assert site.ask(0, "/", host="ling")[0] == site.ask(0, "/", host="203.0.114.9")[0] == 0

    # A wider scope must not lock out the browsers that have the first certificate.
    wider = site.totemctl("web", "enable", "--name=Console.example.org.", "--domain=sea.example.net")
    assert wider["authority"] == "widened"
    (tmp_path / "wider.crt").write_text(wider["certificate"])
    for host in ("console.example.org", "ling.sea.example.net", "ling"):
        trusted(site, 1, host, ca=tmp_path / "wider.crt")
    assert [site.ask(1, "/", host=host)[0] for host in (None, "ling", "console.example.org")] == [200, 200, 0]

    (tmp_path / "new.crt").write_text(site.totemctl("web", "enable", "--new-authority")["certificate"])
    assert [site.ask(2, "/", ca=ca)[0] for ca in (tmp_path / "new.crt", site.ca)] == [200, 0]
    site.files.remove(f"{DEFINITIONS}/later")


def test_a_default_service_opens_and_closes_its_port(site):
    site.totemctl("web", "disable", "--timeout=0")
    web = site.serve(0, f"--port={site.port}")
    local, other = (f"http://{address}:{site.port}" for address in ("127.0.0.1", "127.0.0.77"))
    for _ in range(2):
        assert (curl(local)[0], curl(other)[0]) == (200, 0)
        site.totemctl("web", "enable", f"--port={site.port}", "--timeout=0")
        trusted(site, 0)
        assert curl(local)[0] == curl(f"http://localhost:{site.port}")[0] == 200
        status, headers = curl(f"{other}/node?id=%0d%0a", "--include")
        assert (status, f"location: https://127.0.0.77:{site.port}/node?id=%0d%0a" in headers) == (307, True)
        assert curl(other, "-H", "Host: elsewhere.example")[0] == 403
        for words in (("-d", "x"), ("--oauth2-bearer", "x")):
            status, text = curl(f"{other}/api/v1/status", *words)
            assert (status, "needs https://" in text) == (400, True)
        login = site.totemctl("web", "login", f"--socket={web.directory}/login.sock")
        assert login["link"].startswith(f"https://{site.nodes[0].address}:{site.port}/#login=")
        assert login["fingerprint"] == fingerprint(served(site.nodes[0].address, site.port))
        assert site.totemctl("web", "disable", "--timeout=0")["changed"]
        wait_for("the port is closed", lambda: curl(other)[0] == 0 and curl(local)[0] == 200, 30)
    assert not site.totemctl("web", "disable")["changed"]


def test_a_port_in_use_leaves_local_access_until_it_is_free(site):
    site.totemctl("web", "disable", "--timeout=0")
    web = site.serve(0, f"--port={site.port}")
    with socket.create_server(("127.0.0.77", site.port)):
        site.totemctl("web", "enable", f"--port={site.port}", "--timeout=0")
        wait_for("the port is reported", lambda: "already in use" in (web.directory / "web.log").read_text(), 30)
        assert curl(f"http://127.0.0.1:{site.port}")[0] == 200
    wait_for("the port is open", lambda: site.ask(1, "/", "--insecure")[0] == 200, 30)


def test_a_node_with_its_own_options_keeps_its_self_signed_certificate(site):
    site.totemctl("web", "disable", "--timeout=0")
    web = site.serve(0, "--listen=0.0.0.0", f"--port={site.port}", "--name=old.example.org")
    own = web.directory / "certificate.pem"
    assert [site.ask(0, "/", host=host, ca=own)[0] for host in (None, "old.example.org")] == [200, 200]
    assert curl(f"http://127.0.0.1:{site.port}")[0] == 307
    site.totemctl("web", "enable", f"--port={site.port}", "--timeout=0")
    trusted(site, 0)
    assert site.ask(0, "/", host="old.example.org", ca=own)[0] == 200
    assert "--listen" in site.totemctl("web", "disable", "--timeout=1")["warnings"][0]


def test_disable_waits_for_a_node_with_its_own_certificate(site, tmp_path):
    issue(tmp_path, "root")
    issue(tmp_path, "own", "root", host="hake.example.org")
    site.serve(0, f"--port={site.port}", f"--certificate={tmp_path}/own.crt", f"--key={tmp_path}/own.key")
    wait_for("the port is open", lambda: site.ask(1, "/", "--insecure")[0] == 200, 30)
    assert not site.totemctl("web", "disable").get("warnings")
    assert site.ask(1, "/", "--insecure")[0] == 0
    assert curl(f"https://127.0.0.1:{site.port}/", "--insecure")[0] == 200


def test_a_restore_to_an_earlier_time_keeps_the_new_authority(site):
    site.files.put("/note", b"before")
    # --at takes whole seconds.
    then = datetime.now().replace(microsecond=0) + timedelta(seconds=1)
    wait_for("the next second has begun", lambda: datetime.now() > then, 30)
    site.totemctl("web", "enable", "--new-authority", "--timeout=0")
    site.files.put("/note", b"after")
    wanted = [site.files.get(path).data for path in (KEY, AUTHORITY, SETTINGS)]
    assert ctl.main(["files", "restore", "/", "--at", str(then)]) == 0
    assert site.files.get("/note").data == b"before"
    assert [site.files.get(path).data for path in (KEY, AUTHORITY, SETTINGS)] == wanted


def test_an_import_brings_back_neither_a_replaced_authority_nor_remote_access(site, tmp_path, capsys):
    archive = str(tmp_path / "files.tar")
    assert ctl.main(["files", "backup", archive]) == 0
    capsys.readouterr()
    site.totemctl("web", "enable", "--new-authority", "--timeout=0")
    site.totemctl("web", "disable", "--timeout=0")
    wanted = [site.files.get(path).data for path in (KEY, AUTHORITY)]
    assert ctl.main(["files", "import", "--replace", archive]) == 0
    assert [site.files.get(path).data for path in (KEY, AUTHORITY)] == wanted
    assert SETTINGS not in [entry.path for entry in site.files.list(whole=True)]


def test_an_upload_of_a_directory_brings_back_no_replaced_authority(site, tmp_path):
    old = tmp_path / "old" / AUTHORITY.lstrip("/")
    old.parent.mkdir(parents=True)
    old.write_bytes(b"the replaced authority")
    wanted = site.files.get(AUTHORITY).data
    assert ctl.main(["files", "put", "-r", AUTHORITY.rpartition("/")[0], str(old.parent)]) == 0
    assert site.files.get(AUTHORITY).data == wanted


def test_a_session_is_valid_on_all_nodes_until_logout_or_revocation(site):
    first = site.serve(0)
    site.serve(1)

    def log_in(token):
        return json.loads(site.ask(0, "/login", "-d", token)[1])["session"]

    def statuses(session, nodes=(0, 1)):
        site.files.barrier()
        paths = ("/view/", "/api/v1/status")
        return {site.ask(index, path, "--oauth2-bearer", session)[0] for index in nodes for path in paths}

    token = site.totemctl("token", "create", "alice", "--role=admin")["token"]
    kept, ended = log_in(token), log_in(token)
    before = site.files.read_tree(SESSIONS).entries[1:]
    assert not any(token[-20:].encode() in entry.data for entry in before)
    first.stop()
    assert statuses(kept, [1]) == statuses(ended, [1]) == {200}
    site.serve(0)
    assert statuses(ended) == {200}
    assert site.ask(1, "/logout", "-XPOST", "--oauth2-bearer", ended)[0] == 204
    assert (statuses(ended), statuses(kept)) == ({401}, {200})
    left = {entry.path for entry in site.files.list(SESSIONS)}
    (gone,) = (entry for entry in before if entry.path not in left)
    site.files.put(gone.path, gone.data)
    assert statuses(ended) == {401}, "a restored file revives no session"
    late = log_in(token)
    with unreachable(site.stores[0]):
        assert site.ask(0, "/logout", "-XPOST", "--oauth2-bearer", late)[0] == 202
        assert [site.ask(0, "/view/", "--oauth2-bearer", each)[0] for each in (late, kept)] == [401, 200]
    wait_for("the logout reaches the other node", lambda: statuses(late) == {401}, 30)
    site.totemctl("token", "revoke", "alice")
    assert statuses(kept) == {401}

    many = [log_in(site.tokens["viewer"]) for _ in range(PER_USER_MAX + 1)]
    assert [statuses(each) for each in many[:2]] == [{401}, {200}]
    assert site.ask(1, "/api/v1/files/x", "-XPUT", "-d", "x", "--oauth2-bearer", many[-1])[0] == 403


def test_no_token_gets_the_key_or_changes_remote_access(site):
    site.serve(0)
    key = site.files.get(KEY)
    site.files.put("/private/copy", key.data)
    site.totemctl("web", "enable", "--new-authority", "--timeout=0")
    wait_for("it is history", lambda: key.version in [one.version for one in site.files.old_versions(KEY)], 30)
    for token in site.tokens.values():
        for path in (KEY, "/private/copy"):
            assert curl(f"http://127.0.0.1:{site.port}/api/v1/files{path}", "--oauth2-bearer", token)[0] == 403
        with open_files() as files:
            files.call(authenticate(token))
            assert not any(b"PRIVATE KEY" in (entry.data or b"") for entry in files.read_tree("/").entries)
            if token == site.tokens["admin"]:
                copied = {entry.path for entry in files.copy()}
                assert SETTINGS in copied
                assert not copied & {KEY, "/private/copy"}
            for refused in (
                lambda: files.get(key.ident),
                lambda: files.read_tree(KEY),
                lambda: files.old_content(KEY, key.version),
                lambda: files.put(KEY, b""),
                lambda: files.rename(KEY, "/private/moved"),
                lambda: files.remove("/private", whole=True),
                lambda: files.remove(SETTINGS),
                lambda: files.rename(ROOT, "/moved"),
                lambda: files.set_rights(SESSIONS, mode=0o777),
                lambda: files.call(Request("web_certificate", {"key": b"", "hosts": ["hake"]}, dict)),
            ):
                with pytest.raises(Refused) as refusal:
                    refused()
                assert refusal.value.code == "access"


def test_an_ageing_certificate_is_renewed_and_outlasts_the_store(site):
    web = site.serve(0)
    web.stop()
    saved = json.loads((web.directory / STATE_FILE).read_text())
    public = load_pem_private_key(saved["key"].encode(), None).public_key()
    public = public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    old = Authority.decode(site.files.get(KEY).data).issue(public, saved["hosts"], datetime.now(UTC) - timedelta(11))
    (web.directory / STATE_FILE).write_text(json.dumps({**saved, "certificates": [old.decode()]}))
    with unreachable(site.stores[0]):
        site.serve(0)
        assert served("127.0.0.1", site.port) == old
        session = json.loads(site.ask(0, "/login", "-d", site.tokens["viewer"])[1])["session"]
        assert site.ask(0, "/api/v1/status", "--oauth2-bearer", session)[0] == 200
    wait_for("the certificate is renewed", lambda: served("127.0.0.1", site.port) != old, 30)
    openssl("x509", "-checkend", 29 * 86400, text=served("127.0.0.1", site.port))
    trusted(site, 0)


@pytest.mark.parametrize("option", ["--name=https://x", "--name=x:1", "--name=*.x", "--domain=10.0.0.1", "--port=443"])
def test_invalid_options_change_nothing(site, option):
    version = site.files.stat(SETTINGS).version
    site.totemctl("web", "enable", option, status=64)
    assert site.files.stat(SETTINGS).version == version


def test_a_renewal_of_lets_encrypt_files_is_picked_up(site, tmp_path):
    issue(tmp_path, "root")
    _, middle = issue(tmp_path, "middle", "root")
    old, new = (issue(tmp_path, kind, "middle", kind=kind, host="hake.example.org") for kind in ("rsa", "ec"))
    live = certbot(tmp_path, 1, old[0], old[1] + middle)
    web = site.serve(0, f"--port={site.port}", f"--certificate={live}/fullchain.pem", f"--key={live}/privkey.pem")
    login = site.totemctl("web", "login", f"--socket={web.directory}/login.sock")
    assert login["fingerprint"] == fingerprint(old[1])
    assert login["link"].startswith("https://hake.example.org:")
    certbot(tmp_path, 2, new[0], old[1] + middle)
    wait_for("the mismatch is logged", lambda: "does not belong" in (web.directory / "web.log").read_text(), 30)
    assert served("127.0.0.1", site.port) == old[1]
    certbot(tmp_path, 3, new[0], new[1] + middle)
    wait_for("the new certificate is served", lambda: served("127.0.0.1", site.port) == new[1], 30)
    trusted(site, 0, "hake.example.org", ca=tmp_path / "root.crt")
