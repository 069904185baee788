"""The store, the mount and the runner run for months, so they load no large module that they never use."""

import shutil
import subprocess
import sys
from importlib.machinery import EXTENSION_SUFFIXES
from pathlib import Path

import pytest

import totemd
from compiling import hot_modules

pytestmark = pytest.mark.realtime

PROGRAM = """
import sys
from totemd.cli.entry import totemd_files

assert totemd_files() == 1
print(*sys.modules)
"""

NEVER = {"_ssl", "_bz2", "_lzma", "idna.core", "asyncio", "totemd.config", "totemd.services.cmap", "totemd.admin"}


def loaded_by(*words: str | Path) -> set[str]:
    """Return the modules of a command that fails at its first step after the imports."""
    command = [sys.executable, "-c", PROGRAM, *map(str, words)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return set(done.stdout.split())


def test_the_store_loads_neither_tls_nor_the_configuration_parser(tmp_path: Path) -> None:
    (tmp_path / "run").touch()
    loaded = loaded_by("serve", "--state-dir", tmp_path, "--run-dir", tmp_path / "run", "--socket", tmp_path / "none")
    assert "totemd.files.store.server" in loaded
    assert not loaded & NEVER


def test_the_mount_loads_no_replication_code(tmp_path: Path) -> None:
    loaded = loaded_by("mount", tmp_path, "--socket", tmp_path / "none")
    assert "totemd.files.mount.operations" in loaded
    assert not loaded & {*NEVER, "trio", "sqlite3", "tempfile", "totemd.files.core.state", "totemd.files.core.messages"}


RUNNER = """
import sys
sys.path.insert(0, sys.argv.pop(1))
from totemd.cli.entry import totemd_services

try:
    totemd_services()
except SystemExit:
    import totemd.ha.runner.process
    print(*sys.modules)
"""


def test_only_the_runner_passes_over_the_compiled_modules(tmp_path: Path) -> None:
    package = shutil.copytree(Path(totemd.__file__).parent, tmp_path / "totemd")
    for module in hot_modules(package):
        # The import of this file fails.
        module.with_suffix(EXTENSION_SUFFIXES[0]).touch()

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-c", RUNNER, str(tmp_path), *words]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    runner = run("run", "--help")
    assert runner.returncode == 0, runner.stderr
    loaded = set(runner.stdout.split())
    assert loaded >= {"totemd.limits", "totemd.client.protocol", "msgpack._cmsgpack"}
    assert not loaded & {"_bz2", "_lzma", "idna.core"}
    assert f"limits{EXTENSION_SUFFIXES[0]}" in run("--version").stderr

    # A compiled module would load second copies of the modules that it imports.
    (package / "client/protocol.py").unlink()
    assert "No module named 'totemd.client.protocol'" in run("run", "--help").stderr
