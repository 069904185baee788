"""Build hook that adds the manuals and examples to the wheel, and compiles the hot modules with mypyc if possible.

The wheel also keeps their Python source, for the runner, tracebacks and `inspect`. Editable installs are not compiled.
TOTEMD_COMPILE=0 in the environment disables compilation; TOTEMD_COMPILE=1 makes a failure to compile an error.
TOTEMD_COMPILE_CACHE names a directory in which packaging/compiling.py keeps its output for later builds.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from importlib.metadata import distributions
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

SWITCH = "TOTEMD_COMPILE"
SOURCE = "src"
MYPY = "2.5"
"""The only series of mypy that may compile totemd: each one generates other code. Also named in pyproject.toml."""
TOOLS = [f"mypy=={MYPY}.*", "setuptools>=70"]
"""The packages needed for compilation, besides a C compiler."""

WHY_PLAIN = "totemd/why_plain.txt"
"""The file in the wheel that says why compilation failed. `--version` prints it, because pip hides build output."""


class WheelHook(BuildHookInterface[Any]):
    """The hatchling plugin that adds generated files to the wheel."""

    PLUGIN_NAME = "custom"

    def dependencies(self) -> list[str]:
        """Return the compilation tools as build requirements, but only with TOTEMD_COMPILE=1.

        An unavailable build requirement fails the install, which must not happen when compilation is optional.
        """
        return TOOLS if self.target_name == "wheel" and os.environ.get(SWITCH) == "1" else []

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Generate man pages and compiled modules in a temporary directory, and add them to the wheel."""
        if self.target_name != "wheel" or version == "editable":
            return
        self._directory = tempfile.mkdtemp(prefix="totemd-build-")
        try:
            self._make(Path(self._directory), build_data)
        except BaseException:
            # hatchling calls finalize only after a successful build.
            self.finalize(version, build_data, "")
            raise

    def _make(self, here: Path, build_data: dict[str, Any]) -> None:
        build_data["shared_data"].update(documents(Path(self.root), here / "documents"))
        for page in Path(self.root).glob("docs/*.md"):
            # The web UI shows the manual.
            build_data["force_include"][str(page)] = f"totemd/web/docs/{page.name}"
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
        """Remove the temporary build directory."""
        if hasattr(self, "_directory"):
            shutil.rmtree(self._directory, ignore_errors=True)


def documents(root: Path, into: Path) -> dict[str, str]:
    """Generate the man pages in `into`. Return a map from source to install path for the man pages and examples."""
    # The man pages are generated from the argument parsers, which need only the standard library.
    # Write no .pyc files, because the source tree may belong to another user.
    environment = {**os.environ, "PYTHONPATH": str(root / SOURCE), "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, str(root / "packaging" / "manuals.py"), str(into), "man"]
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    found = {str(into / "man"): "share/man/man8"}
    if (root / "examples").is_dir():
        # The container image is built without the examples.
        found[str(root / "examples")] = "share/totemd/examples"
    return found


def compile_hot_modules(root: Path, into: Path, tools: Path) -> str:
    """Compile extension modules into `into`, laid out like site-packages. Return the reason for a failure, or ""."""
    script = [sys.executable, str(root / "packaging" / "compiling.py")]
    # Set TMPDIR so that an interrupted compiler's files are removed with the build directory.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1", "TMPDIR": str(tools.parent)}
    # Check for a C compiler before downloading anything.
    obstacle = last_line([*script, "--check"], environment)
    if not obstacle and not has_tools():
        # Use this Python's own pip and its settings. The build environment hides it unless -I is given.
        pip = [sys.executable, "-I", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
        # Fail fast if no package index is reachable.
        if last_line([*pip, "--retries=1", "--timeout=15", "--target", str(tools), *TOOLS], environment):
            return f"pip cannot fetch mypy {MYPY}"
        environment["PYTHONPATH"] = os.pathsep.join([str(tools), *filter(None, [environment.get("PYTHONPATH")])])
    return obstacle or last_line([*script, str(into)], environment)


def has_tools() -> bool:
    """Return whether the build environment has setuptools and the right mypy."""
    mypy, setuptools = (next(iter(distributions(name=name)), None) for name in ("mypy", "setuptools"))
    return mypy is not None and mypy.version.startswith(f"{MYPY}.") and setuptools is not None


def last_line(command: list[str], environment: dict[str, str]) -> str:
    """Run a command. Return its last line of standard error if it fails, or "" if it succeeds."""
    done = subprocess.run(
        command, env=environment, stderr=subprocess.PIPE, encoding="utf-8", errors="replace", check=False
    )
    sys.stderr.write(done.stderr)
    return (done.stderr.strip().splitlines() or [f"status {done.returncode}"])[-1] if done.returncode else ""
