"""The HTTP API on a real cluster. The web service runs as the daemons' user, so only the tokens restrict it."""

import io
import json
import os
import re
import socket
import subprocess
import sys
import tarfile
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import quote

import pytest
from web_cluster import service_runners, web_cluster

from totemd.admin.session import Session
from totemd.cli import ctl
from totemd.client import blocking, open_files, requests
from totemd.client.errors import Refused
from totemd.ha.admin.defining import Proposal
from totemd.ha.admin.operations import Admin
from totemd.ha.core.model.paths import DEFINITIONS, LOGS, ROOT
from totemd.limits import API_ROLES
from totemd.web.api import limits
from totemd.web.api.server import OPERATIONS
from totemd_lab.waiting import wait_for

pytestmark = [pytest.mark.realtime, pytest.mark.long, pytest.mark.forked]

BODIES = {
    "/configuration/links": {"addresses": {}},
    "/configuration/settings/7": {"value": "1"},
    "/pause": {"seconds": 1},
    "/configuration": {"text": "x"},
    "/configuration/validate": {"text": "x"},
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with web_cluster(tmp_path_factory.mktemp("api"), "hake", "ling") as cluster:
        cluster.api("PUT", "/directories/d?owner=totemd-operator")
        yield cluster


@pytest.fixture
def api(cluster):
    return cluster.api


def call(api, operation, role, status):
    """Send a well-formed request for `operation`."""
    path = re.sub(r"\{.*?\}", "7", operation.path)
    query = "&".join(f"{each.name}=1" for each in operation.parameters if each.location == "query" and each.required)
    return api(operation.method, f"{path}?{query}", BODIES.get(path), role=role, status=status, If_Match="1")


def events(response):
    """Yield the fields of each server-sent event, for at most a minute of keep-alive comments."""
    fields, comments = {}, 0
    while comments < 6 and (line := response.readline().decode()):
        name, _, value = line.strip().partition(": ")
        comments += line.startswith(":")
        if name:
            fields[name] = json.loads(value) if name == "data" else value
        elif fields:
            yield fields
            fields = {}


def session(cluster, capsys, *options):
    assert ctl.main(["web", "login", "--json", f"--socket={cluster.web.directory}/login.sock", *options]) == 0
    link = json.loads(capsys.readouterr().out)["link"].partition("#login=")[2]
    return cluster.web.ask("POST", "/login", "", link, Origin=cluster.web.url).body["session"]


@pytest.mark.gate
@pytest.mark.slow
def test_every_operation_needs_a_token_with_its_role(cluster, api, capsys):
    read_only = session(cluster, capsys)
    for operation in OPERATIONS:
        for invalid in ("", cluster.tokens["admin"][:-4] + "AAAA"):
            assert call(api, operation, invalid, 401).headers["WWW-Authenticate"] == "Bearer"
        lower = API_ROLES[: API_ROLES.index(operation.role)]
        for role in (*lower, read_only) if lower else ():
            refusal = call(api, operation, role, 403).body
            assert refusal["code"] == "access"
            assert role == read_only or f"'the-{role}' has the role {role}, but" in refusal["error"], operation.path
        if operation.method == "GET" and "{" not in operation.path:
            api("HEAD", operation.path, role=operation.role)


def test_a_login_link_can_carry_a_role(cluster, api, capsys, monkeypatch):
    monkeypatch.setenv("TOTEMD_SOCKET", str(cluster.nodes[0].socket))
    monkeypatch.setenv("SUDO_USER", "deploy")
    secret = session(cluster, capsys, "--role=operator")
    assert api("GET", "/whoami", role=secret).body == {"name": "web-deploy", "role": "operator"}
    api("PUT", "/files/d/by-link", b"x", role=secret)
    api("GET", "/tickets", role=secret, status=403)


@pytest.mark.parametrize("name", ["plain", "a b?c#d%2F", "größe", "<b>.html"])
def test_files_are_written_conditionally_and_restored(cluster, api, name):
    path, data = f"/d/{quote(name)}", bytes(range(256))
    first = api("PUT", f"/files{path}?mode=640", data, role="operator", If_None_Match="*").headers["ETag"]
    api("PUT", f"/files{path}", b"lost", status=412, If_None_Match="*")
    read = api("GET", f"/files{path}")
    assert (read.body, read.headers["ETag"], read.headers["Content-Type"]) == (data, first, "application/octet-stream")
    api("GET", f"/files{path}", role="viewer", status=403)
    second = api("PUT", f"/files{path}", b"new", If_Match=first).headers["ETag"]
    api("PUT", f"/files{path}", b"lost", status=412, If_Match=first)
    api("DELETE", f"/files{path}", status=412, If_Match=first)
    api("DELETE", f"/files{path}", If_Match=second)
    api("GET", f"/files{path}", status=404)
    wait_for("both versions are kept", lambda: len(api("GET", f"/file-versions{path}").body) == 2, 30)
    api("POST", f"/file-versions{path}?version={first[1:-1]}")
    with open_files(cluster.stores[1].socket) as other:
        other.barrier()
        assert (other.get(f"/d/{name}").data, other.stat(f"/d/{name}").mode) == (data, 0o640)


def test_a_file_is_restored_with_its_deleted_directories(api):
    api("PUT", "/directories/gone")
    api("PUT", "/directories/gone?mode=700&owner=app")
    api("PUT", "/directories/gone/deep")
    version = api("PUT", "/files/gone/deep/f", b"back").body["version"]
    wait_for("the file is stored", lambda: api("GET", "/replicas").body["committed"] >= version, 30)
    api("DELETE", "/files/gone?recursive=true")
    wait_for("the deleted file is kept", lambda: api("GET", "/file-versions/gone/deep/f").body, 30)
    api("POST", f"/file-versions/gone/deep/f?version={version}", If_Match="0")
    api("POST", f"/file-versions/gone/deep/f?version={version}", If_Match="0", status=412)
    assert api("GET", "/files/gone/deep/f").body == b"back"
    (gone,) = [each for each in api("GET", "/files").body["entries"] if each["path"] == "/gone"]
    assert (gone["mode"], gone["owner"]) == (0o700, "app")


def test_viewers_read_consistently_and_see_leases(cluster, api, capsys):
    logged_in = session(cluster, capsys)
    old = api("PUT", "/files/d/leased", b"permanent").body["version"]
    api("DELETE", "/files/d/leased")
    wait_for("the deleted file is kept", lambda: api("GET", "/file-versions/d/leased").body, 30)
    with open_files(cluster.stores[1].socket) as other, other.lock("registered") as lock:
        version = other.put("/d/leased", b"here", lease=("registered", lock.token))
        assert api("GET", "/files/d/leased?consistent=true", role="viewer").body == b"here"
        assert api("HEAD", "/files/d/leased?consistent=true", role="viewer").headers["ETag"] == f'"{version}"'
        entries = api("GET", "/files?path=/d&consistent=true", role="viewer").body["entries"]
        assert {one["path"]: one["lease"] for one in entries if one["lease"]} == {"/d/leased": lock.token}
        assert lock.token in [one["token"] for one in api("GET", "/locks?consistent=true", role="viewer").body["locks"]]
        for path, shown in (("/d/leased", f"token {lock.token} "), ("/d", ">leased</span>")):
            assert shown in str(cluster.web.ask("GET", f"/view/files?path={path}", logged_in).body)
        assert api("POST", f"/file-versions/d/leased?version={old}", status=409).body["code"] == "leased"
    api("GET", "/files/d/leased?consistent=true", status=404)
    api("GET", "/files?consistent=perhaps", status=400)


@pytest.mark.slow
def test_reads_fail_while_the_other_replica_is_away(cluster, api):
    api("PUT", "/files/d/lonely", b"x")
    cluster.stores[1].stop()
    try:
        wait_for("the majority is lost", lambda: not cluster.stores[0].is_writable(), 30)
        for path in ("/files/d/lonely", "/files", "/locks"):
            assert "allow_stale=true" in api("GET", path, role="viewer", status=503).body["error"]
            assert api("GET", f"{path}?allow_stale=true", role="viewer").headers["Totemd-Stale"] == "no_majority"
            api("GET", f"{path}?consistent=true", role="viewer", status=503)
        logged_in = cluster.web.ask("POST", "/login", "", cluster.tokens["viewer"], Origin=cluster.web.url).body[
            "session"
        ]
        for page in ("/view/files?path=/d", "/view/locks?after="):
            assert "stale=1" in str(cluster.web.ask("GET", page, logged_in).body)
            assert "data may be outdated" in str(cluster.web.ask("GET", f"{page}&stale=1", logged_in).body)
        assert "lonely" not in str(cluster.web.ask("GET", "/view/files?path=/d", logged_in).body)
    finally:
        cluster.stores[1].start()
        wait_for("the replica is back", lambda: all(store.is_writable() for store in cluster.stores), 60)


def test_a_waiter_that_disconnects_leaves_the_queue(cluster, api):
    def waiting():
        return next(lock["waiting"] for lock in api("GET", "/locks").body["locks"] if lock["name"] == "queue")

    token = api("POST", "/locks/queue", {"lease_ms": 600_000}).body["token"]
    with closing(HTTPConnection("127.0.0.1", cluster.web.port)) as waiter:
        waiter.request(
            "POST", "/api/v1/locks/queue", '{"wait_s": 60}', {"Authorization": f"Bearer {cluster.tokens['admin']}"}
        )
        wait_for("the request waits", waiting, 30)
    wait_for("the request is withdrawn", lambda: not waiting(), 30)
    api("DELETE", f"/locks/queue?token={token}", status=204)


def test_writes_are_attributed_and_secrets_are_for_admins(cluster, api):
    api("PUT", "/files/d/audited", b"", role="operator")
    api("PUT", "/files/private/hidden-name", b"secret")
    for method, path in (("GET", "/files/private/hidden-name"), ("PUT", "/files/private/x"), ("PUT", "/files/x")):
        api(method, path, role="operator", status=403)
    with blocking.connect(cluster.nodes[1].socket) as other:
        for path in ("/d/audited", "/private"):
            wait_for("the write is recorded", lambda path=path: path in str(other.history(kinds="token_write")), 30)
        texts = "\n".join(event.text for event in other.history(kinds="token_write"))
    assert "token the-operator: write /d/audited" in texts
    assert "hidden-name" not in texts
    assert "/x" not in texts


def test_token_commands(cluster, api, capsys):
    def run(*words, status=0):
        assert ctl.main([f"--socket={cluster.nodes[0].socket}", "token", *words]) == status
        return capsys.readouterr()

    token = run("create", "cron", "--ttl=90d").out.strip()
    assert api("GET", "/whoami", role=token).body == {"name": "cron", "role": "viewer"}
    stored = b"".join(file.read_bytes() for file in cluster.nodes[0].state.glob("*token*_1"))
    assert stored
    assert token[-64:].encode() not in stored
    assert "exists" in run("create", "cron", status=1).err
    assert "letters" in run("create", "a b", status=1).err
    run("revoke", "cron")
    assert re.search(r"cron +viewer +revoked", run("list").out)
    assert "revoked" in api("GET", "/whoami", role=token, status=401).body["error"]


def test_bad_requests_change_nothing(cluster, api):
    api("PUT", "/files/kept", b"x" * limits.FILE_BYTES_MAX)
    api("PUT", "/files/kept", b"y" * (limits.FILE_BYTES_MAX + 1), status=413)
    for target in ("kept?mode=9", "kept?mdoe=600", "kept?mode=600&mode=644", "kept%FF"):
        api("PUT", f"/files/{target}", b"y", status=400)
    api("PUT", "/files/kept", b"y", status=400, If_Match="")
    api("PUT", "/files/kept", b"y", status=403, Origin="http://other.example")
    api("PUT", "/files/kept", b"y", status=403, Host="other.example")
    with socket.create_connection(("127.0.0.1", cluster.web.port), 60) as cut_short:
        head = f"Host: localhost\r\nAuthorization: Bearer {cluster.tokens['admin']}\r\nContent-Length: 9"
        cut_short.sendall(f"PUT /api/v1/files/kept HTTP/1.1\r\n{head}\r\n\r\nhalf".encode())
        cut_short.shutdown(socket.SHUT_WR)
        cut_short.recv(1000)
    api("PUT", "/files/later", b"")
    assert api("GET", "/files/kept").body == b"x" * limits.FILE_BYTES_MAX


def test_a_lock_outlives_its_request(api):
    token = api("POST", "/locks/jobs/backup", {"lease_ms": 600_000}, role="operator").body["token"]
    assert api("POST", "/locks/jobs/backup", status=409).body["code"] == "locked"
    assert [lock["token"] for lock in api("GET", "/locks", role="operator").body["locks"]] == [token]
    api("PUT", f"/locks/jobs/backup?token={token + 1}", status=409)
    api("PUT", f"/locks/jobs/backup?token={token}", role="operator")
    api("DELETE", f"/locks/jobs/backup?token={token}", role="operator", status=204)
    assert api("POST", "/locks/jobs/backup").body["token"] > token


@pytest.mark.slow
def test_a_configuration_change_is_validated_and_attributed(cluster, api):
    active = api("GET", "/configuration")
    text = active.body["text"].replace("token: 10000", "token: 11000")
    invalid = {"text": text.replace("11000", "many")}
    assert "many" in api("POST", "/configuration/validate", invalid).body["problem"]
    checked = api("POST", "/configuration/validate", {"text": text}, role="operator").body
    assert checked["valid"]
    assert re.search(r"^\+\s*token: 11000$", checked["diff"], re.MULTILINE)
    api("PUT", "/configuration", {"text": text}, status=400)
    api("PUT", "/configuration", {"text": text, "comment": "slower"}, If_Match=active.headers["ETag"])
    api("PUT", "/configuration", {"text": text}, status=412, If_Match=active.headers["ETag"])
    api("POST", f"/configuration/versions/{active.body['version']}/rollback")
    assert "token: 10000" in api("GET", "/configuration").body["text"]
    with blocking.connect(cluster.nodes[1].socket) as other:
        assert "the-admin" in next(entry.who for entry in other.config_history() if entry.what == "slower")


def test_streams_resume_and_end_when_the_token_is_revoked(cluster, api):
    with blocking.connect(cluster.nodes[1].socket) as other, ExitStack() as opened:
        token = other.token_create("watcher", "viewer")
        wait_for("the token is valid", lambda: api("GET", "/whoami", role=token, status=None).status == 200, 30)
        paths, positions = ("/api/v1/history/stream", "/api/v1/file-changes?path=/watched"), []
        for path in paths:
            with cluster.web.open("GET", path, token) as response:
                positions.append(next(events(response))["id"])
        missed = api("PUT", "/files/watched", b"1").body["version"]
        other.call(requests.history_note("file_rescued", "missed"))
        history, changes = (
            (
                each
                for each in events(opened.enter_context(cluster.web.open("GET", path, token, Last_Event_ID=position)))
                if "data" in each
            )
            for path, position in zip(paths, positions, strict=True)
        )
        live = api("PUT", "/files/watched", b"2").body["version"]
        other.call(requests.history_note("file_rescued", "live"))
        assert [next(changes)["data"]["version"] for _ in range(2)] == [missed, live]
        api("PUT", "/files/watched?mode=644", b"3")
        assert [next(changes)["data"]["ends_transaction"] for _ in range(2)] == [False, True]
        notes = (each["data"]["text"].split()[-1] for each in history if each["data"]["kind"] == "file_rescued")
        assert [next(notes), next(notes)] == ["missed", "live"]
        other.token_revoke("watcher")
        assert [list(stream)[-1]["event"] for stream in (history, changes)] == ["error", "error"]
        api("GET", "/status", role=token, status=401)


def test_open_streams_are_limited_and_do_not_block_requests(cluster, api):
    with ExitStack() as opened:
        request = ("GET", "/api/v1/history/stream", cluster.tokens["viewer"])
        statuses = [opened.enter_context(cluster.web.open(*request)).status for _ in range(limits.STREAMS_MAX + 1)]
        assert set(statuses) == {200, 429}
        api("GET", "/status")
    wait_for("closed streams are released", lambda: api("HEAD", "/history/stream", status=None).status == 200, 30)


@pytest.mark.slow
def test_services_are_managed_and_monitored(cluster, api):
    def change(method, path, body=None):
        reply = api(method, path, body).body
        return reply["changed"], *((each["state"], each["node"]) for each in reply["overview"]["services"])

    def failed_checks():
        return [
            (each["id"], each["subject"]) for each in api("GET", "/health").body["checks"] if each["result"] == "failed"
        ]

    settings = {"units": ["nginx.service"], "prefer": [2], "grace_s": 60}
    for invalid in ({"units": ["a b"]}, {"allow": [9]}, {"stop_s": -1}, {"addresses": ["x"]}, {"payloads": ["x"]}):
        api("PUT", "/services/web", settings | invalid, status=422)
    api("POST", "/services/web/start", status=404)
    api("POST", "/nodes/9/drain", status=404)
    with service_runners(cluster) as (hake, ling):
        hake.faults.add("harms")
        assert "ssh would stop" in api("PUT", "/services/web", settings, status=409).body["error"]
        tried = api("PUT", "/services/web?force=true&dry_run=true", settings).body
        assert (len(tried["preview"]["refusals"]), tried["overview"]["services"]) == (1, [])
        hake.faults.clear()
        hake.faults.add("lingers")
        assert change("PUT", "/services/web", settings) == (True, ("running", "ling"))
        assert change("PUT", "/services/web", settings) == (False, ("running", "ling"))
        for method, path, body in (
            ("PATCH", "", {"check_failures": 5}),
            ("PATCH", "", {"payloads": ["docker:web"]}),
            ("POST", "/restart", None),
            ("POST", "/acknowledge", {"ids": ["kill-mode:nginx.service"]}),
            ("POST", "/acknowledge", {"undo": True}),
            ("PUT", "/maintenance", None),
            ("DELETE", "/maintenance", None),
        ):
            assert change(method, f"/services/web{path}", body) == (True, ("running", "ling"))
        assert change("POST", "/services/web/move", {"nodeid": 1}) == (True, ("running", "hake"))
        assert change("POST", "/nodes/1/drain") == change("POST", "/nodes/1/undrain") == (True, ("running", "ling"))
        assert api("PUT", "/maintenance").body["overview"]["maintenance"]
        api("POST", "/services/web/stop", status=422)
        api("DELETE", "/maintenance")
        api("DELETE", "/services/web", status=422)

        # The owner's runner dies while its node stays in the ring. Read-only users must see that too.
        ling.halt()
        wait_for("the health check fails", lambda: ("services", "service:web") in failed_checks(), 30)
        assert "has disconnected" in api("GET", "/services/web", role="viewer").body["reason"]
        wait_for("the node is still ready", lambda: cluster.web.ask("GET", "/readyz").status == 200, 30)
        api("POST", "/services/web/stop?wait_s=0.1", status=504)
        ling.boot()
        assert change("POST", "/services/web/stop") == (False, ("stopped", None))

        hake.faults.add("crashes")
        ling.faults.add("crashes")
        assert api("POST", "/services/web/start", status=409).body["code"] == "failed"
        for role in API_ROLES:
            assert ("journal line" in str(api("GET", "/services/web", role=role).body)) == (role in ("oncall", "admin"))
            api("GET", f"/files{LOGS}/web.1", role=role, status=200 if role in ("oncall", "admin") else 403)
        assert "journal line" not in str(api("GET", "/health", role="viewer").body)
        assert change("DELETE", "/services/web") == (True,)
    assert "the-admin" in api("GET", "/history?kind=token_action&limit=1").body[0]["text"]


def test_a_service_move_is_audited_as_a_move_and_a_file_version_names_its_token(cluster, api):
    began = time.time()

    def recorded():
        events = api("GET", "/history?kind=token_action&limit=10").body
        details = [event["details"] for event in events if event["time"] >= began]
        assert all(one["token"] == "the-admin" for one in details)
        return [[change["action"] for change in one.get("changes", ())] for one in details]

    with service_runners(cluster):
        api("PUT", "/services/moved", {"units": ["moved"], "prefer": [1], "grace_s": 60})
        api("PATCH", "/services/moved?dry_run=true", {"grace_s": 70})
        api("POST", "/services/moved/move", {"nodeid": 2})
        api("POST", "/services/moved/move", {"nodeid": 2})
        # The second move has changed nothing, so only its request is recorded.
        wait_for("one event for each operation", lambda: sorted(recorded()) == [[], ["add"], ["move"]], 30)
        assert api("GET", f"/file-versions{DEFINITIONS}/moved").body[0]["author"] == "token the-admin on hake"
        api("DELETE", "/services/moved?stop=true", If_Match=api("GET", "/services/moved").headers["ETag"])


def test_a_token_cannot_change_a_check_command(cluster, api, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(cluster.stores[0].socket))
    path = f"{DEFINITIONS}/db"
    with (
        service_runners(cluster),
        blocking.connect(cluster.nodes[0].socket) as daemon,
        open_files() as files,
        closing(Session(token=cluster.tokens["admin"]).store) as as_token,
    ):
        admin = Admin(daemon, files)
        admin.define(Proposal("db", {"units": ("db.service",), "check_command": "false", "check_failures": 9}))
        old = files.get(path)
        admin.define(Proposal("db", {"check_command": "true"}, replaces=True))
        current = files.get(path).data
        for method in ("PUT", "PATCH"):
            api(method, "/services/db", {"units": ["db.service"], "check_command": "false"}, status=400)
        for target, data in ((path, old.data), (path, b"{}"), (f"{path}2", current), (f"/{path}/", old.data)):
            api("PUT", f"/files{target}", data, status=403)
        api("POST", f"/file-versions{path}?version={old.version}", status=403)
        api("PUT", f"/directories{DEFINITIONS}?owner=totemd-operator", status=403)
        as_token.put("/d/staged", old.data)
        for step in (
            *({"do": "rename", "path": "/d/staged", "to": to} for to in (path, DEFINITIONS, ROOT)),
            {"do": "link", "path": f"{path}2", "to": "../../d/staged"},
            {"do": "put", "path": old.ident, "data": old.data},
            {"do": "put", "path": f"{path}2", "data": b"{}", "mode": 0o666},
            {"do": "rights", "path": path, "mode": 0o666},
        ):
            with pytest.raises(Refused) as refusal:
                as_token.change([step])
            assert refusal.value.code == "access", step
        as_token.remove("/d/staged")
        assert api("PUT", "/services/db", {"units": ["db.service"], "grace_s": 60}).body["changed"]
        kept = api("GET", "/services/db").body["definition"]["supervision"]
        assert (kept["check_command"], kept["check_failures"]) == ("true", 9)
        api("PATCH", "/services/db", {"follow": "false"}, status=422)
        admin.define(Proposal("db", {"follow": "check-command"}, replaces=True))
        api("PATCH", "/services/db", {"follow": ""}, status=403)
        api("POST", "/services/db/stop")
        api("DELETE", "/services/db")


def test_a_token_cannot_change_the_definition_of_a_guest(cluster, api, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(cluster.stores[0].socket))
    path = "/guests/web.nspawn"
    with open_files() as files, closing(Session(token=cluster.tokens["admin"]).store) as as_token:

        def refuses(**step):
            with pytest.raises(Refused, match="only root on a node may change /guests"):
                as_token.change([step])

        as_token.change(
            [{"do": "directory", "path": "/staged"}, {"do": "link", "path": "/staged/in", "to": "../guests"}]
        )
        refuses(do="directory", path="/guests")
        refuses(do="rename", path="/staged", to="/guests")
        refuses(do="link", path="/guests", to="staged")
        files.change([{"do": "directory", "path": "/guests"}, {"do": "put", "path": path, "data": b"--boot"}])
        before = files.get(path)
        api("PUT", f"/files{path}", b"x", status=403)
        for target in (path, f"/{path}/", before.ident):
            refuses(do="put", path=target, data=b"x")
            refuses(do="rights", path=target, mode=0o666)
            refuses(do="rename", path=target, to="/staged/out")
            refuses(do="remove", path=target)
        with pytest.raises(Refused):
            as_token.put("/staged/in/web.nspawn", b"x")
        assert as_token.get(path) == before
        for directory in ("/guests", "/staged"):
            files.remove(directory, whole=True)


def test_a_token_cannot_let_a_local_user_rename_its_files_into_place(cluster, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(cluster.stores[0].socket))
    with open_files() as files, closing(Session(token=cluster.tokens["admin"]).store) as as_token:
        root = files.stat("/")

        def refuses(**rights):
            for target in ("/", root.ident):
                with pytest.raises(Refused, match="only root on a node may change who can write"):
                    as_token.change([{"do": "rights", "path": target, **rights}])

        for rights in ({"mode": 0o777}, {"mode": 0o775}, {"owner": "nobody"}):
            refuses(**rights)
            files.change([{"do": "rights", "path": "/", **rights}])
            # Nor may it hide that others could write there.
            refuses(mode=root.mode, owner="root")
            files.change([{"do": "rights", "path": "/", "mode": root.mode, "owner": "root"}])
        as_token.change([{"do": "rights", "path": "/", "mode": root.mode}])


def test_a_reconnected_store_client_keeps_the_tokens_rights(cluster, monkeypatch):
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(cluster.stores[0].socket))
    files = Session(token=cluster.tokens["viewer"]).store
    for _ in range(2):
        with closing(files), pytest.raises(Refused, match="requires operator or oncall or admin"):
            files.put("/by-viewer", b"")


