"""`make test-system` installs the compiled daemon again exactly when a shipped file has changed."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.installs]

ROOT = Path(__file__).parents[2]
FILES = (
    "src/totemd/node/node.py",
    "src/totemd/daemon/_syscalls.c",
    "src/totemd/web/page.js",
    "protocol/totemd_protocol/ring.py",
    "packaging/systemd/totemd.service",
    "examples/example.py",
    "pyproject.toml",
    "constraints.txt",
)


def rebuilds(clone: Path) -> bool:
    """Run make with a Python that only notes that it was called."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MAKE")}
    subprocess.run(["make", ".venv-compiled/installed"], cwd=clone, env=environment, capture_output=True, check=True)
    for stamp in ("sources", "installed"):
        # The next step may come within the same tick of the file system's clock.
        os.utime(clone / ".venv-compiled" / stamp, (1, 1))
    called = (clone / "called").exists()
    (clone / "called").unlink(missing_ok=True)
    return called


def write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    shutil.copy(ROOT / "Makefile", tmp_path)
    for name in FILES:
        write(tmp_path / name, "first")
    programs = {".venv-compiled/bin/python": "touch called", ".venv-compiled/bin/pip": "", "packaging/python": ""}
    for name, command in programs.items():
        write(tmp_path / name, f"#!/bin/sh\n{command}\n")
        (tmp_path / name).chmod(0o755)
    assert rebuilds(tmp_path)
    return tmp_path


@pytest.mark.parametrize("name", FILES)
def test_a_change_a_rename_and_a_deletion_each_rebuild(clone: Path, name: str) -> None:
    file = clone / name
    file.write_text("other")
    assert rebuilds(clone)
    moved = file.rename(clone / "src/moved")
    assert rebuilds(clone)
    moved.unlink()
    assert rebuilds(clone)


def test_other_changes_do_not_rebuild(clone: Path) -> None:
    for name in ("src/totemd/__pycache__/ids.pyc", "tests/test_new.py", "docs/files.md"):
        write(clone / name, "new")
    (clone / FILES[0]).touch()
    assert not rebuilds(clone)
