"""Build hook: the wheel has man pages and examples, and the hot modules compiled where that can be done.

The modules stay in the wheel as Python, too, so that tracebacks and `inspect` have their source. Editable installs are
plain Python. Otherwise TOTEMD_COMPILE in the environment chooses: 0 plain, 1 compiled or a failure.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SWITCH = "TOTEMD_COMPILE"
SOURCE = "src"
TOOLS = ["mypy>=1.14", "setuptools>=70"]
"""What compiling needs besides a C compiler."""

WHY_PLAIN = "totemd/why_plain.txt"
"""In a wheel that should have been compiled: for `--version`, because pip shows nothing of what a build says."""


class WheelHook(BuildHookInterface[Any]):
    """See the module."""

    PLUGIN_NAME = "custom"

    def dependencies(self) -> list[str]:
        """What the build environment needs besides hatchling. Without it there is no installation, so only who insists
        on the compiled form has requirements."""
        return TOOLS if self.target_name == "wheel" and os.environ.get(SWITCH) == "1" else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Make what the source does not have in a directory of our own, and have the wheel take it."""
        if self.target_name != "wheel" or version == "editable":
            return
        self._directory = tempfile.mkdtemp(prefix="totemd-build-")
        try:
            self._make(Path(self._directory), build_data)
        except BaseException:
            # Else it is removed once the wheel has been packed.
            self.finalize(version, build_data, "")
            raise

    def _make(self, here: Path, build_data: dict[str, Any]) -> None:
        build_data["shared_data"].update(documents(Path(self.root), here / "documents"))
        wanted = os.environ.get(SWITCH)
        if wanted == "0":
            return
        compiled = here / "compiled"
        obstacle = compile_hot_modules(Path(self.root), compiled, here / "tools")
        if obstacle:
            if wanted == "1":
                raise RuntimeError(f"cannot compile: {obstacle}")
            self.app.display_warning(f"totemd is plain Python: {obstacle}")
            (here / "why").write_text(f"{obstacle}\n")
            build_data["force_include"][str(here / "why")] = WHY_PLAIN
            return
        for made in compiled.rglob("*.*"):
            build_data["force_include"][str(made)] = str(made.relative_to(compiled))
        build_data["pure_python"] = False
        build_data["infer_tag"] = True

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Remove what was made for the wheel."""
        if hasattr(self, "_directory"):
            shutil.rmtree(self._directory, ignore_errors=True)


def documents(root: Path, into: Path) -> dict[str, str]:
    """Man pages, which are made in `into`, and the examples: where they are, and where they go in an environment."""
    # The commands' parsers need nothing but Python. No bytecode: the source may be another user's.
    environment = {**os.environ, "PYTHONPATH": str(root / SOURCE), "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, str(root / "packaging" / "manuals.py"), str(into), "man"]
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    found = {str(into / "man"): "share/man/man8"}
    if (root / "examples").is_dir():
        # An image's source lacks them.
        found[str(root / "examples")] = "share/totemd/examples"
    return found


def compile_hot_modules(root: Path, into: Path, tools: Path) -> str:
    """The libraries, which lie in `into` as in site-packages; or what is in the way, in a few words."""
    script = [sys.executable, str(root / "packaging" / "compiling.py")]
    # What an interrupted compiler leaves goes with all else.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1", "TMPDIR": str(tools.parent)}
    # Nobody should fetch anything, or wait, only to learn that there is no C compiler.
    obstacle = last_line([*script, "--check"], environment)
    if not obstacle and find_spec("mypyc") is None:
        # With this Python's own pip, which the build environment hides, and its settings.
        pip = [sys.executable, "-I", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
        # Who has no way to an index should not wait long for that to be found.
        if last_line([*pip, "--retries=1", "--timeout=15", "--target", str(tools), *TOOLS], environment):
            return "pip cannot fetch mypy"
        environment["PYTHONPATH"] = os.pathsep.join([str(tools), *filter(None, [environment.get("PYTHONPATH")])])
    return obstacle or last_line([*script, str(into)], environment)


def last_line(command: list[str], environment: dict[str, str]) -> str:
    """What a command that fails says at last; nothing of one that does its work."""
    done = subprocess.run(
        command, env=environment, stderr=subprocess.PIPE, encoding="utf-8", errors="replace", check=False
    )
    sys.stderr.write(done.stderr)
    return (done.stderr.strip().splitlines() or [f"status {done.returncode}"])[-1] if done.returncode else ""
