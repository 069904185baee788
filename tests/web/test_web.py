"""The web UI: access control, content, and behaviour in a real browser."""

import json
import os
import re
import shlex
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager
from hashlib import sha256
from http.client import HTTPConnection, HTTPResponse
from types import SimpleNamespace
from urllib.parse import unquote, urlsplit

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from fake_daemon import NODES, STATUS, FakeDaemon
from totemd.cli import ctl
from totemd.client.errors import ConnectionLost
from totemd.client.records import Node, decode_nodes, decode_status
from totemd.diagnosis.finding import Remedy
from totemd.diagnosis.rules import RULES
from totemd.ha.forecast.voters import Voters
from totemd.record import replace
from totemd.web import agent, manual
from totemd.web.actions import action, quorum_effect, remedy_actions
from totemd.web.connection_quota import ConnectionQuota
from totemd.web.logins import LINK_S, PER_USER_MAX, SESSION_S, Logins
from totemd.web.picture import HORIZONTAL_LABELS_MAX, draw
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.realtime, pytest.mark.libraries]

HOSTILE = "</title><script>alert(1)</script>\u202e"
EVENT = {"node": 1, "number": 1, "time": 1e9, "kind": "started", "nodes": [1], "text": HOSTILE, "details": {}}
TIMEOUT = {"seconds": 1, "source": "managed", "ring_seconds": 1, "failover_seconds": 1.6}
CASE = {"nodeid": 4, "reason": "loss", "evidence": HOSTILE, "strikes": 1, "since_s": 1, "state": "waiting",
        "next_attempt_in_s": 4, "probation_s": 1}  # fmt: skip
WITNESS = {"id": "", "address": HOSTILE, "port": 5407, "state": "ready", "message": HOSTILE, "reachable": True,
           "error": "", "holder": None, "covers_files": True, "round_trip_s": 0.1}  # fmt: skip
VIEWS = (
    "/",
    "/nodes",
    "/node?id=1",
    "/node?id=2",
    "/manual?page=../README",
    "/history",
    "/configuration",
    "/files",
    "/doctor",
    "/commands",
    "/locks",
    "/network",
    "/services",
)


@contextmanager
def ending(process):
    """Terminate the process on exit, even after an error."""
    try:
        yield
    finally:
        process.terminate()


@pytest.fixture(scope="module")
def place(tmp_path_factory):
    return tmp_path_factory.mktemp("web")


@pytest.fixture(scope="module")
def daemon(place):
    with FakeDaemon(place / "daemon") as daemon:
        details = {"failure_timeout": TIMEOUT, "quarantined": [CASE], "witness": WITNESS}
        daemon.on("status", {**STATUS, "cluster_name": HOSTILE, **details})
        daemon.on("nodes", {"nodes": [node | {"name": HOSTILE} for node in NODES["nodes"]]})
        daemon.on("history", {"events": [EVENT]})
        daemon.on("history_track", {})
        daemon.on("metrics", {"metrics": []})
        yield daemon


@pytest.fixture(scope="module")
def page(place, daemon):
    """Run the web server; provide its process, its address and a function that sends requests."""
    command = [sys.executable, "-m", "totemd.cli.ctl", "--socket", str(daemon.path), "web", "serve", "--port", "0"]
    directories = ["--run-dir", str(place), "--state-dir", str(place / "state")]
    with subprocess.Popen([*command, *directories], stderr=subprocess.PIPE, text=True) as process:
        assert process.stderr is not None
        said = process.stderr.readline()
        found = re.search(r"http://127\.0\.0\.1:(\d+)/", said)
        assert found, said + process.stderr.read()
        port = int(found[1])

        def ask(path, method="GET", body=None, **headers) -> HTTPResponse:
            with closing(HTTPConnection("127.0.0.1", port, timeout=20)) as connection:
                connection.request(
                    method, path, body, {name.replace("_", "-"): value for name, value in headers.items()}
                )
                answer = connection.getresponse()
                answer.text = answer.read().decode()
                return answer

        with ending(process):
            yield SimpleNamespace(ask=ask, port=port, origin=f"http://127.0.0.1:{port}", socket=place / "login.sock")
    assert process.returncode == 0


