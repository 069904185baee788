"""The tests do not depend on how pytest is started, or on who may read the clone."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.realtime

LAB = Path(__file__).parent / "lab"

AS_UNDER_NOHUP = """
import os, signal, subprocess, inherited
for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT):
    signal.signal(number, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
os.umask(0o077)
inherited.reset()
signal.raise_signal(signal.SIGHUP)
print(subprocess.run(["cat", "/proc/self/status"], capture_output=True, text=True).stdout)
"""

AS_NOBODY = """
import os
from totemd_lab.unprivileged import acting_as
with acting_as(65534):
    import private, _csv
    print(private.USER, os.access(private.__file__, os.R_OK, effective_ids=True))
print(os.geteuid())
"""


def output(program: str, *path: Path) -> str:
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (LAB, *path)))}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_programs_inherit_no_ignored_or_blocked_signals() -> None:
    status = dict(line.split(":\t", 1) for line in output(AS_UNDER_NOHUP).splitlines() if ":\t" in line)
    # The C library keeps two real-time signals for itself.
    ignored = int(status["SigIgn"], 16) & (1 << 31) - 1
    assert (ignored, int(status["SigBlk"], 16), status["Umask"]) == (0, 0, "0022")


@pytest.mark.root
@pytest.mark.gate
def test_another_user_imports_from_a_private_directory(tmp_path: Path) -> None:
    (tmp_path / "private.py").write_text("import os\nUSER = os.geteuid()\n")
    tmp_path.chmod(0o700)
    assert output(AS_NOBODY, tmp_path).split() == ["65534", "False", "0"]
