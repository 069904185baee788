"""`totemctl watch` reports events with node names, and continues after a daemon restart."""

import io
import json

import pytest

from fake_daemon import SILENCE, FakeDaemon
from totemd.cli import ctl
from totemd.cli.monitoring import watch
from totemd.presentation.terminal.colours import Colour, Painter

pytestmark = pytest.mark.realtime

RING = {"rep": 1, "seq": 13, "id": "1.d"}
NODES = [{"nodeid": 1, "state": "member"}]
QUORUM = {"quorate": True, "ring": RING, "expected_votes": 3, "total_votes": 3, "quorum": 2, "nodes": NODES}
MEMBERS = {"kind": "regular", "ring": RING, "members": [1, 2], "joined": [], "left": [], "reason": "node 3 left"}


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Watch two incarnations of a daemon, then simulate Ctrl-C."""

    def track(connection, ident, arguments):
        connection.send({"id": ident, "ok": {"membership": MEMBERS, "quorum": QUORUM}})
        connection.event(ident, "membership", MEMBERS | {"members": [1], "left": [2], "reason": "crashed: 2, 3"})
        connection.event(ident, "quorum", QUORUM | {"quorate": False, "total_votes": 1})
        connection.event(ident, "expected_votes", {"expected_votes": 4})
        connection.event(ident, "synchronized", {"ring": RING})
        return SILENCE

    def nodes(connection, ident, arguments):
        # This request follows the subscription, so the events have already been sent.
        node = {"address": "a", "votes": 1, "local": False, "state": "member"}
        connection.send({"id": ident, "ok": {"nodes": [node | {"nodeid": n, "name": f"n{n}"} for n in (1, 2, 3)]}})
        daemon.incarnation += "1"
        connection.close("the daemon \x1bends")
        return SILENCE

    waits = []

    def sleep(seconds):
        waits.append(seconds)
        if len(waits) == 2:
            raise KeyboardInterrupt

    monkeypatch.setattr(watch.time, "sleep", sleep)
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.handlers.update(track=track, nodes=nodes)
        yield lambda *words: ctl.main(["--socket", str(daemon.path), "watch", *words])


def test_text_output(run, capsys):
    assert run() == 130
    once = [
        "members   ring 1.d: n1, n2; reason: node 3 left",
        "quorum    quorate: 3 of 3 votes, 2 needed",
        "members   ring 1.d: n1; left: n2; reason: crashed: 2, 3",
        "quorum    LOST: 1 of 3 votes, 2 needed",
        "expected  4 votes are expected now",
        "ready     ring 1.d: all members are synchronized and can send messages",
        "daemon    lost: the daemon \\x1bends; reconnecting",
    ]
    lines = [line[9:] for line in capsys.readouterr().out.splitlines()]
    assert lines == [*once, "daemon    back: it was restarted", *once]


def test_json_output(run, capsys):
    assert run("--json") == 130
    found = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    once = ["membership", "quorum", "membership", "quorum", "expected_votes", "synchronized", "daemon_lost"]
    assert [each["event"] for each in found] == [*once, "daemon_back", *once]
    assert found[7]["restarted"] is True


def test_a_frozen_daemon_is_named_as_the_cause_of_the_loss(tmp_path, monkeypatch):
    def track(connection, ident, arguments):
        assert arguments["keepalive"]
        connection.event(ident, "keepalive", {"timeout_s": 0.05})
        return {"membership": MEMBERS, "quorum": QUORUM}

    lines = []

    def note(printer, what, text, colour):
        lines.append((what, text))
        if len(lines) == 3:
            raise KeyboardInterrupt

    monkeypatch.setattr(watch._EventPrinter, "_line", note)
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.handlers.update(track=track, nodes=lambda *request: {"nodes": []})
        assert ctl.main(["--socket", str(daemon.path), "watch"]) == 130
    assert lines[-1] == ("quorum", "LOST: the daemon does not answer")


class Terminal(io.StringIO):
    def isatty(self):
        return True


def test_colour_only_on_a_terminal(monkeypatch):
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("TERM", "xterm")
    assert Painter(Terminal())("LOST", Colour.BAD) == "\x1b[1;31mLOST\x1b[0m"
    assert Painter(Terminal())("so", Colour.PLAIN) == "so"
    assert Painter(io.StringIO())("LOST", Colour.BAD) == "LOST"
    for name, value in (("NO_COLOR", "1"), ("TERM", "dumb")):
        with monkeypatch.context() as patch:
            patch.setenv(name, value)
            assert Painter(Terminal())("LOST", Colour.BAD) == "LOST"
