"""Command-line behaviour of `totemctl why` and `totemctl report`."""

import json
import tarfile
import time

import pytest

from fake_daemon import STATUS, FakeDaemon
from totemd.admin import service_units
from totemd.cli import ctl
from totemd.client.errors import CannotConnect
from totemd.services.history.event import EventKind, HistoryEvent, encode_event
from totemd.services.history.node_log import NodeLog, make_entry
from totemd.services.history.service import own_file

pytestmark = pytest.mark.realtime

WENT = {"node": 1, "number": 7, "time": 1e9, "kind": "membership", "nodes": [4], "text": "node 4 is silent",
        "details": {"left": {"machine_silent": [4]}}}  # fmt: skip
CONFIG = """totem {
 version: 2
 cluster_name: lab
 transport: udpu
 key: 0123456789
}
nodelist {
 node {
  ring0_addr: 127.0.0.1
  nodeid: 3
 }
}
quorum {
 provider: corosync_votequorum
}
"""


@pytest.fixture
def daemon(tmp_path):
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("history", {"events": [WENT]})
        yield daemon


@pytest.fixture
def run(tmp_path):
    """Command runner. No daemon runs unless the test also uses the `daemon` fixture."""
    (tmp_path / "corosync.conf").write_text(CONFIG)
    files = ("--config", str(tmp_path / "corosync.conf"), "--state-dir", str(tmp_path))
    return lambda command, *words: ctl.main(["--socket", str(tmp_path / "socket"), command, *files, *words])


def test_prints_reason_evidence_and_remedy(run, daemon, capsys):
    daemon.on(
        "status",
        {
            **STATUS,
            "warnings": [
                {
                    "kind": "link",
                    "nodes": [2],
                    "text": "node 2 is slow; hurry",
                    "problem": "node 2 is slow",
                    "remedy": "hurry",
                    "mentions": [[0, 6, 2]],
                }
            ],
        },
    )
    assert run("why") == 0
    when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(1e9))
    assert (
        capsys.readouterr().out
        == f"""\
n4 is unreachable (no reply from daemon or host).

Evidence:
  {when}  n1: node 4 is silent

Still uncertain: the node may have lost power, stalled or been disconnected; the cause will be known when it is back.

To do: check that host's console and power, then its cable and switch port.

Other findings:
  n2 is slow.
    -> hurry
"""
    )
    assert run("why", "--json") == 0
    told = json.loads(capsys.readouterr().out)
    assert (told["cause"], told["nodes"], told["evidence"]) == ("silence", [4], [WENT])
    assert [other["remedy"] for other in told["others"]] == ["hurry"]


def test_an_unresponsive_daemon_is_not_reported_as_crashed(run, monkeypatch, capsys):
    def connect(socket, *, name):
        try:
            raise TimeoutError
        except TimeoutError:
            raise CannotConnect("socket", "it does not answer") from None

    monkeypatch.setattr("totemd.admin.monitoring.state.connect", connect)
    assert run("why") == 1
    assert capsys.readouterr().out.startswith("The daemon is running but does not answer")


def test_last_event_of_a_stopped_daemon_is_reported(run, tmp_path, capsys):
    assert run("why") == 1
    assert capsys.readouterr().out.startswith("The daemon is not running: ")
    log = NodeLog(3)
    for number, (kind, said) in enumerate(((EventKind.STARTED, "hello"), (EventKind.STOPPED, "node 3 has stopped"))):
        event = HistoryEvent(3, number + 1, 1e9, kind, (3,), said, {})
        log.append(make_entry(event, encode_event(event)))
        (tmp_path / own_file(3)).write_bytes(log.to_bytes())
        assert run("why", "--json") == 1
        told = json.loads(capsys.readouterr().out)
        assert told["cause"] == ("crash", "stopped")[number]
    assert "node 3 has stopped" in told["sentence"]


def test_a_config_file_that_prevents_startup_is_reported(run, tmp_path, capsys):
    (tmp_path / "corosync.conf").write_text("totme")
    assert run("why") == 1
    assert "cannot start: " in capsys.readouterr().out


def test_a_report_contains_everything_except_secrets(run, daemon, tmp_path, capsys):
    for request, answer in (
        ("stats", {"ring": {}}),
        ("flight_record", {"seconds": []}),
        ("cmap_list", {"entries": []}),
    ):
        daemon.on(request, answer)
    path = tmp_path / "report.tar.gz"
    assert run("report", "--output", str(path)) == 0
    assert str(path) in capsys.readouterr().out
    assert path.stat().st_mode & 0o777 == 0o600
    with tarfile.open(path) as archive:
        parts = {name.partition("/")[2]: archive.extractfile(name).read().decode() for name in archive.getnames()}
    assert parts["corosync.conf"] == CONFIG.replace("0123456789", "***")
    assert json.loads(parts["history.json"]) == [WENT]
    assert json.loads(parts["why.json"])[0]["cause"] == "silence"
    assert {"status.json", "token.json", "log.txt", "machine.txt"} <= parts.keys()
    assert run("report", "--output", str(path)) == 1
    assert "choose another path with --output FILE" in capsys.readouterr().err


def test_a_report_without_a_daemon(run, tmp_path, capsys):
    assert run("report", "--output", str(tmp_path / "report.tar.gz")) == 0
    with tarfile.open(tmp_path / "report.tar.gz") as archive:
        assert any(name.endswith("/daemon.txt") for name in archive.getnames())


@pytest.mark.parametrize("unit", ["totemd", "corosync"])
def test_advice_names_the_unit_that_runs_the_daemon(run, tmp_path, monkeypatch, capsys, unit):
    monkeypatch.setattr(service_units, "replaces_corosync", lambda: unit == "corosync")
    assert run("why") == 1
    assert f"journalctl -u {unit}`; to start it, run: systemctl start {unit}." in capsys.readouterr().out
    (tmp_path / "corosync.conf").write_text("totem {")
    assert run("why") == 1
    assert f"(check with totemd -t), then: systemctl start {unit}." in capsys.readouterr().out


def test_advice_for_other_nodes_names_the_same_unit(run, daemon, monkeypatch, capsys):
    monkeypatch.setattr(service_units, "replaces_corosync", lambda: True)
    daemon.on("history", {"events": []})
    assert run("why") == 0
    assert "systemctl start corosync" in capsys.readouterr().out