def told(page, capsys, *words):
    """Run a `totemctl web` command and return its JSON output."""
    assert ctl.main(["web", *words, "--socket", str(page.socket), "--json"]) == 0
    return json.loads(capsys.readouterr().out)


@pytest.fixture
def session(page, capsys):
    link = told(page, capsys, "login")["link"].partition("#login=")[2]
    return json.loads(page.ask("/login", "POST", link, Origin=page.origin).text)["session"]


def test_a_login_link_is_single_use_and_expires():
    logins = Logins()
    link = logins.link("root", 0.0)
    session = logins.redeem(link, 1.0)
    assert logins.find(session, SESSION_S).user == "root"
    assert logins.find(session, SESSION_S + 2) is None
    assert logins.redeem(link, 1.0) is None
    assert logins.redeem(logins.link("root", 0.0), LINK_S) is None
    logins.end(session)
    assert logins.find(session, 2.0) is None


def test_a_user_cannot_evict_the_sessions_of_others():
    logins = Logins()
    session = logins.redeem(logins.link("root", 0.0), 0.0)
    of_other = [logins.redeem(logins.link("ling", 0.0), 0.0) for _ in range(PER_USER_MAX + 1)]
    assert [logins.find(one, 1.0) is not None for one in (session, *of_other[:2])] == [True, False, True]


def test_a_user_with_many_connections_cannot_lock_others_out():
    """Only that user's oldest connections are closed."""
    with ExitStack() as opened:
        listening = opened.enter_context(socket.create_server(("127.0.0.1", 0)))
        port = listening.getsockname()[1]
        room = ConnectionQuota(port, files_max=1024, connections_max=4)
        held = []
        for address in ("127.0.0.3", "127.0.0.2", "127.0.0.2", "127.0.0.2", "127.0.0.3", "127.0.0.2"):
            held.append(opened.enter_context(socket.create_connection(("127.0.0.1", port), 10, (address, 0))))
            opened.enter_context(listening.accept()[0])
            if len(held) <= 4:
                room.make()
        room.make()
        for number, connection in enumerate(held):
            connection.setblocking(False)
            if number in (1, 2):
                assert connection.recv(1) == b""
            else:
                with pytest.raises(BlockingIOError):
                    connection.recv(1)


def test_unauthenticated_requests_see_nothing(page):
    for path in VIEWS:
        assert HOSTILE[:8] not in page.ask(path).text.partition("</title>")[2]
        assert page.ask(f"/view{path}").status == 401
    assert page.ask("/metrics").status == 401
    assert page.ask("/login", "POST", "x" * 43, Origin=page.origin).status == 403


def test_cross_origin_requests_are_rejected(page, capsys):
    for host, status in (("evil.example", 403), ("localhost:1", 200), ("[::1]", 200), ("127.0.0.1.evil.example", 403)):
        assert page.ask("/", Host=host).status == status, host
    link = told(page, capsys, "login")["link"].partition("#login=")[2]
    for headers in ({}, {"Origin": "http://evil.example"}, {"Origin": f"http://127.0.0.1:{page.port + 1}"}):
        assert page.ask("/login", "POST", link, **headers).status == 403
    answer = page.ask("/login", "POST", link, Origin=page.origin)
    assert answer.status == 200
    assert "access-control-allow-origin" not in answer.headers
    assert "set-cookie" not in answer.headers
    assert "default-src 'none'" in answer.headers["content-security-policy"]


def test_each_view_escapes_untrusted_text(page, session):
    for path in VIEWS:
        answer = page.ask(f"/view{path}", Authorization=f"Bearer {session}")
        assert answer.status == 200, answer.text
        assert "<section" in answer.text
        assert "<script" not in answer.text
        assert "\u202e" not in answer.text
    assert "&lt;script&gt;" in page.ask("/view/", Authorization=f"Bearer {session}").text


