"""Released versions of totemd, installed from this repository's history beside the present one.

Each has a virtual environment inside the present one, whose libraries it shares. It is created once, because a commit
does not change.
"""

import fcntl
import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import tomllib
import venv
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

from packaging.requirements import Requirement

from totemd_lab.places import SLOWNESS

PREVIOUS_RELEASE = "f24ab4475ad31896012c1596acc2b88b8a6a985d"
"""Version 0.6.0, the only release that the tests install. tests/promise/archives has the data of all releases."""

ROOT = Path(__file__).parents[3]
INSTALL_TIMEOUT_S = 150.0
COMPILE_TIMEOUT_S = 900.0
SCRIPT_TIMEOUT_S = 100.0 * SLOWNESS


class NoHistoryError(Exception):
    """The commit is not in this clone."""


class Ended(NamedTuple):
    """The result of a finished command."""

    status: int
    out: str
    errors: str


@dataclass(frozen=True)
class Installed:
    """An environment with totemd."""

    environment: Path
    commit: str = ""
    """Empty for the work tree."""

    @property
    def python(self) -> str:
        return self.program("python")

    def program(self, name: str) -> str:
        """The path of an installed program: totemd, totemctl."""
        return str(self.environment / "bin" / name)

    def script(self, name: str, *words: str, given: str = "") -> str:
        """Run a script from tests/lab in this environment, and return its output."""
        command = [self.python, str(ROOT / "tests" / "lab" / name), *words]
        done = subprocess.run(
            command, input=given, capture_output=True, text=True, timeout=SCRIPT_TIMEOUT_S, check=False
        )
        assert done.returncode == 0, f"{name}: {done.stderr}"
        return done.stdout

    def run(self, program: str, lines: Iterable[Sequence[str]]) -> list[Ended]:
        """Run command lines of an installed program."""
        told = self.script("probes/command_lines.py", self.program(program), given=json.dumps(list(lines)))
        return [Ended(*ended) for ended in json.loads(told)]


PRESENT = Installed(Path(sys.prefix))


def install_released(commit: str, *, plain: bool = False) -> Installed:
    """Install a commit unless another process already has. Raises NoHistoryError.

    `plain` skips the compilation of the hot modules, which takes minutes.
    """
    directory = PRESENT.environment / f"released-{commit[:12]}{'-plain' if plain else ''}"
    installed = Installed(directory / "environment", commit)
    done = directory / "installed"
    directory.mkdir(exist_ok=True)
    # The kernel releases the lock however its holder exits.
    with (directory / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not done.exists():
            with tempfile.TemporaryDirectory() as scratch:
                _install(extract_source(commit, Path(scratch)), installed, plain=plain)
            done.touch()
    return installed


def extract_source(commit: str, scratch: Path, *paths: str) -> Path:
    """Extract the commit's files, or only `paths`, below `scratch`, and return their directory."""
    packed = scratch / "source.zip"
    # safe.directory allows a checkout owned by another user, as may be the case in CI.
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT), "archive", f"--output={packed}", commit]
    done = subprocess.run([*git, *paths], capture_output=True, text=True, check=False)
    if done.returncode:
        raise NoHistoryError(
            f"needs the released commit {commit[:7]}, which is not in this clone: if it is a shallow one, "
            f"git fetch --unshallow ({done.stderr.strip()})"
        )
    shutil.unpack_archive(packed, scratch / "source")
    return scratch / "source"


def add_locked_libraries(source: Path, target: Path) -> None:
    """Install a release's own versions of its libraries, where ours differ. It may not work with later ones."""
    project = tomllib.loads((source / "pyproject.toml").read_text())["project"]
    needed = {Requirement(line).name for line in project["dependencies"] + project["optional-dependencies"]["web"]}
    lines = (source / "constraints.txt").read_text().splitlines()
    locked = [Requirement(line) for line in lines if not line.startswith("#")]
    differing = [str(one) for one in locked if one.name in needed and metadata.version(one.name) not in one.specifier]
    if differing:
        command = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", str(target)]
        subprocess.run([*command, *differing], capture_output=True, timeout=INSTALL_TIMEOUT_S, check=True)


def _install(source: Path, installed: Installed, *, plain: bool) -> None:
    """Install with pip, as users do. Most dependencies come from the current environment."""
    venv.create(installed.environment, clear=True, symlinks=True, with_pip=False)
    (packages,) = installed.environment.glob("lib/python*/site-packages")
    (packages / "libraries.pth").write_text(f"{sysconfig.get_path('purelib')}\n")
    add_locked_libraries(source, packages)
    command = [sys.executable, "-m", "pip", "--python", installed.python, "install", "--no-build-isolation"]
    done = subprocess.run(
        [*command, "--disable-pip-version-check", str(source)],
        # By default, a failed compilation would quietly give plain Python.
        env={**os.environ, "TOTEMD_COMPILE": "0" if plain else "1"},
        capture_output=True,
        text=True,
        timeout=INSTALL_TIMEOUT_S if plain else COMPILE_TIMEOUT_S,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"the released totemd cannot be installed:\n{done.stdout}{done.stderr}")
