"""`totemctl alerts`: which handlers are notified, how they are run, and what they receive."""

import http.server
import json
import os
import stat
import subprocess
import sys
import threading
import time
from email import message_from_bytes
from email.policy import default
from pathlib import Path

import pytest
import trio

from fake_daemon import FakeDaemon
from totemd.alerts import delivery, monitor, policy, programs
from totemd.cli import ctl
from totemd.client._decoding import decode
from totemd.client.records import HistoryEvent
from totemd.errors import MachineError, OperatorError

pytestmark = pytest.mark.realtime

EXAMPLES = Path(__file__).parents[2] / "packaging" / "alerts"
OWN = os.geteuid()
WENT = {"node": 1, "number": 7, "time": 1e9, "kind": "membership", "nodes": [4], "text": "node 4 is silent",
        "details": {"left": {"machine_silent": [4]}}}  # fmt: skip


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """A handler directory in which the test user's files are trusted like root's."""
    check = programs.programs
    monkeypatch.setattr(delivery, "programs", lambda directory: check(directory, OWN))
    path = tmp_path / "alerts.d"
    path.mkdir(mode=0o755)
    return path


def add(directory, name, text, mode=0o755):
    path = directory / name
    path.write_text(text)
    path.chmod(mode)
    return path


def shell(directory, name, script):
    return add(directory, name, f"#!/bin/sh\n{script}\n")


def told(directory, alert=None):
    outcomes = trio.run(delivery.run_here, alert or {"sentence": "x"}, None, directory)
    return {outcome.program: outcome for outcome in outcomes}


def test_only_handlers_that_only_root_can_write_are_run(directory):
    shell(directory, "good", "true")
    shell(directory, "shared", "true").chmod(0o775)
    add(directory, "README", "read me", 0o644)
    shell(directory, "mail.dpkg-old", "true")
    (directory / "elsewhere").symlink_to(shell(directory.parent, "real", "true"))
    (directory / "nowhere").symlink_to("none")
    (directory / "loop").symlink_to("loop")
    (directory / "under").mkdir(mode=0o755)
    found = {program.name: program.problem for program in programs.programs(directory, OWN)}
    assert {name for name, problem in found.items() if not problem} == {"good", "elsewhere"}
    assert found["shared"] == f"{directory}/shared is writable by users other than root: chmod go-w {directory}/shared"
    assert "chmod +x" in found["README"]
    assert "No such file" in found["nowhere"]
    directory.parent.chmod(0o777)
    with pytest.raises(OperatorError, match=f"{directory.parent} is writable by users other than root: chmod go-w"):
        programs.programs(directory, OWN)
    with pytest.raises(OperatorError, match="install -d"):
        programs.programs(directory / "none", OWN)
    if OWN:
        with pytest.raises(OperatorError, match="is not owned by root: chown root"):
            programs.programs(directory)


def test_each_handler_runs_even_if_others_fail(directory, monkeypatch):
    monkeypatch.setattr(programs, "TIME_MAX_S", 1.0)
    secret = "'; touch /tmp/x; '"
    shell(directory, "deaf", "exec <&-; sleep 0.1; echo done")
    shell(directory, "endless", "yes")
    shell(directory, "fails", "echo; echo 'no such\x1b[31m host' >&2; exit 7")
    shell(directory, "hangs", "sleep 100 & wait")
    shell(directory, "killed", "kill -9 $$")
    shell(directory, "leaves", "sleep 100 & echo $!")
    add(directory, "unknown", "no program")
    shell(directory, "works", "cat; env | cut -d= -f1 | sort; pwd; echo $#")
    monkeypatch.setenv("SECRET", "1")
    begun = time.monotonic()
    found = told(directory, {"sentence": secret})
    assert time.monotonic() - begun < 60
    os.kill(int(found["leaves"].output), 9)
    assert {name: outcome.problem for name, outcome in found.items()} == {
        "deaf": "",
        "endless": "was killed: it printed more than 64 KiB",
        "fails": "failed with exit status 7",
        "hangs": "was killed: it took longer than 1 s",
        "killed": "was killed by signal 9",
        "leaves": "",
        "unknown": "cannot be run: Exec format error",
        "works": "",
    }
    first, *rest = found["works"].output.splitlines()
    assert json.loads(first) == {"sentence": secret}
    assert rest == ["LANG", "PATH", "PWD", "/", "0"]
    (line,) = [line for line in programs.outcome_lines(found.values()) if line.startswith("fails")]
    assert line.endswith(": no such\\x1b[31m host")


