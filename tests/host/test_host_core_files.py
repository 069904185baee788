"""A process that holds keys prints a traceback instead of dumping core."""

import os
import resource
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from totemd_lab.network.reservations import reserve_port
from worlds.small_configuration import small_text

pytestmark = pytest.mark.realtime

ABORT = "import os; os.abort()"


def ended(directory: Path, *words: str, wait_for: str = "") -> tuple[bool, str]:
    """Run Python and send SIGABRT once it prints `wait_for`. Return whether it dumped core, and its stderr."""

    def allow() -> None:
        hard = resource.getrlimit(resource.RLIMIT_CORE)[1]
        resource.setrlimit(resource.RLIMIT_CORE, (hard, hard))

    said = directory / "stderr"
    with said.open("wb") as stderr:
        process = subprocess.Popen([sys.executable, *words], cwd=directory, stderr=stderr, preexec_fn=allow)
    end = time.monotonic() + 30
    while wait_for and wait_for not in said.read_text():
        assert time.monotonic() < end, said.read_text()
        time.sleep(0.05)
    if wait_for:
        process.send_signal(signal.SIGABRT)
    _, status = os.waitpid(process.pid, 0)
    process.returncode = 0
    assert os.WTERMSIG(status) == signal.SIGABRT
    return os.WCOREDUMP(status), said.read_text()


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    if not ended(tmp_path, "-c", ABORT)[0]:
        pytest.skip("this machine makes no core files")
    return tmp_path


def test_no_core_dump_when_disabled(directory: Path) -> None:
    words = f"from totemd.host.core_files import *; disable_core_dumps(); {ABORT}"
    assert ended(directory, "-c", words) == (False, "")


def test_no_core_dump_when_the_watchdog_aborts_the_daemon(directory: Path) -> None:
    (directory / "conf").write_text(small_text("127.0.0.1", interface=f"mcastport: {reserve_port()}"))
    words = ["-m", "totemd.cli.daemon", "-c", "conf", "--state-dir", "state", "--run-dir", "run"]
    dumped, said = ended(directory, *words, wait_for="ready to provide service")
    assert not dumped
    assert "Fatal Python error: Aborted" in said
    assert "in run" in said
