"""`totemctl top`: its screen contents and how it exits."""

import json
import os
import pty
import subprocess
import sys
from dataclasses import replace

import pytest

from fake_daemon import NODES, STATUS, FakeDaemon
from totemd.cli import ctl
from totemd.cli.monitoring import top
from totemd.cli.monitoring.top_page import Sample, page, rates
from totemd.client.records import ClusterWarning, Hearing, NodeLink, decode_nodes, decode_status
from totemd.presentation.times import ago

pytestmark = pytest.mark.realtime

STATS = {"groups": {"messages_delivered": 10, "messages_sent": 5}, "ring": {"laps": 100}, "dropped": {"one": 1}}


def sample(clock=0.0, stats=STATS, **changes):
    return Sample(1e9, clock, replace(decode_status(STATUS), **changes), decode_nodes(NODES), stats)


def text(lines):
    return ["".join(piece for piece, _ in line) for line in lines]


def test_rates():
    later = {**STATS, "groups": {"messages_delivered": 2010, "messages_sent": 5}, "dropped": {"one": 1, "two": 4}}
    assert rates(sample(2.0, later), sample()) == {
        "messages_delivered": 1000,
        "messages_sent": 0,
        "packets_asked_again": 0,
        "datagrams_dropped": 2,
        "rotations": 0,
    }
    assert rates(sample(2.0), None) is None
    assert rates(sample(2.0, incarnation="b2"), sample()) is None


def test_the_screen_fits_eighty_columns():
    links = (NodeLink(0, "a", up=True, latency_ms=12345.6, loss_percent=100.0), NodeLink(1, "b", up=False))
    nodes = tuple(replace(node, name="long" * 20, links=links) for node in decode_nodes(NODES))
    warning = ClusterWarning("link", (1,), "node 3 does not hear node 1, \x1b[2J and so on: " * 3)
    change = replace(decode_status(STATUS).last_change, reason="joined: 3; " * 20)
    now = replace(sample(2.0, cluster_name="sea" * 30, warnings=(warning,), last_change=change), nodes=nodes)
    lines = text(page(now, sample()))
    assert max(map(len, lines)) < 80
    assert "\x1b" not in "".join(lines)
    assert sum(line.endswith("  1/2") for line in lines) == 3


def test_problems_are_displayed():
    lines = "\n".join(text(page(sample(quorate=False), None)))
    assert "NO QUORUM: 3 of 3 votes, 2 needed  ring 1.9" in lines
    assert "4 s ago: n3 joined" in lines
    (row,) = [line for line in lines.splitlines() if line.startswith("n4")]
    assert row.split() == ["n4", "4", "absent", "1", *"----"]


def test_link_quality_per_node():
    """Uses the worse direction of the members' reports if available, and otherwise the best link."""
    links = (NodeLink(0, "a", True, "", 5.0, None, 40.0, 0.1), NodeLink(1, "b", True, "", 7.0, None, 0.0, 0.2))
    told = Hearing(0.25, lost_from_percent=3.0, lost_to_percent=31.4, heard_ago_s=1.23, asked_again=42)
    _, second, third, _ = decode_nodes(NODES)
    nodes = (replace(second, hearing=told, links=links), replace(third, links=links))
    rows = [line for line in text(page(replace(sample(), nodes=nodes), None)) if line.startswith("n")]
    assert " ".join(rows[0].split()) == "n2 2 member 1 0.2 ms 31 % 1.2 s 42 2/2"
    assert " ".join(rows[1].split()) == "n3 3 member 1 7.0 ms 0 % 0.2 s - 2/2"


def test_ages_are_formatted():
    assert [ago(seconds) for seconds in (0.4, 119, 120, 7199, 7200, 172800)] == [
        *("0 s", "119 s", "2 min", "119 min", "2 h", "2 days")
    ]


@pytest.fixture
def daemon(tmp_path):
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("stats", STATS)
        yield daemon


def test_once(daemon, capsys):
    command = ["--socket", str(daemon.path), "top", "--every", "0.1"]
    assert ctl.main(command) == 0
    assert capsys.readouterr().out.startswith("lab  quorate: 3 of 3 votes, 2 needed  ring 1.9")
    assert ctl.main([*command, "--once", "--json"]) == 0
    found = json.loads(capsys.readouterr().out)
    assert (found["status"]["quorate"], len(found["nodes"]), found["rates"]["rotations"]) == (True, 4, 0)


def test_json_mode_continues_while_the_daemon_is_down(daemon, capsys, monkeypatch):
    def sleep(seconds):
        if not daemon.seen:
            raise KeyboardInterrupt
        daemon.seen.clear()
        daemon.stop()

    monkeypatch.setattr(top.time, "sleep", sleep)
    assert ctl.main(["--socket", str(daemon.path), "top", "--json"]) == 130
    first, second = map(json.loads, capsys.readouterr().out.splitlines())
    assert first["status"]["quorate"]
    assert second["error"]


def test_q_quits_in_a_terminal(daemon):
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "totemd.cli.ctl", "--socket", str(daemon.path), "top"]
    environment = {**os.environ, "TERM": "xterm", "LINES": "24", "COLUMNS": "80"}
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment) as process:
        os.close(theirs)
        shown = b""
        while b"quorate" not in shown:
            shown += os.read(ours, 4096)
        os.write(ours, b"q")
        while process.poll() is None:
            try:
                shown += os.read(ours, 4096)
            except OSError:
                # The other end of the terminal is closed.
                break
    os.close(ours)
    assert process.returncode == 0
    assert b"Traceback" not in shown


@pytest.mark.parametrize("options", [["--once"], ["--once", "--json"]])
def test_printed_output_needs_no_curses(daemon, options):
    program = "import sys; sys.modules['_curses'] = None; from totemd.cli.ctl import main; sys.exit(main(sys.argv[1:]))"
    command = [sys.executable, "-c", program, "--socket", str(daemon.path), "top", "--every", "0.1", *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    assert "n4" in done.stdout