def test_the_overview_shows_a_quarantine_and_the_failover_time(page, session):
    text = page.ask("/view/", Authorization=f"Bearer {session}").text
    assert " is quarantined: " in text
    assert "node 4 is quarantined" not in text
    assert "next attempt in 4 s" in text
    assert "failover: about 1.6 s" in text


def test_the_overview_shows_the_witness(page, session):
    text = page.ask("/view/", Authorization=f"Bearer {session}").text
    assert "witness on standby" in text
    assert '<span class="mark good">ready</span>' in text


def test_concurrent_views_share_daemon_requests(page, session, daemon):
    daemon.seen.clear()
    for _ in range(20):
        page.ask("/view/", Authorization=f"Bearer {session}")
    # At most one status request every two seconds.
    assert len([do for do, _ in daemon.seen if do == "status"]) <= 10


def test_metrics_have_a_token_of_their_own(page, session, place, capsys):
    token = told(page, capsys, "token")["token"]
    answer = page.ask("/metrics", Authorization=f"Bearer {token}")
    assert "\ntotemd_up 1.0\n" in answer.text
    assert answer.headers["content-type"].startswith("text/plain; version=0.0.4")
    assert page.ask("/view/", Authorization=f"Bearer {token}").status == 401
    assert page.ask("/metrics", Authorization=f"Bearer {session}").status == 401
    assert (place / "state/metrics_token.sha256").read_text() == sha256(token.encode()).hexdigest()
    other = "0123456789" * 4
    assert told(page, capsys, "token", other)["token"] == other
    assert page.ask("/metrics", Authorization=f"Bearer {other}").status == 200
    assert ctl.main(["web", "token", "short", "--socket", str(page.socket)]) == 1
    assert "at least 32 characters" in capsys.readouterr().err


def test_commands_run_with_the_rights_of_the_logged_in_user(page, session, daemon):
    def run(session, command, nodeid=None):
        body = json.dumps({"command": command, "nodeid": nodeid})
        return page.ask("/run", "POST", body, Authorization=f"Bearer {session}", Origin=page.origin)

    daemon.on("reload", {})
    assert run("", "totemctl reload").status == 401
    assert run(session, "totemctl reload").status == 403, "it was made to look"
    command = [sys.executable, "-m", "totemd.cli.ctl", "web", "login", "--act", "--socket", str(page.socket)]
    environment = {**os.environ, "TOTEMD_SOCKET": str(daemon.path), "PYTHONUNBUFFERED": ""}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as acts, ending(acts):
        # The link reaches a pipe while the command is still waiting.
        link = acts.stdout.readline().strip().partition("#login=")[2]
        acting = json.loads(page.ask("/login", "POST", link, Origin=page.origin).text)["session"]
        assert '"command": "totemctl reload"' in page.ask("/view/commands", Authorization=f"Bearer {acting}").text
        assert run(acting, "totemctl reload").status == 200
        assert ("reload", {"local": False}) in daemon.seen
        for words in ("totemctl files rm -r /", "totemctl cluster expected N", "totemctl node kill NODE", "sh"):
            assert "not allowed to run" in run(acting, words, "2; sh").text
    assert run(acting, "totemctl reload").status == 503
    assert "data-action" not in page.ask("/view/commands", Authorization=f"Bearer {acting}").text


def test_a_stalled_command_times_out(monkeypatch):
    monkeypatch.setattr(agent, "ANSWER_S", 0.01)

    async def run():
        here, _there = trio.testing.memory_stream_pair()
        with pytest.raises(ConnectionLost, match="that process is suspended"):
            await agent.Agent(here, agent.Lines(here)).run("totemctl reload", None)

    trio.run(run)


def test_logout_ends_the_session(page, session):
    assert page.ask("/logout", "POST", Authorization=f"Bearer {session}", Origin=page.origin).status == 204
    assert page.ask("/view/", Authorization=f"Bearer {session}").status == 401