def test_tickets_and_the_report(cluster, api):
    made = api("POST", "/tickets", {"node_name": "tope"}).body
    api("DELETE", f"/tickets/{made['id']}", status=204)
    assert {each["id"]: each["state"] for each in api("GET", "/tickets").body}[made["id"]] == "revoked"
    with tarfile.open(fileobj=io.BytesIO(api("GET", "/report", role="viewer").body)) as archive:
        parts = {Path(each.name).name: archive.extractfile(each).read().decode() for each in archive}
    assert json.loads(parts["status.json"])["name"] == "hake"
    assert "the-admin" in parts["history.json"]
    assert not [secret for secret in (made["ticket"], *cluster.tokens.values()) if secret in "".join(parts.values())]


@pytest.mark.slow
def test_the_examples_in_the_manual_work(cluster, tmp_path):
    page = (Path(__file__).parents[2] / "docs/http-api.md").read_text()
    script = "".join(re.findall(r"```sh\n(.*?)```", page, re.DOTALL)).replace("http://127.0.0.1:5480", cluster.web.url)
    environment = {"PATH": os.environ["PATH"], "TOKEN": cluster.tokens["admin"]}
    subprocess.run(["sh", "-ec", script], env=environment, cwd=tmp_path, check=True, timeout=120)
    assert cluster.api("GET", "/files/motd").body == b"Welcome\nMaintenance on Friday\n"


