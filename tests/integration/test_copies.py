"""Programs that the tests fork from a preloaded process behave like programs started normally."""

import os
import subprocess
from pathlib import Path

from totemd_lab import copies
from totemd_lab.places import PYTHON


def test_a_forked_copy_behaves_like_a_fresh_process(tmp_path: Path) -> None:
    command = [PYTHON, "-m", "totemd.cli.ctl", "status"]
    environment = {**os.environ, "TOTEMD_SOCKET": str(tmp_path / "nobody")}
    copied = copies.run(command, timeout_s=100, environment=environment)
    started = subprocess.run(command, capture_output=True, text=True, check=False, env=environment)
    assert copied is not None
    assert (copied.returncode, copied.stdout, copied.stderr) == (started.returncode, started.stdout, started.stderr)
    assert environment["TOTEMD_SOCKET"] in copied.stderr


def test_interpreter_options_need_a_fresh_process() -> None:
    command = [PYTHON, "-m", "totemd.cli.ctl", "--version"]
    assert copies.run(command, timeout_s=100, environment={**os.environ, "PYTHONPROFILEIMPORTTIME": "1"}) is None
