"""The store and the mount run for months, so they load no large module that they never use."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.realtime

PROGRAM = """
import sys
from totemd.cli.entry import totemd_files

assert totemd_files() == 1
print(*sys.modules)
"""

NEVER = {"_ssl", "_bz2", "_lzma", "asyncio", "totemd.config", "totemd.services.cmap", "totemd.admin"}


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
