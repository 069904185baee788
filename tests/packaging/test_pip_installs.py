"""What pip installs from a wheel or a git URL runs the demo outside the checkout."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]

pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.installs]


@pytest.mark.parametrize("origin", ["wheel", "git"])
def test_the_demo_runs_from_an_installation(tmp_path, origin):
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | {"TOTEMD_COMPILE": "0"}

    def run(*command):
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=300)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    run(sys.executable, "-m", "venv", "venv")
    source = f"git+{ROOT.as_uri()}"
    if origin == "wheel":
        run("venv/bin/pip", "wheel", "--no-deps", "--wheel-dir=wheels", ROOT)
        (source,) = tmp_path.glob("wheels/totemd-*-py3-none-any.whl")
    run("venv/bin/pip", "install", source)
    assert run("venv/bin/python", "-c", "import totemd; print(totemd.__file__)").startswith(str(tmp_path))
    assert "quorum" in run("venv/bin/totemctl", "demo")
