"""No lesser role finds a marker that root has saved in a secret. TOTEMD_LAB_PYTHON selects another release."""

import gzip
import json
import re
import subprocess
import time
from base64 import b64decode
from contextlib import ExitStack, suppress
from itertools import product
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import quote, urlencode

import pytest
from anyio.from_thread import start_blocking_portal
from planted_secrets import AGES, CHECKS, FORMS, GUESTS, LISTED_USERS, NOT_UTF8, STARTED, Planter

from service_site import FakeHost
from totemd.admin.disasters.backup_file import open_backup
from totemd.admin.replica_setup import secrets
from totemd.admin.session import Session
from totemd.client import blocking, open_files
from totemd.client.api_tokens import authenticate
from totemd.client.errors import Refused, TotemdClientError
from totemd.errors import OperatorError
from totemd.files.reserved import APPROVALS
from totemd.ha.agents import resource
from totemd.ha.core.model.inquiries import LogAnswer
from totemd.host.web.settings import SESSIONS
from totemd.limits import API_ROLES
from totemd.web.views import Views
from totemd_lab.loopback import LoopbackCluster, Witness
from totemd_lab.requirements import refuse, require_mounts
from totemd_lab.unprivileged import acting_as
from totemd_lab.waiting import wait_for
from web_service import web_service

pytestmark = [pytest.mark.root, pytest.mark.realtime, pytest.mark.forked, pytest.mark.gate]

NOBODY = 65534
SERVICE_USERS = {"totemd-web": 65528, "totemd-alerts": 65529, "totemd-witness": 65530}
EDITS = {"/agents/edited.ocf": "no", "/agents/old.ocf": "yes", "/vault/inherited": "auto", "/notes/marked": "no"}
"""The files that vim edits, and whether it copies them for its backup rather than renaming them."""


class LoggingHost(FakeHost):
    """A runner whose journal has the real output of the daemon, the store and the agents."""

    def __init__(self, portal, node, journal):
        super().__init__(portal, node, node.store)
        self._journal = journal

    async def _log(self, inquiry):
        return LogAnswer(tuple(self._journal[inquiry.unit].splitlines()[-20:]))


def with_service_users(directory):
    """Return the environment in which a program knows the users that the package creates."""
    if not any(Path("/usr/lib").glob("*/libnss_wrapper.so")):
        refuse("needs libnss-wrapper")
    accounts = [f"{name}:x:{uid}:{uid}::/:/usr/sbin/nologin\n" for name, uid in SERVICE_USERS.items()]
    passwd = directory / "passwd"
    passwd.write_text("".join(accounts) + Path("/etc/passwd").read_text())
    groups = [f"{name}:x:{uid}:\n" for name, uid in SERVICE_USERS.items()]
    group = directory / "group"
    group.write_text("".join(groups) + Path("/etc/group").read_text())
    return {"LD_PRELOAD": "libnss_wrapper.so", "NSS_WRAPPER_PASSWD": str(passwd), "NSS_WRAPPER_GROUP": str(group)}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    require_mounts()
    directory = tmp_path_factory.mktemp("secrets")
    with ExitStack() as running:
        lab = running.enter_context(LoopbackCluster(directory))
        lab.provision(2, 10000)
        node, peer = lab.nodes
        node.environment = node.store.environment = with_service_users(directory)
        lab.start()
        lab.wait_quorate()
        lab.start_stores()
        witness = running.enter_context(Witness(directory))
        witness.enrol(node.socket, peer.socket)
        planter = Planter(node, directory)
        planter.plant_files()
        planter.plant_services()
        commands = planter.plant_marked_files()
        running.enter_context(planter.mounted())
        for path, backupcopy in EDITS.items():
            planter.edit(path, backupcopy)
        commands += planter.plant_fence_devices()
        planter.start_agents()
        planter.plant_setting()
        planter.plant_webhook()
        planter.note_keys()
        planter.journal["totemd.service"] = node.log.read_text()
        planter.journal["totemd-files.service"] = node.store.log.read_text()
        planter.journal["totemd-mount.service"] = (directory / "mount.log").read_text()
        host = LoggingHost(running.enter_context(start_blocking_portal()), node, planter.journal)
        host.boot()
        running.callback(host.halt)
        wait_for("the runner has the services", lambda: len(host.workloads) == 2, 60)
        planter.change_checks()
        with node.client() as client:
            tokens = {role: client.token_create(f"the-{role}", role) for role in API_ROLES}
        planter.markers |= {token[-20:]: f"{role} token" for role, token in tokens.items()}
        planter.markers[node.ask("invite")["ticket"][-40:]] = "ticket"
        web = running.enter_context(web_service(directory, node.socket, node.store.socket))
        wait_for("the node is ready", lambda: web.ask("GET", "/readyz").status == 200, 60)
        planter.plant_session(web, tokens["admin"])
        with open_files(node.store.socket) as files:
            paths = [entry.path for entry in files.list(whole=True) if entry.kind == "file"]
            # These are only digests.
            paths = [path for path in paths if not path.startswith(APPROVALS)]
            paths += ["/agents/removed", "/agents/renamed"]
            versions = {path: [old.version for old in files.old_versions(path)] for path in paths}
        yield SimpleNamespace(
            node=node, planter=planter, commands=commands, web=web, tokens=tokens, versions=versions, witness=witness
        )


