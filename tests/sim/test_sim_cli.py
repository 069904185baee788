"""`make simulate` as a user sees it; with many seeds it is the smoke test of every change."""

import json
import signal
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest

from simulator.__main__ import main
from simulator.command import parse_nodes
from simulator.network import Network
from totemd_lab.places import PYTHON

pytestmark = pytest.mark.long

LAB = Path(__file__).parents[1] / "lab"

ROOT = Path(__file__).parents[2]


def test_seeds_without_a_violation(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seeds", "2", "--nodes", "2-3", "--jobs", "1"]) == 0
    out = capsys.readouterr().out
    assert "2 seeds on clusters of 2 to 3 nodes (--faults all): no violation" in out
    assert "seeds/s" in out


@pytest.mark.slow
def test_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--json", "--seeds", "3", "--nodes", "2", "--faults", "loss", "--jobs", "1"]) == 0
    result = json.loads(capsys.readouterr().out)
    assert (result["seeds"], result["failed"], result["faults"], result["nodes"]) == (3, [], "loss", [2, 2])
    assert result["virtual_s"] > 1


def test_one_seed_with_its_trace(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    path = tmp_path / "trace.txt"
    assert main(["--seed", "3", "--nodes", "2-3", "--trace", str(path)]) == 0
    assert "trace sha256" in capsys.readouterr().out
    assert "started, ring number on disk None" in path.read_text()
    assert main(["--seed", "3", "--nodes", "2-3", "--trace", "-"]) == 0
    captured = capsys.readouterr()
    assert captured.out == path.read_text()
    assert "trace sha256" in captured.err


@pytest.mark.slow
def test_a_schedule_is_saved_when_nothing_is_violated_too(capsys, tmp_path):
    path = tmp_path / "schedule.txt"
    assert main(["--seed", "3", "--nodes", "2", "--save", str(path)]) == 0
    digest = capsys.readouterr().out.split("trace sha256 ")[1].split()[0]
    assert main(["--schedule", str(path)]) == 0
    assert digest in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (["--nodes", "0-3"], "expected 1 to 64"),
        (["--nodes", "2-65"], "expected 1 to 64"),
        (["--nodes", "5-2"], "expected 1 to 64"),
        (["--nodes", "few"], "expected 1 to 64"),
        (["--faults", "most"], "expected one of none, loss, partitions"),
        (["--schedule", "/does/not/exist"], "cannot read the schedule"),
        (["--seed", "1", "--trace", "/does/not/exist"], "cannot write the trace"),
    ],
)
def test_wrong_usage(arguments: list[str], text: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*arguments]) == 64
    assert text in capsys.readouterr().err


def test_invalid_options_are_usage_errors() -> None:
    assert main(["--seeds", "0"]) == 64


def test_a_schedule_file_with_a_mistake_names_its_line(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    path = tmp_path / "mine.txt"
    path.write_text("nodes 3\nat 1 jump\ncalm 2\n")
    assert main(["--schedule", str(path)]) == 64
    assert f"{path}:2: wrong number of arguments for jump: expected 2, got 0" in capsys.readouterr().err


def test_a_schedule_with_a_wrong_option_is_wrong_usage(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    path = tmp_path / "mine.txt"
    path.write_text("nodes 1\ntotem token 1\nat 0 start 1\ncalm 2\n")
    assert main(["--schedule", str(path)]) == 64
    assert "token" in capsys.readouterr().err


@pytest.mark.slow
def test_a_violation_is_reported_shrunk_and_replayed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    monkeypatch.setattr("simulator.run.SETTLE_TOKENS", 2)
    monkeypatch.setattr(Network, "calm", lambda network: None)
    path = tmp_path / "small.txt"
    arguments = ["--seeds", "40", "--nodes", "3", "--faults", "partitions", "--jobs", "1"]
    assert main([*arguments, "--save", str(path)]) == 1
    out = capsys.readouterr().out
    assert "VIOLATION " in out
    assert "replay: make simulate SIMULATE_ARGS='--seed " in out
    assert f"replay: make simulate SIMULATE_ARGS='--schedule {path} --trace -'" in out
    assert main(["--schedule", str(path), "--no-shrink"]) == 1
    assert "VIOLATION " in capsys.readouterr().out


@pytest.mark.slow
def test_an_interrupted_run_reports_its_progress() -> None:
    command = [sys.executable, "-m", "simulator", "--seeds", "1000000", "--nodes", "2", "--jobs", "2"]
    process = subprocess.Popen(command, cwd=LAB, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    while len(psutil.Process(process.pid).children()) < 2:
        time.sleep(0.05)
    time.sleep(0.5)
    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=30)
    assert process.returncode == 130
    assert "interrupted after " in out
    assert "Traceback" not in err


def test_parse_nodes() -> None:
    assert parse_nodes("2-9") == (2, 9)
    assert parse_nodes("7") == (7, 7)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("seeds", "nodes", "faults"),
    [
        ("160", "2-5", "all"),
        ("40", "2-9", "all"),
        ("50", "2-5", "partitions"),
        ("50", "2-5", "crashes"),
        ("30", "2-5", "wills"),
        ("20", "2-5", "wills-sealed"),
    ],
)
def test_many_seeds_break_nothing(seeds: str, nodes: str, faults: str) -> None:
    command = [PYTHON, "-m", "simulator", "--seeds", seeds, "--nodes", nodes]
    result = subprocess.run(
        [*command, "--faults", faults, "--jobs", "2", "--no-shrink"],
        cwd=LAB,
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stdout + result.stderr
    assert "no violation" in result.stdout
