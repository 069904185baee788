"""`totemctl demo` with real daemons cleans up after success, failure and interruption."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from totemd.cli.developer import demo
from totemd.testing import Cluster
from totemd_lab.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.realtime]

DEMO = [sys.executable, "-m", "totemd.cli.ctl", "demo"]
EXAMPLES = Path(__file__).parents[2] / "examples"


@pytest.fixture
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The demo's temporary directory (a short path: sockets are made in it), which must be empty again at the end."""
    directory = tmp_path_factory.mktemp("d")
    yield directory
    assert list(directory.iterdir()) == []
    assert processes_with(str(directory)) == []


def processes_with(word: str) -> list[int]:
    """Processes that have `word` in their command line."""
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        try:
            command = (entry / "cmdline").read_bytes()
        except OSError:
            continue
        if word.encode() in command:
            found.append(int(entry.name))
    return found


def start_demo(directory: Path, *words: str) -> subprocess.Popen[str]:
    environment = {**os.environ, "TMPDIR": str(directory)}
    return subprocess.Popen(
        [*DEMO, *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment,
        start_new_session=True,
    )


def read_until(process: subprocess.Popen[str], word: str) -> str:
    assert process.stdout is not None
    for line in process.stdout:
        if word in line:
            return line
    raise AssertionError(f"{word!r} never came")


@pytest.mark.slow
def test_demo_ends_well(directory: Path) -> None:
    with start_demo(directory, "--json") as process:
        out, err = process.communicate(timeout=60)
    assert (process.returncode, err) == (0, "")
    facts = json.loads(out)
    assert len({tuple(found.items()) for found in facts["order"].values()}) == 1
    assert facts["order"]["alpha"]["messages"] == 900
    assert facts["exit_status_without_quorum"] == 2


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interrupted_demo_cleans_up(directory: Path, number: signal.Signals) -> None:
    with start_demo(directory) as process:
        read_until(process, "== 2.")
        process.send_signal(number)
        _, err = process.communicate(timeout=60)
    assert process.returncode == 128 + number
    assert "cleaned up" in err
    assert "Traceback" not in err


def test_demo_whose_daemon_dies_says_so(directory: Path) -> None:
    with start_demo(directory) as process:
        read_until(process, "== 3.")
        (alpha,) = directory.glob("*/alpha")
        for pid in processes_with(str(alpha)):
            os.kill(pid, signal.SIGKILL)
        _, err = process.communicate(timeout=60)
    assert process.returncode == 1
    assert re.search(r"--- totemd on alpha \(exited with status -9\), end of its log:\n.+", err)
    assert "Traceback" not in err


def test_demo_whose_reader_goes_away_cleans_up(directory: Path) -> None:
    with start_demo(directory) as process:
        read_until(process, "== 1.")
        assert process.stdout is not None
        process.stdout.close()
        process.wait(60)
    assert process.returncode == 141


def start_during_signal(signals: demo.Signals, started: list[str]) -> None:
    with signals.held():
        os.kill(os.getpid(), signal.SIGTERM)
        started.append("alpha")


def test_a_signal_during_process_startup_is_deferred() -> None:
    with demo.Signals() as signals:
        started: list[str] = []
        with pytest.raises(demo.Interrupted) as caught:
            start_during_signal(signals, started)
        assert started == ["alpha"]
        assert caught.value.status == 143
        os.kill(os.getpid(), signal.SIGTERM)


def test_killed_demo_cleans_up(directory: Path) -> None:
    with start_demo(directory) as process:
        read_until(process, "== 2.")
        process.kill()
    assert wait_until(lambda: not any(directory.iterdir()) and not processes_with(str(directory)), 20)


@contextmanager
def example(name: str, socket: Path) -> Iterator[subprocess.Popen[str]]:
    """Run an example until the block ends, and end it with Ctrl-C."""
    command = [sys.executable, str(EXAMPLES / name), str(socket)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=30)
            assert process.returncode == 0
        finally:
            process.kill()


def type_numbers(process: subprocess.Popen[str], *lines: str) -> None:
    assert process.stdin is not None
    process.stdin.writelines(f"{line}\n" for line in lines)
    process.stdin.flush()


@pytest.mark.slow
def test_examples_with_real_daemons() -> None:
    with Cluster() as cluster:
        with example("watch_quorum.py", cluster.nodes[0].socket) as watch:
            assert read_until(watch, "quorate").startswith("quorate: 3 of 3 votes")
        with example("replicated_counter.py", cluster.nodes[0].files_socket) as first:
            read_until(first, "value: 0")
            type_numbers(first, "5", "-2", "nonsense")
            read_until(first, "value: 3")
            with example("replicated_counter.py", cluster.nodes[1].files_socket) as second:
                read_until(second, "value: 3")
                type_numbers(second, "4")
                read_until(second, "value: 7")
                read_until(first, "value: 7")