def sightings(site, sources):
    """Return a source for each secret whose marker occurs: plain, compressed, in UTF-16 or in base64."""
    seen = {}
    for source, data in sources:
        plain = gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data
        plain += b"".join(map(b64decode, re.findall(rb"(?:[A-Za-z0-9+/]{4}){5,}", plain)))
        text = re.sub(rb"\0+|\\u0000|\\x00", b"", plain).decode("latin-1")
        seen |= {name: source for marker, name in site.planter.markers.items() if marker in text}
    return seen


def download(site, url, token):
    headers = {"Last-Event-ID": "0"} if "file-changes" in url else {}
    for _ in range(300):
        with site.web.open("GET", url, token, **headers) as response:
            if response.status not in (429, 503):
                assert response.status not in (401, 500), (url, response.read())
                is_stream = "event-stream" in response.headers.get("Content-Type", "")
                return (read_backlog(response) if is_stream else response.read()), bytes(response.headers)
        time.sleep(0.1)
    raise AssertionError(f"{url} stays unavailable")


def read_backlog(response):
    response.fp.raw._sock.settimeout(0.3)
    data = b""
    with suppress(TimeoutError):
        for _ in range(10000):
            data += response.readline()
    return data


def route_urls(site, paths):
    """Yield requests for each GET route in the API's own description, so that a new route is searched too."""
    for route, methods in site.web.ask("GET", "/api/v1/openapi.json").body["paths"].items():
        if "get" not in methods:
            continue
        names = {parameter.get("name") for parameter in methods["get"].get("parameters", ())}
        for path in paths if "/file" in route and "{path}" in route else ("/agents",):
            url = route.format(path=quote(path[1:]), nodeid=1, name="db", key="backup.password", version=2)
            url = "/api/v1" + url.removeprefix("/api/v1")
            yield url
            choices = {"version": site.versions.get(path, ()), "unit": site.planter.journal, "recursive": ["true"]}
            for name in names.intersection(choices):
                yield from (f"{url}?{urlencode({name: value})}" for value in choices[name])


def page_urls(site, paths):
    yield from (f"/view{page}?id=1" for page in Views(None, None).by_path if page not in ("/manual", "/commands"))
    yield from (f"/view/files?path={quote(path)}" for path in paths)


def from_web(site, token):
    login = site.web.ask("POST", "/login", "", token, Origin=site.web.url)
    assert login.status == 200, login.body
    paths = list(site.versions)
    routes = product(route_urls(site, paths), [token])
    pages = product(page_urls(site, paths), [login.body["session"]])
    for url, credential in (*routes, *pages):
        yield from product([url], download(site, url, credential))


