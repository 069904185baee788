"""tests/client passes on the compiled build too: the tests, their programs and their daemons all import that build."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import markers
from totemd_lab.booted.image import INSTALLED
from totemd_lab.requirements import require_compiled

# This repeats test_client_programs.py, which must run alone.
pytestmark = [pytest.mark.slow, pytest.mark.realtime, pytest.mark.alone]

ROOT = Path(__file__).parents[2]

PYTEST = """
import sys, pytest, totemd.ids
assert totemd.ids.__file__.endswith(".so"), totemd.ids.__file__
sys.exit(pytest.main(sys.argv[1:]))
"""


def run_compiled(paths, *options):
    require_compiled()
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment["PYTHONPATH"] = str(INSTALLED)
    command = [sys.executable, "-c", PYTEST, "-q", "-p", "no:cacheprovider", *options, *paths]
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr[-2000:]


@pytest.mark.gate
def test_the_main_tests():
    run_compiled(markers.files_with("compiled"), "--suite=basic", "--hypothesis-profile=quick")


@pytest.mark.parametrize("path", sorted(ROOT.glob("tests/client/test_*.py")), ids=lambda path: path.name)
def test_all_tests(path):
    run_compiled([path])


@pytest.mark.gate
def test_a_python_without_libraries_imports_it_through_the_link(tmp_path):
    """tests/packaging checks this on a booted host, but with plain Python."""
    require_compiled()
    (tmp_path / "system-python").mkdir()
    shutil.copy(ROOT / "packaging/system_python.py", tmp_path / "system-python/__init__.py")
    (tmp_path / "current").symlink_to(Path(INSTALLED).parents[2])
    (tmp_path / "totemd").symlink_to("system-python")
    program = "from totemd.client import blocking, open_files, protocol; assert protocol.__file__.endswith('.so')"
    subprocess.run([sys.executable, "-ESc", program], cwd=tmp_path, check=True)