def run(*words):
    return ctl.main(["alerts", *map(str, words)])


@pytest.mark.skipif(OWN != 0, reason="programs have to be root's")
def test_the_command_lists_and_tests_handlers(directory, tmp_path, capsys):
    given = ("--socket", tmp_path / "none", "--directory", directory)
    assert run(*given) == 0
    assert "No alert handlers in" in capsys.readouterr().out
    assert run("test", "--here", *given) == 1
    assert "no alert handler can be run" in capsys.readouterr().err
    shell(directory, "good", "cat")
    assert run(*given) == 0
    assert capsys.readouterr().out.split() == ["good", "enabled"]
    shell(directory, "bad", "exit 1")
    assert run("test", "--here", "good", *given, "--json") == 0
    (outcome,) = json.loads(capsys.readouterr().out)["outcomes"]
    assert json.loads(outcome["output"])["state"] == "test"
    assert run("test", "--here", *given) == 1
    assert "bad failed with exit status 1" in capsys.readouterr().out
    assert run("test", "--here", "none", *given) == 1
    assert run("test", "--programs-socket", tmp_path / "none", *given) == 1
    assert "systemctl enable --now totemd-alerts" in capsys.readouterr().err


def test_handlers_run_in_a_socket_activated_service(directory, tmp_path):
    """Simulates systemd socket activation, with one process per connection."""
    shell(directory, "good", "cat")

    async def main():
        async def serve(stream):
            order = b"".join([data async for data in stream])
            await stream.send_all(await delivery.run(order, directory))
            await stream.aclose()

        path = str(tmp_path / "socket")
        with trio.socket.socket(trio.socket.AF_UNIX) as listener:
            await listener.bind(path)
            listener.listen()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.serve_listeners, serve, [trio.SocketListener(listener)])
                (outcome,) = await delivery.hand_over({"sentence": "é"}, None, path)
                assert json.loads(outcome.output) == {"sentence": "é"}
                with pytest.raises(OperatorError, match="no alert handler named bad"):
                    await delivery.hand_over({}, "bad", path)
                nursery.cancel_scope.cancel()
        with pytest.raises(MachineError, match="systemctl enable"):
            await delivery.hand_over({}, None, path)

    trio.run(main)
    assert b"error" in trio.run(delivery.run, b"[1", directory)


@pytest.mark.parametrize(("succeeding", "sent"), [((), "0 alerts"), (("log", "webhook"), "1 alert")])
def test_alerter_follows_the_daemon_and_remembers_sent_alerts(tmp_path, monkeypatch, succeeding, sent):
    monkeypatch.setattr(policy, "SETTLE_S", 0.2)
    monkeypatch.setattr(policy, "JOIN_S", 0.1)
    monkeypatch.setattr(monitor, "RECONNECT_S", 0.1)
    alerts, logged = [], []

    def join(connection, ident, arguments):
        assert arguments["group"] == b"totemd.alerts"
        members = {"group": b"totemd.alerts", "members": [{"nodeid": 1, "pid": 1}], "joined": [], "left": []}
        connection.event(ident, "members", members)
        return {}

    async def hand_over(alert):
        alerts.append(alert)
        if len(alerts) == 1:
            raise MachineError("not now")
        return (
            programs.Outcome("mail", "failed", 0.1, ""),
            *(programs.Outcome(name, "", 0.1, "") for name in succeeding),
        )

    async def follow(seconds, enough):
        follower = monitor.AlertMonitor(tmp_path / "state", hand_over, logged.append)
        with trio.move_on_after(seconds):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(follower.run, str(tmp_path / "socket"))
                while not enough(follower):
                    await trio.sleep(0.05)
                nursery.cancel_scope.cancel()
        return follower.summary()

    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("history", {"events": [WENT]})
        daemon.on("history_track", {})
        daemon.handlers["cpg_join"] = join
        summary = trio.run(follow, 30, lambda follower: "2 handler runs failed" in follower.summary())
        assert summary == f"monitoring the cluster; {sent} sent, 2 handler runs failed"
        assert alerts[0] == alerts[1]
        (alert, _) = alerts
        assert (alert["id"], alert["state"], alert["since"]) == ("silence-4-1.7", "firing", 1e9)
        assert alert["sentence"] == "n4 is unreachable (no reply from daemon or host)."
        assert alert["nodes"] == [{"nodeid": 4, "name": "n4"}]
        assert "\nEvidence:\n" in alert["text"]
        assert "mail failed (0.1 s)" in logged
        # A restarted follower does not repeat the alerts.
        trio.run(follow, 1, lambda follower: False)
        assert len(alerts) == 2


