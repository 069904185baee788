"""Prints the test files and directories for `make test-changed`. Usage: changed.py [BASE].

It selects by place, and does not follow imports: a change can still break another package's tests.
"""

import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

EVERYTHING: Final = "tests"
BY_DIRECTORY: Final = {
    ".ci": ("tests/test_tiers.py",),
    "bench": ("tests/bench",),
    "docs": ("tests/docs",),
    "drivers": ("tests/drivers",),
    "examples": ("tests/docs",),
    "packaging": ("tests/packaging", "tests/compiled", "tests/docs"),
    "protocol": ("tests/protocol", "tests/docs"),
}
FOR_ALL_SOURCE: Final = ("tests/test_structure.py",)


def _git(*words: str) -> str:
    return subprocess.run(["git", *words], stdout=subprocess.PIPE, text=True, check=True).stdout


def changed_files(base: str) -> list[Path]:
    """Return the files that differ from where this branch has left `base`, including new and deleted ones."""
    fork = _git("merge-base", base, "HEAD").strip()
    names = _git("diff", "--name-only", "--no-renames", "-z", fork)
    names += _git("ls-files", "--others", "--exclude-standard", "-z")
    return [Path(name) for name in names.split("\0") if name]


def _tests_of(file: Path) -> Iterator[str]:
    match file.parts:
        case ("src", "totemd", package, _, *_):
            yield from FOR_ALL_SOURCE
            yield from _tests_of_package(package)
        case ("tests", *_, name) if name.startswith("test_") and name.endswith(".py"):
            yield str(file)
            yield from _tests_with(f"from {file.stem} import")
        case ("tests", directory, _, *_) if any(Path("tests", directory).rglob("test_*.py")):
            yield f"tests/{directory}"
        case (directory, _, *_) if directory in BY_DIRECTORY:
            yield from BY_DIRECTORY[directory]
        case (name,) if name.endswith(".md"):
            yield "tests/docs"
        case _:
            # The lab, the build's settings and totemd's top-level modules concern all packages.
            yield EVERYTHING


def _tests_of_package(package: str) -> list[str]:
    if Path("tests", package).is_dir():
        return [f"tests/{package}"]
    return _tests_with(f"totemd.{package}") or [EVERYTHING]


def _tests_with(text: str) -> list[str]:
    return [str(file) for file in Path("tests").rglob("test_*.py") if text in file.read_text()]


def select(files: Iterable[Path]) -> list[Path]:
    """Return the existing tests for these files, without those that lie in a selected directory."""
    paths = {Path(name) for file in files for name in _tests_of(file)}
    return sorted(path for path in paths if path.exists() and paths.isdisjoint(path.parents))


def main(base: str = "@{upstream}") -> int:
    try:
        files = changed_files(base)
    except subprocess.CalledProcessError:
        print(f"cannot compare with {base}: name a branch, as in `make test-changed BASE=main`", file=sys.stderr)
        return 1
    for path in select(files):
        print(path)
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
