"""`totemctl history` from the user's view."""

import json
import time

import pytest

from fake_daemon import SILENCE, FakeDaemon
from totemd.cli import ctl
from totemd.services.history.event import EventKind

pytestmark = pytest.mark.realtime

EVENTS = [
    {"node": 1, "number": 7, "time": 1e9, "kind": "membership", "nodes": [3], "text": "node 3 left in order",
     "details": {"left": {"left": [3]}, "mentions": [[0, 6, 3]]}},
    {"node": 9, "number": 2, "time": 1e9 + 60, "kind": "started", "nodes": [9], "text": "\x1b[31m", "details": {}},
]  # fmt: skip


@pytest.fixture
def daemon(tmp_path):
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("history", {"events": EVENTS})
        yield daemon


def run(daemon, *words):
    return ctl.main(["--socket", str(daemon.path), "history", *words])


def test_a_line_for_each_event(daemon, capsys):
    assert run(daemon) == 0
    when = [time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds)) for seconds in (1e9, 1e9 + 60)]
    assert capsys.readouterr().out == f"{when[0]}  n1: n3 left in order\n{when[1]}  node 9: \\x1b[31m\n"


def test_filters_are_passed_to_the_daemon(daemon, capsys):
    assert run(daemon, "--json", "--node", "n2", "--node", "17", "--kind", "started", "--since", "2001-01-01") == 0
    assert json.loads(capsys.readouterr().out) == {"events": EVENTS, "revisions": []}
    (asked,) = [given for do, given in daemon.seen if do == "history"]
    assert (asked["nodes"], asked["kinds"], asked["limit"]) == ("2,17", "started", 100)
    assert asked["since"] == time.mktime((2001, 1, 1, 0, 0, 0, 0, 0, -1))
    assert run(daemon, "--node", "nobody") == 1
    assert "'nobody' is not a node of this cluster" in capsys.readouterr().err


def test_follow_prints_new_events(daemon, capsys):
    def history(connection, ident, arguments):
        for event in (EVENTS[1], EVENTS[0] | {"number": 8}):
            connection.event(ident - 1, "history", event)
        connection.send({"id": ident, "ok": {"events": EVENTS}})
        connection.close("that is all")
        return SILENCE

    daemon.on("history_track", {})
    daemon.handlers["history"] = history
    assert run(daemon, "--follow", "--json", "--kind", "membership") == 1
    out, err = capsys.readouterr()
    assert [json.loads(line)["number"] for line in out.splitlines()] == [7, 2, 8]
    assert "that is all" in err


def test_help_names_all_kinds():
    text = ctl.build_parser()._subparsers._group_actions[0].choices["history"].format_help()
    assert [kind for kind in EventKind if kind.value not in text] == []


def test_a_guess_is_followed_by_what_is_known_now(daemon, capsys):
    def event(node, number, kind, **details):
        return {**EVENTS[1], "node": node, "number": number, "kind": kind, "nodes": [3], "details": details}

    left = event(1, 7, "membership", left={"machine_silent": [3]})
    events = [left, event(3, 2, "crashed"), event(1, 8, "membership", joined=[3])]
    daemon.on("history", {"events": events})
    assert run(daemon, "--json") == 0
    (revision,) = json.loads(capsys.readouterr().out)["revisions"]
    assert [revision[key] for key in ("node", "number", "nodeid", "code")] == [1, 7, 3, "back.crash"]
    assert run(daemon) == 0
    assert [line.startswith(" ") for line in capsys.readouterr().out.splitlines()] == [False, True, False, False]
