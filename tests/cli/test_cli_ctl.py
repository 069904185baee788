"""`totemctl` from the user's view: output, exit status, and one-line error messages."""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import manuals
from fake_daemon import SILENCE, STATUS, FakeConnection, FakeDaemon, FakeRefusal, Frame
from totemd import __version__
from totemd.cli import ctl
from totemd.presentation.terminal.command_line import seconds

pytestmark = pytest.mark.realtime

Run = Callable[..., int]
RING = {"rep": 1, "seq": 13, "id": "1.d"}


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[FakeDaemon]:
    with FakeDaemon(tmp_path / "socket") as daemon:
        yield daemon


@pytest.fixture
def common_path() -> Iterator[Path]:
    """A directory that all users can access. Every pytest start makes pytest's own ones private again."""
    with tempfile.TemporaryDirectory(prefix="totemd-cli-") as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture
def ctl_run(daemon: FakeDaemon) -> Run:
    def run(*words: str) -> int:
        return ctl.main(["--socket", str(daemon.path), *words])

    return run


def test_status_quorate(ctl_run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl_run("status") == 0
    out = capsys.readouterr().out
    assert out.startswith("Quorum information\n------------------\nDate:             ")
    assert out.endswith("0x00000003          1 192.0.2.3\n")


def test_status_not_quorate(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("status", {**STATUS, "quorate": False})
    assert ctl_run("status") == 2
    assert "Quorum:           2 Activity blocked\n" in capsys.readouterr().out


def test_status_prints_warnings_to_stderr(ctl_run, daemon, capsys):
    ctl_run("status")
    usual = capsys.readouterr().out
    text = "node 4 is not in the nodelist of node 2"
    daemon.on("status", {**STATUS, "warnings": [{"kind": "nodelist", "nodes": [4], "text": text}]})
    assert ctl_run("status") == 0
    out, err = capsys.readouterr()
    assert out.splitlines()[3:] == usual.splitlines()[3:]
    assert err.startswith("warning: node 4 is not in the nodelist of node 2\n")
    assert err.endswith("health: WARNING: members failed; see totemctl health\n")


def test_status_json(ctl_run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl_run("status", "--json") == 0
    found = json.loads(capsys.readouterr().out)
    assert {key: found[key] for key in ("cluster_name", "nodeid", "quorate", "votes", "flags", "members")} == {
        "cluster_name": "lab",
        "nodeid": 1,
        "quorate": True,
        "votes": {"expected": 3, "highest": 3, "total": 3, "quorum": 2},
        "flags": ["Quorate"],
        "members": [{**member, "links": [], "hearing": None, "version": None} for member in STATUS["members"]],
    }
    assert found["ring"] == {"rep": 1, "seq": 9, "id": "1.9"}


def test_status_that_is_refused_is_an_error(ctl_run: Run, daemon: FakeDaemon) -> None:
    daemon.on("status", FakeRefusal("busy"))
    assert ctl_run("status") == 1


def test_nodes(ctl_run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl_run("nodes") == 0
    assert capsys.readouterr().out.startswith("\nMembership information\n")
    assert ctl_run("nodes", "--all") == 0
    assert " absent " in capsys.readouterr().out
    assert ctl_run("--json", "nodes") == 0
    assert [node["state"] for node in json.loads(capsys.readouterr().out)["nodes"]] == ["member"] * 3 + ["never"]


def test_expected(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("expected", {})
    assert ctl_run("expected", "5") == 0
    assert daemon.seen == [("status", {}), ("expected", {"votes": 5})]
    assert capsys.readouterr() == ("All members were told to expect 5 votes.\n", "")


def test_expected_warns_when_it_forces_quorum(
    ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    daemon.on("expected", {})
    assert ctl_run("expected", "1") == 0
    out, err = capsys.readouterr()
    assert out == "All members were told to expect 1 vote.\n"
    assert err.startswith("totemctl: warning: quorum is forced: 1 vote expected instead of 3")
    forced = {"votes": 1, "configured": 3, "seconds_left": 0.0, "timed": False}
    daemon.on("status", {**STATUS, "votes": {**STATUS["votes"], "expected": 1}, "forced": forced})
    assert ctl_run("expected", "2", "--json") == 0
    out, err = capsys.readouterr()
    assert "instead of 3" in json.loads(out)["warnings"][0]
    assert err == ""
    for words in (["status"], ["cluster", "status"]):
        daemon.on("nodes", {"nodes": []})
        assert ctl_run(*words) == 0
        assert "expected votes forced to 1 instead of 3, without a time limit" in "".join(capsys.readouterr())


def test_refusal_is_one_line(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("expected", FakeRefusal("invalid_param", "3 votes are present"))
    assert ctl_run("expected", "1") == 1
    assert capsys.readouterr().err == "totemctl: 3 votes are present (invalid_param)\n"


@pytest.mark.parametrize("node", ["n2", "2", "0x2"])
def test_votes_by_name_or_id(ctl_run: Run, daemon: FakeDaemon, node: str) -> None:
    daemon.on("votes", {})
    assert ctl_run("node", "votes", node, "0") == 0
    assert daemon.seen[-1] == ("votes", {"nodeid": 2, "votes": 0})


def test_unknown_node(ctl_run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl_run("node", "votes", "n9", "1") == 1
    error = capsys.readouterr().err
    assert "'n9' is not a node of this cluster" in error
    assert "n1, n2" in error


def test_ambiguous_node_argument(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    node = {"address": "a", "votes": 1, "local": False, "state": "member"}
    daemon.on("nodes", {"nodes": [node | {"nodeid": 1, "name": "2"}, node | {"nodeid": 2, "name": "x"}]})
    assert ctl_run("node", "votes", "2", "1") == 1
    assert (
        "'2' matches more than one node by name or id; known nodes: 2 has the id 1, x has the id 2"
        in capsys.readouterr().err
    )


def track_then(daemon: FakeDaemon, do: str, *events: tuple[str, Frame]) -> None:
    """Accept `track`, and push `events` to that subscription when the request `do` arrives."""
    tracker = 0

    def track(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        nonlocal tracker
        tracker = ident
        return {"membership": {"kind": "regular", "ring": RING, "members": [1, 2, 3]}, "quorum": None}

    def answer(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        connection.send({"id": ident, "ok": {}})
        for name, data in events:
            connection.event(tracker, name, data)
        return SILENCE

    daemon.handlers["track"] = track
    daemon.handlers[do] = answer


def test_kill_waits_for_the_node_to_leave(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    change: Frame = {"kind": "transitional", "ring": RING, "members": [1, 3], "joined": [], "left": [2], "reason": "x"}
    track_then(daemon, "kill", ("membership", change), ("membership", change | {"kind": "regular"}))
    assert ctl_run("node", "kill", "n2", "--reason", "test") == 0
    assert ("kill", {"nodeid": 2, "reason": "test"}) in daemon.seen
    assert capsys.readouterr().out.startswith("n2 was told to exit; it left after ")


def test_kill_of_a_node_that_stays(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    track_then(daemon, "kill")
    assert ctl_run("node", "kill", "n2", "--wait", "0.05") == 1
    assert "has not left the ring" in capsys.readouterr().err


def test_kill_refused_by_the_last_count(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    def refuse(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        connection.send({"id": ident, "error": {"code": "busy", "message": "the cluster would lose quorum"}})
        return SILENCE

    track_then(daemon, "kill")
    daemon.handlers["kill"] = refuse
    assert ctl_run("node", "kill", "n2") == 1
    assert "--force" in capsys.readouterr().err


def test_kill_of_a_dead_node(ctl_run: Run, capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl_run("node", "kill", "n4") == 1
    assert "it is not a member" in capsys.readouterr().err


def test_shutdown_waits_for_the_daemon_to_exit(
    ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    def shutdown(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        connection.send({"id": ident, "ok": {}})
        connection.close("the daemon ends")
        return SILENCE

    daemon.handlers["shutdown"] = shutdown
    assert ctl_run("node", "shutdown") == 0
    assert "has left the ring" in capsys.readouterr().out
    daemon.on("shutdown", {})
    assert ctl_run("node", "shutdown", "--wait", "0.05") == 1


def test_reload_shows_what_is_wrong(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("reload", FakeRefusal("failed_operation", "/etc/x.conf:3: totem.token: 'x' is no number"))
    assert ctl_run("reload") == 1
    assert "/etc/x.conf:3" in capsys.readouterr().err


def test_reload_of_this_node_only(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("reload", {})
    daemon.on("status", STATUS)
    assert ctl_run("reload") == 0
    assert ctl_run("reload", "--local") == 0
    assert [arguments for do, arguments in daemon.seen if do == "reload"] == [{"local": False}, {"local": True}]


def test_reload_names_what_is_not_in_effect(
    ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    daemon.on("reload", {})
    daemon.on("status", STATUS)
    assert ctl_run("reload") == 0
    assert capsys.readouterr().out == "The configuration file was reloaded and is in effect.\n"
    keys = {"after_restart": ["totem.transport", "system.state_dir"], "all_at_once": ["totem.transport"]}
    configuration = {"file": "/x", "version": 1, "transport": "udp", "port": 5405, **keys}
    daemon.on("status", {**STATUS, "configuration": configuration})
    assert ctl_run("reload") == 0
    text = capsys.readouterr().out
    assert "in effect." not in text
    assert "all nodes must change them at once: totem.transport.\nStop the daemons on all nodes" in text
    assert text.endswith("until the daemon is restarted: system.state_dir.\n")
    assert ctl_run("--json", "reload") == 0
    assert json.loads(capsys.readouterr().out) == {
        "reloaded": True,
        **keys,
        "refused": [],
        "silent": [],
        "changed": True,
    }


def test_reload_names_nodes_that_rejected_their_file(ctl_run, daemon, capsys):
    daemon.on("status", STATUS)
    refused = {"nodeid": 2, "reason": "corosync.conf:3: totem.token: no number"}
    daemon.on("reload", {"refused": [refused], "silent": [3]})
    assert ctl_run("reload") == 1
    out, err = capsys.readouterr()
    assert "The configuration file of this node was reloaded and is in effect." in out
    assert "No reload result from n3." in out
    assert err == (
        "totemctl: n2 rejected its configuration file and keeps its previous settings: "
        "corosync.conf:3: totem.token: no number\n"
    )
    assert ctl_run("--json", "reload") == 1
    found = json.loads(capsys.readouterr().out)
    assert found["refused"] == [{**refused, "name": "n2"}]
    assert found["silent"] == [3]


def scripted_group(daemon: FakeDaemon, *, echo: bool = True, data: bytes = b"hi\x1b") -> None:
    joined = 0

    def join(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        nonlocal joined
        joined = ident
        members = [{"nodeid": 1, "pid": 10}, {"nodeid": 2, "pid": 20}]
        came = [{"nodeid": 1, "pid": 10, "reason": "join"}]
        change = {"group": arguments["group"], "members": members, "joined": came, "left": []}
        connection.send({"id": ident, "ok": {}})
        connection.event(ident, "members", change)
        connection.event(ident, "deliver", {"group": b"chat", "nodeid": 2, "pid": 20, "data": data})
        return SILENCE

    def multicast(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        if echo:
            sent = {"group": b"chat", "nodeid": 1, "pid": 10, "data": arguments["data"]}
            connection.event(joined, "deliver", sent)
        return {}

    daemon.handlers["cpg_join"] = join
    daemon.handlers["cpg_multicast"] = multicast
    daemon.on("cpg_leave", {})


def test_cpg_join(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    scripted_group(daemon)
    assert ctl_run("cpg", "join", "chat", "--count", "1") == 0
    assert capsys.readouterr().out == "-- 2 members; joined: n1 pid 10 (join)\nn2 pid 20: hi\\x1b\n"
    assert ctl_run("cpg", "join", "chat", "--count", "1", "--json") == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert lines[1] == {"event": "deliver", "group": "chat", "nodeid": 2, "pid": 20, "data": "hi\\x1b"}


def test_cpg_send(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    scripted_group(daemon)
    assert ctl_run("cpg", "send", "chat", "hello", "--safe") == 0
    assert ("cpg_multicast", {"group": b"chat", "data": b"hello", "guarantee": "safe"}) in daemon.seen
    assert capsys.readouterr().out == "Sent to 'chat': 1 other member.\n"


def test_cpg_send_that_does_not_come_back(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    scripted_group(daemon, echo=False)
    assert ctl_run("cpg", "send", "chat", "hello", "--timeout", "0.1") == 1
    assert "not delivered back within 0.1 s" in capsys.readouterr().err


def test_cpg_send_times_out_while_sending_is_blocked(
    ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    scripted_group(daemon)
    daemon.on("cpg_multicast", FakeRefusal("try_again", "synchronizing"))
    assert ctl_run("cpg", "send", "chat", "hello", "--timeout", "0.1") == 1
    assert "not sent within 0.1 s" in capsys.readouterr().err


def test_cpg_groups(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.on("cpg_groups", {"groups": [{"group": b"cib\x00", "members": [{"nodeid": 2, "pid": 20}]}]})
    assert ctl_run("cpg", "groups") == 0
    assert capsys.readouterr().out == "cib\\x00\n    n2 pid 20\n"
    assert ctl_run("cpg", "groups", "--json") == 0
    assert json.loads(capsys.readouterr().out)["groups"][0]["members"] == [{"nodeid": 2, "pid": 20}]


@pytest.fixture
def cmap(daemon: FakeDaemon) -> dict[str, Frame]:
    """Give the fake daemon a working cmap."""
    entries: dict[str, Frame] = {"a.number": {"type": "u16", "value": 7}}

    def get(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        if arguments["key"] not in entries:
            raise FakeRefusal("not_exist", f"no key {arguments['key']}")
        return {"key": arguments["key"], **entries[arguments["key"]]}

    def set_(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        entries[arguments["key"]] = {"type": arguments["type"], "value": arguments["value"]}
        return {}

    daemon.handlers.update(cmap_get=get, cmap_set=set_)
    daemon.on("cmap_list", {"entries": [{"key": "a.number", **entries["a.number"]}]})
    daemon.on("cmap_delete", {})
    return entries


def test_cmap_set_keeps_the_type(ctl_run: Run, cmap: dict[str, Frame], capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl_run("cmap", "set", "a.number", "0x10") == 0
    assert ctl_run("cmap", "set", "a.new", "5") == 0
    assert ctl_run("cmap", "set", "a.bytes", "00ff", "--type", "bin") == 0
    assert capsys.readouterr().out == "a.number (u16) = 16\na.new (str) = 5\na.bytes (bin) = 00ff\n"
    assert cmap["a.bytes"]["value"] == b"\x00\xff"


def test_cmap_set_of_a_wrong_value(ctl_run: Run, cmap: dict[str, Frame], capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl_run("cmap", "set", "a.number", "many") == 1
    assert capsys.readouterr().err == "totemctl: invalid u16 value 'many': expected an integer\n"


def test_cmap_get_list_delete(ctl_run: Run, cmap: dict[str, Frame], capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl_run("cmap", "get", "a.number") == 0
    assert ctl_run("cmap", "list", "a.") == 0
    assert ctl_run("cmap", "delete", "a.number") == 0
    assert capsys.readouterr().out == "a.number (u16) = 7\n" * 2 + "a.number was deleted.\n"
    assert ctl_run("cmap", "get", "a.none") == 1
    assert ctl_run("cmap", "get", "a.number", "--json") == 0
    assert json.loads(capsys.readouterr().out) == {"key": "a.number", "type": "u16", "value": 7}


def test_cmap_track(ctl_run: Run, daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]) -> None:
    def track(connection: FakeConnection, ident: int, arguments: Frame) -> object:
        connection.send({"id": ident, "ok": {}})
        new, old = {"type": "u8", "value": 2}, {"type": "u8", "value": 1}
        connection.event(ident, "cmap", {"event": "modify", "key": "a.b", "new": new, "old": old})
        connection.event(ident, "cmap", {"event": "delete", "key": "a.b", "new": None, "old": new})
        connection.close()
        return SILENCE

    daemon.handlers["cmap_track"] = track
    assert ctl_run("cmap", "track", "a.") == 1
    assert capsys.readouterr().out == "modify a.b (u8) = 2\ndelete a.b (u8) = 2\n"


def test_no_daemon(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = str(tmp_path / "none")
    assert ctl.main(["--socket", path, "status"]) == 1
    error = capsys.readouterr().err
    assert path in error
    assert "Start totemd" in error
    assert error.count("\n") == 1


def test_permission_denied(
    ctl_run: Run,
    daemon: FakeDaemon,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    daemon.greet = lambda hello: {"error": {"code": "access", "message": "uid 5 may not use this socket"}}
    assert ctl_run("status") == 1
    assert capsys.readouterr().err == "totemctl: uid 5 may not use this socket (access)\n"

    def refuse(connection: object, path: str) -> None:
        raise PermissionError(13, "Permission denied")

    monkeypatch.setattr("socket.socket.connect", refuse)
    assert ctl_run("status") == 1
    error = capsys.readouterr().err
    assert "permission denied on" in error
    assert "uidgid" in error


@pytest.mark.parametrize(
    "words",
    [
        [],
        ["statsu"],
        ["status", "extra"],
        ["expected"],
        ["expected", "0"],
        ["expected", "many"],
        ["expected", "4294967296"],
        ["node", "votes", "n1", "-1"],
        ["cpg"],
        ["cpg", "send", "chat"],
        ["cmap", "set", "a.b", "1", "--type", "u128"],
        ["node", "kill", "n1", "--wait", "nan"],
        ["decode"],
    ],
)
def test_wrong_usage_is_64(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert ctl.main(words) == 64
    assert "--help" in capsys.readouterr().err


@pytest.mark.parametrize(
    "words",
    [
        "",
        "status",
        "nodes",
        "watch",
        "top",
        "expected",
        "node votes",
        "cpg",
        "cpg join",
        "cpg send",
        "cpg groups",
        "cmap",
        "cmap get",
        "cmap set",
        "cmap delete",
        "cmap list",
        "cmap track",
        "stats",
        "node kill",
        "node shutdown",
        "reload",
        "replace-corosync",
        "decode",
        "demo",
    ],
)
def test_help_names_the_exit_status(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        ctl.main([*words.split(), "--help"])
    assert ended.value.code == 0
    text = capsys.readouterr().out
    assert "Exit status: 0" in text
    assert "--json" in text


def test_socket_and_json_are_understood_before_and_after_the_command(
    daemon: FakeDaemon, capsys: pytest.CaptureFixture[str]
) -> None:
    path = str(daemon.path)
    for words in (["--json", "--socket", path, "nodes"], ["nodes", "--json", "--socket", path]):
        assert ctl.main(words) == 0
        assert json.loads(capsys.readouterr().out)


def run_process(daemon: FakeDaemon, *words: str, encoding: str = "utf-8") -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "totemd.cli.ctl", *words]
    environment = {**os.environ, "TOTEMD_SOCKET": str(daemon.path), "PYTHONIOENCODING": encoding}
    pipe = subprocess.PIPE
    return subprocess.Popen(
        command, stdout=pipe, stderr=pipe, encoding=encoding, env=environment, start_new_session=True
    )


def test_pause(ctl_run, daemon, capsys):
    given = []
    daemon.handlers["pause"] = lambda connection, ident, arguments: given.append(arguments) or {}
    assert ctl_run("node", "pause", "30") == 0
    assert "wait up to 30 s for the node" in capsys.readouterr().out
    assert [arguments["seconds"] for arguments in given] == [30]
    assert ctl_run("node", "pause", "30", "--step-out") == 0
    assert [arguments.get("step_out") for arguments in given] == [None, True]
    assert ctl_run("node", "pause", "61") == 64


def test_ctrl_c_is_quiet(daemon: FakeDaemon) -> None:
    scripted_group(daemon)
    with run_process(daemon, "cpg", "join", "chat") as process:
        assert process.stdout is not None
        assert process.stdout.readline().startswith("-- 2 members")
        process.send_signal(signal.SIGINT)
        assert process.wait() == 130
        assert process.stderr is not None
        assert process.stderr.read() == ""


@pytest.mark.parametrize("program", ["totemctl", "totemd"])
def test_ctrl_c_is_quiet_while_modules_are_imported(tmp_path, program):
    """A user who has mistyped may press Ctrl-C before Python has finished starting."""
    (tmp_path / "argparse.py").write_text("import os, signal\nos.kill(os.getpid(), signal.SIGINT)\n")
    start = f"import sys; sys.path.insert(0, {str(tmp_path)!r}); from totemd.cli.entry import {program}; {program}()"
    done = subprocess.run([sys.executable, "-c", start], capture_output=True, text=True, check=False, timeout=60)
    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, "", "")


def test_a_terminal_without_unicode_causes_no_traceback(daemon):
    scripted_group(daemon, data="Süd, 日本".encode())
    with run_process(daemon, "cpg", "join", "chat", "--count", "1", encoding="latin-1") as process:
        assert process.stdout is not None
        assert "S\xfcd, \\u65e5\\u672c" in process.stdout.read()
        assert process.wait() == 0


def test_help_fits_the_terminal(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    for program in manuals.programs().values():
        for command in program.walk():
            text = command.parser.format_help()
            assert [line for line in text.splitlines() if len(line) > 80] == [], command.words


def test_help_lists_every_command_once_with_developer_tools_last(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    program = manuals.programs()["totemctl"]
    lines = program.parser.format_help().splitlines()
    listed = [line.split()[0] for line in lines if len(line) - len(line.lstrip()) == 4]
    assert sorted(listed) == sorted(child.words[-1] for child in program.children)
    assert listed[-2:] == ["demo", "decode"]


@pytest.mark.parametrize("name", ["status", "nodes", "expected"])
def test_a_command_names_its_counterpart_under_cluster(name):
    (command,) = (child for child in manuals.programs()["totemctl"].children if child.words[-1] == name)
    assert f"`totemctl cluster {name}`" in " ".join(command.parser.description.split())


def test_version(capsys):
    with pytest.raises(SystemExit) as ended:
        ctl.main(["--version"])
    assert ended.value.code == 0
    assert capsys.readouterr().out == f"totemctl {__version__} (plain Python)\n"


@pytest.mark.parametrize(
    ("text", "time_s"), [("90", 90), ("1.5", 1.5), ("90s", 90), ("15m", 900), ("1h", 3600), ("1d", 86400)]
)
def test_durations_are_parsed(text, time_s):
    assert seconds(text) == time_s


@pytest.mark.parametrize("text", ["", "h", "1w", "2d", "-1", "nan", "inf", "1e3"])
def test_invalid_durations_are_rejected(text):
    with pytest.raises(argparse.ArgumentTypeError, match="expected 0 to 86400 seconds"):
        seconds(text)


def test_broken_pipe_causes_no_traceback(daemon: FakeDaemon) -> None:
    daemon.on("cmap_list", {"entries": [{"key": f"key.{n}", "type": "u32", "value": n} for n in range(20_000)]})
    with run_process(daemon, "cmap", "list") as process:
        assert process.stdout is not None
        process.stdout.readline()
        process.stdout.close()
        assert process.wait() == 141
        assert process.stderr is not None
        assert process.stderr.read() == ""


def test_status_imports_nothing_that_is_slow(daemon: FakeDaemon) -> None:
    program = (
        "import sys; from totemd.cli import ctl; status = ctl.main(['status', '--json']);"
        "print([name for name in ('trio', 'construct', 'hypothesis', 'totemd_protocol', 'asyncio', 'subprocess',"
        " 'totemd.config', 'totemd.files.core.tree', 'totemd.ha.admin.operations', 'hashlib', 'ssl', 'tempfile')"
        " if name in sys.modules], file=sys.stderr); sys.exit(status)"
    )
    environment = {**os.environ, "TOTEMD_SOCKET": str(daemon.path)}
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, env=environment, check=True)
    assert done.stderr == "[]\n"
    assert json.loads(done.stdout)["quorate"] is True


@pytest.mark.parametrize(
    "words",
    [
        ("cluster", "create", "sea", "--address", "127.9.8.1", "--config", "{private}/corosync.conf"),
        ("cluster", "separate", "--i-know", "--config", "{private}/corosync.conf", "--state-dir", "{private}/state"),
    ],
)
def test_permission_error_is_one_line(common_path: Path, words: tuple[str, ...]) -> None:
    done = without_rights(common_path, "totemd.cli.ctl", *words)
    assert done.returncode == 1
    assert "Traceback" not in done.stderr
    assert done.stderr.startswith("totemctl: ")
    assert "ermission denied" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("words", [("-t",), ()])
def test_daemon_permission_error_is_one_line(common_path: Path, words: tuple[str, ...]) -> None:
    conf = common_path / "corosync.conf"
    conf.write_text(
        "totem {\n version: 2\n cluster_name: a\n transport: udpu\n interface {\n bindnetaddr: 127.0.0.0\n }\n}\n"
        "nodelist {\n node {\n nodeid: 1\n ring0_addr: 127.0.0.1\n }\n}\n"
    )
    conf.chmod(0o644)
    done = without_rights(
        common_path,
        "totemd.cli.daemon",
        *words,
        "-c",
        str(conf),
        "--state-dir",
        "{private}/state",
        "--run-dir",
        "/run/t",
    )
    assert done.returncode == 1
    assert "Traceback" not in done.stderr
    assert "ermission denied; run it as root" in done.stderr


def without_rights(directory: Path, module: str, *words: str) -> subprocess.CompletedProcess[str]:
    """Run the module as a user with no access to the directory {private}."""
    if os.geteuid() != 0:
        pytest.skip("who is not root cannot be somebody else")
    private = directory / "private"
    (private / "state").mkdir(parents=True)
    private.chmod(0o700)
    program = f"""
import sys
sys.path.append({str(Path(__file__).parents[1] / "lab")!r})
from totemd_lab.unprivileged import acting_as
with acting_as(65534):
    import {module} as command
    sys.exit(command.main(sys.argv[1:]))
"""
    return subprocess.run(
        [sys.executable, "-c", program, *(word.format(private=private) for word in words)],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
        cwd="/",
    )


@pytest.mark.slow
def test_full_or_closed_output_streams(daemon: FakeDaemon) -> None:
    command = f"{sys.executable} -m totemd.cli.ctl --socket {daemon.path}"
    for end, status, error in (
        ("status >/dev/full", 1, "totemctl: No space left on device\n"),
        ("status >&-", 0, ""),
        ("cluster join - <&-", 1, "totemctl: "),
    ):
        done = subprocess.run(f"{command} {end}", shell=True, capture_output=True, text=True, check=False, timeout=60)
        assert (done.returncode, done.stderr[: len(error)]) == (status, error), done.stderr
        assert "Traceback" not in done.stderr


def object_of_the_error(capsys):
    """Parse the JSON error on stderr. stdout must be empty or, for existing scripts, identical."""
    out, err = capsys.readouterr()
    assert out in ("", err)
    return json.loads(err)


@pytest.mark.parametrize(
    "words",
    [
        "status",
        "nodes",
        "watch",
        "top",
        "expected",
        "node votes n1 1",
        "cpg join chat",
        "cpg send chat hello",
        "cpg groups",
        "cmap get a.b",
        "cmap set a.b 1",
        "cmap list",
        "cmap track a.",
        "stats",
        "node kill n1",
        "node shutdown",
        "reload",
        "cluster status",
        "cluster config show",
        "decode nothing.pcap",
    ],
)
def test_errors_are_json_objects_with_json_option(tmp_path, capsys, monkeypatch, words):
    monkeypatch.chdir(tmp_path)
    status = ctl.main(["--socket", "none", *words.split(), "--json"])
    told = object_of_the_error(capsys)
    assert told["code"] == status > 0
    assert told["error"]


@pytest.mark.slow
def test_usage_errors_are_json_objects_with_json_option(capsys):
    for command in manuals.programs()["totemctl"].walk():
        words = " ".join(command.words)
        assert ctl.main([*command.words[1:], "--json", "--no-such-option"]) == 64, words
        told = object_of_the_error(capsys)
        assert told["code"] == 64
        assert "--help" in told["error"]


def test_json_option_of_a_wrapped_command_is_ignored(capsys):
    assert ctl.main(["cluster", "wait-quorum", "--no-such-option", "--", "show", "--json"]) == 64
    assert capsys.readouterr().err.startswith("usage: ")


def test_a_short_command_loads_only_the_modules_that_it_uses(daemon: FakeDaemon) -> None:
    program = "import sys; from totemd.cli import ctl; ctl.main({}); print(*sys.modules, file=sys.stderr)"
    environment = {**os.environ, "TOTEMD_SOCKET": str(daemon.path)}

    def run(argument: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-c", program.format(argument), "status", "--json"]
        return subprocess.run(command, capture_output=True, text=True, env=environment, check=True)

    # A caller that passes the arguments keeps its process's way of importing.
    own_process, called = run(""), run("sys.argv[1:]")
    assert json.loads(own_process.stdout).keys() == json.loads(called.stdout).keys()
    assert len(own_process.stderr.split()) < 0.9 * len(called.stderr.split())


def test_a_short_command_leaves_the_imports_of_other_code_alone() -> None:
    # Generated code may have no module name.
    program = """
import sys
from totemd.cli import ctl
ctl.main()
exec("import colorsys", {})
import sched
assert {"colorsys", "sched"} <= sys.modules.keys()
"""
    subprocess.run([sys.executable, "-c", program, "decode", "00"], check=True, timeout=60)


@pytest.mark.parametrize("words", ["alerts follow", "lock web -- true", "web serve", "witness serve"])
def test_a_command_that_runs_unattended_loads_its_code_at_once(words: str) -> None:
    program = """
import sys
from totemd.cli import ctl
ctl.Once.run = lambda *_: print(sys.get_lazy_imports()) or 0
ctl.main()
"""
    assert subprocess.check_output([sys.executable, "-c", program, *words.split()], timeout=60) == b"normal\n"
