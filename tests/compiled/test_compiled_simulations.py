"""Simulations run on the compiled build unless they patch the code, and their failures there are reported."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from totemd_lab.requirements import require_compiled

pytestmark = [pytest.mark.slow, pytest.mark.gate]

ROOT = Path(__file__).parents[2]
TESTS = """
import os, time, pytest, totemd.ids

pytestmark = [pytest.mark.slow, pytest.mark.simulation]
COMPILED = totemd.ids.__file__.endswith(".so")

def test_failing(): assert not COMPILED, "the reason"
def test_crashing(): os._exit(3)
@pytest.mark.timeout(0.1, func_only=True)
def test_hanging(): time.sleep(60)
def test_compiled(): assert COMPILED
def test_patching(monkeypatch): assert not COMPILED
@pytest.mark.plain
def test_plain(): assert not COMPILED
"""


def test_each_result_is_that_of_the_right_build(tmp_path):
    require_compiled()
    (tmp_path / "test_some.py").write_text(TESTS)
    (tmp_path / "conftest.py").symlink_to(ROOT / "tests/conftest.py")
    (tmp_path / "pytest.ini").write_text(f"[pytest]\npythonpath = {ROOT}/tests/lab {ROOT}/packaging\n")
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    command = [sys.executable, "-m", "pytest", "--failures-at-once", "-rp"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    passed = [line.partition("::test_")[2] for line in done.stdout.splitlines() if line.startswith("PASSED")]
    assert passed == ["compiled", "patching", "plain"], done.stdout
    before_the_summary = done.stdout.partition("= FAILURES =")[0]
    for part in ("AssertionError: the reason", "has exited with status 3", "Timeout"):
        assert part in before_the_summary