def from_store(site, files):
    for path, versions in site.versions.items():
        with suppress(Refused):
            yield path, files.get(path).data
        for version in versions:
            with suppress(Refused):
                yield f"{path}, version {version}", files.old_content(path, version)
    for read in (files.read_tree, lambda: list(files.copy())):
        with suppress(Refused):
            yield "a snapshot", repr(read()).encode()


def from_daemon(client):
    state = (client.status, client.nodes, client.hosts, client.member_records, client.stats, client.metrics)
    past = (client.history, client.config_history, client.flight_record)
    for read in (*state, *past, client.config_show, client.cmap_list, client.token_list, client.cluster_tickets):
        with suppress(Refused):
            yield repr(read), repr(read()).encode()


def from_memory(pid):
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for start, end in re.findall(r"(?m)^(\w+)-(\w+) rw", Path(f"/proc/{pid}/maps").read_text()):
            # The process may have unmapped the region meanwhile.
            with suppress(OSError):
                memory.seek(int(start, 16))
                yield memory.read(int(end, 16) - int(start, 16))


def test_root_finds_every_marker_in_the_files(site):
    with open_files(site.node.store.socket) as files:
        missing = set(site.planter.markers.values()) - sightings(site, from_store(site, files)).keys()
    assert missing == {
        "setting",
        "ticket",
        "session",
        "webhook",
        "cluster key",
        "node key",
        *(f"{role} token" for role in API_ROLES),
        *(f"fence, {form}" for form in NOT_UTF8),
    }


def test_root_finds_the_keys_on_the_disk(site):
    sources = [(path.name, path.read_bytes()) for path in (site.node.key, site.node.state / "identity")]
    assert sightings(site, sources) == {"cluster key": "authkey", "node key": "identity"}


@pytest.mark.parametrize("role", API_ROLES)
def test_a_token_finds_only_what_its_role_may_read(site, role):
    seen = sightings(site, from_web(site, site.tokens[role]))
    with open_files(site.node.store.socket) as files:
        files.call(authenticate(site.tokens[role]))
        seen |= sightings(site, from_store(site, files))
    definitions = [f"{age} {name}" for age in AGES for name in (*CHECKS, *GUESTS)]
    by_role = {"admin": ["private", "setting", *definitions], "oncall": [f"current {check}" for check in CHECKS]}
    for allowed in ("public", *by_role.get(role, ())):
        assert seen.pop(allowed)
    assert not seen, json.dumps(seen, indent=1)


def test_the_logs_that_were_searched_are_there(site):
    assert "Connection refused" in site.planter.journal["totemd-alerts.service"]
    for unit, text in (("totemd", b"backup.password set to"), ("totemd-services", b"fence_chatty ended")):
        assert text in download(site, f"/api/v1/nodes/1/log?unit={unit}.service", site.tokens["oncall"])[0]


def test_a_local_user_finds_only_the_public_file(site, monkeypatch):
    # pytest's directories are closed to other users.
    site.node.store.socket.parent.chmod(0o755)
    monkeypatch.chdir(site.node.store.socket.parent)
    with acting_as(NOBODY), open_files(site.node.store.socket.name) as files:
        assert set(sightings(site, from_store(site, files))) == {"public"}
    words = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", "grep", "-ra", ""]
    searched = subprocess.run(words, cwd=site.planter.mount, capture_output=True, check=False, timeout=120)
    assert set(sightings(site, [("mount", searched.stdout)])) == {"public"}


@pytest.mark.parametrize("section", LISTED_USERS)
def test_a_listed_user_finds_only_the_setting_that_corosync_conf_shows_to_all(site, monkeypatch, section):
    site.node.socket.parent.chmod(0o755)
    monkeypatch.chdir(site.node.socket.parent)
    with acting_as(LISTED_USERS[section]), blocking.connect(site.node.socket.name) as client:
        assert set(sightings(site, from_daemon(client))) == {"setting"}