@pytest.mark.slow
def test_an_unreachable_daemon_is_reported(page, session, daemon):
    def shows(text):
        return text in page.ask("/view/", Authorization=f"Bearer {session}").text

    assert not shows("The daemon does not answer")
    daemon.stop()
    assert wait_until(lambda: shows("The daemon does not answer"), 20)
    assert "&lt;script&gt;" in page.ask("/view/", Authorization=f"Bearer {session}").text, "how it was"
    daemon.__enter__()
    assert wait_until(lambda: not shows("The daemon does not answer"), 20)


def test_login_without_the_service_says_how_to_start_it(tmp_path, capsys):
    assert ctl.main(["web", "login", "--socket", str(tmp_path / "none")]) == 1
    assert "systemctl enable --now totemd-web" in capsys.readouterr().err


def test_missing_libraries_are_named(monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "hypercorn", None)
    assert ctl.main(["web", "serve"]) == 1
    assert re.search(r"\(hypercorn\).* -m pip install '\.\[web\]'", capsys.readouterr().err)


def test_the_first_connection_needs_no_import():
    """A flood of connections may leave no descriptor for one."""
    program = "import sys; from totemd.web import serve; serve._handler(None); print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60)
    assert "totemd.web.http.connection" in loaded.split()


def test_listen_address_is_validated(tmp_path, capsys):
    command = ["web", "serve", "--run-dir", str(tmp_path), "--state-dir", str(tmp_path), "--listen"]
    assert ctl.main([*command, "hake"]) == 1
    assert "expected an IP address" in capsys.readouterr().err


@pytest.mark.parametrize("count", [1, 2, HORIZONTAL_LABELS_MAX, 32])
def test_labels_in_the_ring_diagram_do_not_overlap(count):
    nodes = [Node(i, f"node-{i}", "", 1, i == 1, "member") for i in range(1, count + 1)]
    dots = draw(nodes, {node.nodeid: node.name for node in nodes}).dots
    assert len({(round(dot.label_x), round(dot.label_y), round(dot.turn)) for dot in dots}) == count


def test_commands_about_a_node_say_what_becomes_of_quorum():
    status, (_, other, *_) = decode_status(STATUS), decode_nodes(NODES)
    assert action("kill_node", node=other).command == "totemctl node kill n2"
    assert action("kill_node", node=replace(other, name="a;b")).command == "totemctl node kill 2"
    assert "has 2 votes and needs 2, so quorum is kept" in quorum_effect(Voters(status, {}).quorum_without([2]))


def test_the_agent_is_not_asked_to_run_another_command_than_the_one_shown():
    _, other, *_ = decode_nodes(NODES)
    assert action("kill_node", node=other).run == {"command": "totemctl node kill NODE", "nodeid": 2}
    others = action("replace_node", node=other), action("invite", witness=True), action("revoke_ticket", ticket="a")
    assert [each.run for each in others] == [None] * 3


@given(st.text(st.characters(codec="utf-8"), min_size=1))
def test_a_name_stays_one_argument_in_the_request_and_the_command(name):
    found = action("revoke_token", name=name)
    assert [unquote(part) for part in urlsplit(found.request.split(" ")[1]).path.split("/")] == ["", "tokens", name]
    assert shlex.split(found.command) == ["totemctl", "token", "revoke", name]


def test_each_remedy_with_an_operation_has_an_action():
    nodes = decode_nodes(NODES)
    for operation in {rule.operation for rule in RULES.values()} - {""}:
        ((_, found),) = remedy_actions(Remedy("", "", operation, "", (2,), "web"), nodes)
        assert "{" not in found.request, operation


def test_the_links_of_the_manual_lead_to_its_headings():
    pages = {path.stem: manual.render_page(path.stem) for path in manual.DOCS.glob("*.md")}
    links = [
        (other or name, anchor)
        for name, html in pages.items()
        for other, anchor in re.findall(r'href="(?:/manual\?page=([\w-]+))?#([^"]+)"', html)
        # Only the site has the generated reference of the Python API.
        if (other or name) != "python-api"
    ]
    assert len(links) > 100
    assert [(name, anchor) for name, anchor in links if f'id="{anchor}"' not in pages[name]] == []
    assert not any(re.search(r'<img|style=|<a href="(?!/manual|#)', html) for html in pages.values())