@pytest.mark.slow
def test_the_api_conforms_to_its_openapi_document(cluster, tmp_path):
    """API_EXAMPLES=100 makes a longer run with fresh random requests."""
    examples = os.environ.get("API_EXAMPLES")
    command = [
        Path(sys.executable).with_name("schemathesis"),
        f"--config-file={Path(__file__).parent}/schemathesis.toml",
    ]
    command += [
        "run",
        f"{cluster.web.url}/api/v1/openapi.json",
        f"--header=Authorization: Bearer {cluster.tokens['admin']}",
    ]
    command += (
        [f"--max-examples={examples}"]
        if examples
        else ["--max-examples=3", "--phases=fuzzing", "--generation-deterministic"]
    )
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=550)
    print(*(line[:300] for line in done.stdout.splitlines() if line), done.stderr, sep="\n")
    assert done.returncode == 0


@pytest.mark.slow
def test_the_probes_follow_the_health_checks(cluster, api):
    """This test comes last, because it stops the cluster."""

    def expect(healthz, readyz):
        def verdicts():
            return [
                (each.status, each.body)
                for each in (cluster.web.ask("GET", path, Host="lb.example") for path in ("/healthz", "/readyz"))
            ]

        wait_for(f"{healthz}, {readyz}", lambda: verdicts() in [[each, readyz] for each in healthz], 60)

    down = [(503, b"critical\n")], (503, b"not ready\n")
    expect([(200, b"ok\n"), (200, b"warning\n")], (200, b"ready\n"))
    api("POST", "/nodes/2/kill", {"force": True}, status=204)
    expect(*down)
    wait_for("node 2 has left", lambda: len(api("GET", "/status", role="viewer").body["members"]) == 1, 60)
    wait_for("writes are refused", lambda: api("PUT", "/files/x", b"", status=None).status == 503, 60)
    cluster.nodes[0].stop()
    api("GET", "/status", status=503)
    expect(*down)