@pytest.mark.parametrize("user", SERVICE_USERS)
def test_a_service_user_finds_no_more_than_a_reader(site, monkeypatch, user):
    site.node.store.socket.parent.chmod(0o755)
    monkeypatch.chdir(site.node.store.socket.parent)
    with acting_as(SERVICE_USERS[user]), open_files(site.node.store.socket.name) as files:
        sources = list(from_store(site, files))
    assert any(path.startswith(SESSIONS) for path, _ in sources) == (user == "totemd-web")
    assert set(sightings(site, sources)) == {"public"}
    site.node.socket.parent.chmod(0o755)
    monkeypatch.chdir(site.node.socket.parent)
    with acting_as(SERVICE_USERS[user]), suppress(TotemdClientError), blocking.connect(site.node.socket.name) as client:
        sources += from_daemon(client)
    assert set(sightings(site, sources)) == ({"public"} if user == "totemd-witness" else {"public", "setting"})


def test_root_on_the_witness_finds_nothing_on_its_disk_or_in_its_memory(site):
    paths = [site.witness.log, *site.witness.state.rglob("*")]
    sources = [(path.name, path.read_bytes()) for path in paths if path.is_file()]
    memory = b"".join(from_memory(site.witness.pid))
    assert site.node.name.encode() in memory
    assert not sightings(site, [*sources, ("memory", memory)])


def test_the_process_list_has_no_marker(site):
    calls = re.findall(r"ipmitool .*-H 127\.0\.0\.1 .* chassis power status", site.planter.processes)
    assert calls
    # ipmitool overwrites this argument once it has started, but anyone can read it until then.
    assert not any(" -P " in call for call in calls), calls
    assert not sightings(site, [("ps", site.planter.processes.encode())])


def test_the_agents_logs_and_a_report_have_no_marker(site, tmp_path):
    site.node.ctl("report", "--config", str(site.node.config), "--output", str(tmp_path / "report"))
    sources = [(unit, text.encode()) for unit, text in site.planter.journal.items() if unit != "totemd.service"]
    assert not sightings(site, [*sources, ("report", (tmp_path / "report").read_bytes())])


def test_every_form_works_or_is_refused_by_name(site, monkeypatch):
    refusals = [errors for status, _, errors in site.commands if status]
    for form, refusal in zip(NOT_UTF8, refusals, strict=True):
        assert f"/{form} is not UTF-8 text" in refusal
    monkeypatch.setenv("TOTEMD_FILES_SOCKET", str(site.node.store.socket))
    monkeypatch.setattr(resource, "OCF_ROOT", site.planter.directory / "usr/lib/ocf")
    for form in NOT_UTF8:
        with pytest.raises(OperatorError, match=rf"/agents/{form}\.ocf is not UTF-8 text"):
            resource.read(form)
    for form in FORMS.keys() - NOT_UTF8:
        assert site.planter.markers[resource.read(form).values["password"]] == f"current agent, {form}: password"
    for name in STARTED:
        assert "refused: *** <login> app:***@db.example" in site.planter.journal[f"ha-ocf@{name}.service"]


def test_a_backup_names_what_it_lacks_and_keeps_the_attribute(site, tmp_path):
    for route in ("file-backup", "backup"):
        response = site.web.ask("GET", f"/api/v1/{route}", site.tokens["admin"])
        assert re.search(r"lacks \d+ secret files.*/agents/bom.ocf", response.headers["Totemd-Warnings"])
    (tmp_path / "partial").write_bytes(response.body)
    checked, saved = site.planter.run(
        "totemctl", f"cluster restore --check {tmp_path}/partial", f"cluster backup {tmp_path}/whole"
    )
    assert "/agents/bom.ocf" in checked[1], checked
    assert "totemctl fence set" in saved[2]
    with open_backup(tmp_path / "whole") as backup:
        assert not backup.manifest.left_out
        assert {("vault",), ("notes", "renamed")} <= {item.names for item in backup.items if item.secret}


def test_a_removal_lists_every_kind_of_secret(site):
    with Session(str(site.node.socket), store_socket=str(site.node.store.socket), token=None) as session:
        listed = set(secrets(session))
    assert listed >= {"/private/key", "/agents/crlf.ocf", "/totemd-fencing/1", "/vault/inherited", "/notes/bom"}
    assert not any(path.startswith(("/guests", "/notes/public")) for path in listed)
