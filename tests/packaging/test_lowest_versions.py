"""The oldest dependency versions that pyproject.toml allows must work, since pip will not upgrade them."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

import markers
from totemd_lab.requirements import refuse

ROOT = Path(__file__).parents[2]
RUN_MAX_S = 1800
"""Only a last resort, since each of the repeated tests has its own time limit."""

# This repeats test_client_programs.py, which must run alone.
pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.long, pytest.mark.alone]


@pytest.fixture(scope="module")
def environment(tmp_path_factory):
    """Return environment variables with which Python imports the oldest libraries."""
    tmp_path = tmp_path_factory.mktemp("oldest")
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    wanted = [*project["optional-dependencies"]["web"], *project["dependencies"]]
    oldest = [requirement.partition(",")[0].replace(">=", "==") for requirement in wanted]
    assert all("==" in requirement for requirement in oldest)
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--target", tmp_path]
    install.append("--no-compile")  # most of it is never used
    done = subprocess.run([*install, *oldest], capture_output=True, text=True, check=False, timeout=150)
    if done.returncode and "Failed to establish a new connection" in done.stderr:
        refuse("needs pip's package index")
    assert done.returncode == 0, done.stderr
    environment = {**os.environ, "PYTHONPATH": f"{tmp_path}:{ROOT / 'src'}"}
    for name in [name for name in environment if name.startswith("PYTEST_")]:
        del environment[name]
    versions = "from importlib.metadata import version; print(version('hypercorn'), version('cryptography'))"
    seen = subprocess.run([sys.executable, "-c", versions], env=environment, capture_output=True, text=True, check=True)
    minimums = dict(requirement.split("==") for requirement in oldest)
    assert seen.stdout.split() == [minimums["hypercorn"] + ".0", minimums["cryptography"] + ".0.0"]
    return environment


# The slow tests of elections wait for failovers, and use no library that the other ones do not.
@pytest.mark.parametrize("selection", ["not slow", "slow and not test_client_election"])
@pytest.mark.timeout(RUN_MAX_S + 200)
def test_tests_pass_with_the_oldest_libraries(environment, selection):
    # A missing library feature shows up in the first few examples.
    environment = {**environment, "TOTEMD_PROGRAM_RUNS": "3"}
    options = ["-q", "-x", "-p", "no:cacheprovider", "--hypothesis-profile=quick", "-k", selection]
    command = [sys.executable, "-m", "pytest", *options, *markers.files_with("libraries")]
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False, timeout=RUN_MAX_S
    )
    assert done.returncode == 0, done.stdout[-4000:] + done.stderr[-1000:]
