"""The fuzzer follows coverage to a bug that random inputs would not reach."""

import subprocess
import sys
from pathlib import Path

import pytest

import libfuzzer
from totemd_lab.requirements import refuse

pytestmark = pytest.mark.slow

PROGRAM = """\
import sys
import libfuzzer

def target(data):
    if len(data) >= 6 and data[0] == 84 and data[1] == 79 and data[2] == 84 and data[3] == 69 and data[4] == 77:
        raise ValueError("the planted bug")

libfuzzer.fuzz(target, (sys.argv[1],), ["fuzzer", "-seed=1", "-runs=500000", "-max_len=16"])
"""


def fuzz(directory, watched):
    try:
        libfuzzer.load()
    except libfuzzer.NotInstalled as problem:
        refuse(str(problem))
    environment = {"PYTHONPATH": str(Path(__file__).parent), "PATH": "/usr/bin"}
    command = [sys.executable, "-c", PROGRAM, watched]
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, timeout=120)


def test_a_bug_behind_five_comparisons_is_found_and_saved(tmp_path):
    done = fuzz(tmp_path, "<string>")
    assert done.returncode != 0
    assert "ValueError: the planted bug" in done.stderr
    (finding,) = tmp_path.glob("crash-*")
    assert finding.read_bytes().startswith(b"TOTEM")


def test_the_bug_is_not_found_without_its_coverage(tmp_path):
    done = fuzz(tmp_path, libfuzzer.__file__)
    assert done.returncode == 0, done.stderr
    assert "Done 500000 runs" in done.stderr