@pytest.fixture
def server():
    """An HTTP server that records POST bodies."""
    posted = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            posted.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200 if self.path == "/good" else 500)
            self.end_headers()

        def log_message(self, *args):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.posted = posted
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


ALERT = {
    "id": "silence-4-1.7",
    "state": "firing",
    "cluster": "sea",
    "teller": {"nodeid": 1, "name": ""},
    "sentence": "Zoë (4) is silent.",
    "text": "Zoë (4) is silent.\n\nTo do: look.",
}


def example(tmp_path, name, **written):
    """Install an example handler with the user's settings filled in."""
    text = (EXAMPLES / name).read_text()
    for word, value in written.items():
        (line,) = [line for line in text.splitlines() if line.startswith(f"{word} = ")]
        text = text.replace(line, f"{word} = {value!r}")
    return add(tmp_path, name, text)


def ran(path):
    told = json.dumps(ALERT).encode()
    return subprocess.run([sys.executable, path], input=told, capture_output=True, check=False, timeout=60)


def test_mail_example(tmp_path):
    sent = tmp_path / "sent"
    sendmail = shell(tmp_path, "sendmail", f'echo "$@" >{sent}; cat >>{sent}')
    assert ran(example(tmp_path, "mail", TO="ops@example.org", SENDMAIL=str(sendmail))).returncode == 0
    arguments, _, data = sent.read_bytes().partition(b"\n")
    assert arguments == b"-t -i"
    mail = message_from_bytes(data, policy=default)
    assert (mail["To"], mail["Subject"]) == ("ops@example.org", "[sea] firing: Zoë (4) is silent.")
    assert "To do: look." in mail.get_content()
    sendmail.write_text("#!/bin/sh\nexit 75\n")
    assert ran(tmp_path / "mail").returncode == 75


def test_webhook_example(tmp_path, server):
    url = f"http://127.0.0.1:{server.server_port}"
    assert ran(example(tmp_path, "webhook", URL=f"{url}/good")).returncode == 0
    assert server.posted == [ALERT]
    done = ran(example(tmp_path, "webhook", URL=f"{url}/bad"))
    assert done.returncode == 1
    assert b"500" in done.stderr
    assert b"Traceback" not in done.stderr


@pytest.mark.parametrize("url", ["hooks.example/T0/sesame", "hooks.example?key=sesame", "me:se@same@hooks.example/"])
def test_a_failed_handlers_url_stays_out_of_the_log(url):
    (line,) = programs.outcome_lines([programs.Outcome("webhook", "failed", 0.1, f"https://{url}: timed out\n")])
    assert line == "webhook failed (0.1 s): https://hooks.example/*** timed out"


def test_examples_are_executable():
    assert all(path.stat().st_mode & stat.S_IXUSR for path in EXAMPLES.iterdir())


@pytest.mark.parametrize(("kind", "is_checked"), [("token_write", False), ("link_down", True)])
def test_a_write_by_api_starts_no_health_check(tmp_path, kind, is_checked):
    async def events():
        yield decode(HistoryEvent, {**WENT, "kind": kind})

    follower = monitor.AlertMonitor(tmp_path / "state", None, print)
    trio.run(follower._collect_events, events())
    assert follower._changed.is_set() == is_checked
