"""`totemctl stats` in each of its forms."""

import json

import pytest

from fake_daemon import FakeDaemon
from totemd.cli import ctl

pytestmark = pytest.mark.realtime

METRIC = {"name": "ring.laps", "kind": "counter", "help": "rotations", "unit": "", "by": "", "value": 7}


@pytest.fixture
def daemon(tmp_path):
    with FakeDaemon(tmp_path / "socket") as daemon:
        daemon.on("stats", {"ring": {"laps": 7}})
        daemon.on("metrics", {"metrics": [METRIC]})
        yield daemon


@pytest.fixture
def stats(daemon):
    return lambda *words: ctl.main(["--socket", str(daemon.path), "stats", *words])


def test_text_and_json_output(stats, capsys):
    assert stats() == 0
    assert capsys.readouterr().out == "ring.laps = 7\n"
    assert stats("--json") == 0
    assert json.loads(capsys.readouterr().out) == {"ring": {"laps": 7}}


def test_prometheus_output(stats, capsysbinary):
    assert stats("--prometheus") == 0
    out = capsysbinary.readouterr().out
    assert b"\ntotemd_ring_laps_total 7.0\n" in out
    assert b'\ntotemd_member{node="n4",node_id="4"} 0.0\n' in out


def test_textfile_is_replaced_and_world_readable(stats, tmp_path):
    file = tmp_path / "totemd.prom"
    file.write_text("old")
    file.chmod(0o600)
    assert stats("--textfile", str(file)) == 0
    assert "\ntotemd_up 1.0\n" in file.read_text()
    assert file.stat().st_mode & 0o777 == 0o644
    assert {path.name for path in tmp_path.iterdir()} == {"socket", "totemd.prom"}


def test_an_unreachable_daemon_is_reported_as_down(stats, daemon, tmp_path, capsysbinary):
    daemon.stop()
    file = tmp_path / "totemd.prom"
    assert stats("--textfile", str(file)) == 0
    assert file.read_text().splitlines()[-1] == "totemd_up 0.0"
    assert stats("--prometheus") == 1
    out, err = capsysbinary.readouterr()
    assert out == file.read_bytes()
    assert b"no totemd at" in err


def test_a_file_that_cannot_be_written(stats, tmp_path, capsys):
    assert stats("--textfile", str(tmp_path / "none" / "totemd.prom")) == 1
    assert capsys.readouterr().err.endswith("none/totemd.prom: No such file or directory\n")


@pytest.mark.parametrize("words", [("--prometheus", "--json"), ("--prometheus", "--textfile", "x")])
def test_conflicting_output_formats_are_rejected(stats, words):
    assert stats(*words) == 64
