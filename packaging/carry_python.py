"""Copies the Python that runs this script into a new directory. Usage: carry_python.py TREE.

Python finds its standard library relative to its executable, so the copy works wherever it is moved.
carry_libraries.py adds the shared libraries.
"""

import shutil
import sys
import sysconfig
from pathlib import Path
from typing import Final

UNUSED: Final = (
    # Whatever was installed into the original, and a distribution's own settings.
    "site-packages dist-packages sitecustomize.py EXTERNALLY-MANAGED",
    # Building and installing.
    "config-* build-details.json *.orig ensurepip venv zipapp.py modulefinder.py",
    # Tests and demonstrations.
    "test unittest doctest.py _test* _ctypes_test* _xx* xx* __hello__.py __phello__ antigravity.py this.py",
    # Interactive use and profilers. The debugger stays, because construct imports it.
    "_pyrepl pydoc* cProfile.py profile.py profiling pstats.py trace.py _lsprof* _remote_debugging*",
    # Graphics and sound.
    "tkinter _tkinter* idlelib turtle* wave.py",
    # Formats and protocols that neither totemd nor its libraries use.
    "dbm _dbm* _gdbm* shelve.py xmlrpc ftplib.py imaplib.py mailbox.py poplib.py smtplib.py plistlib.py",
)
"""Patterns for the top level of the standard library, and for its extension modules."""


def copy_modules(source: Path, target: Path) -> None:
    """Copy a directory of modules without the unused ones."""
    patterns = [pattern for line in UNUSED for pattern in line.split()]

    def ignored(directory: str, names: list[str]) -> set[str]:
        unused = patterns if Path(directory) == source else []
        return shutil.ignore_patterns("__pycache__", "lib-dynload", *unused)(directory, names)

    shutil.copytree(source, target, ignore=ignored, ignore_dangling_symlinks=True)


def carry_python(tree: Path) -> None:
    """Make `tree` an installation of this Python, with an empty site-packages."""
    original = Path(sysconfig.get_path("stdlib"))
    copy = tree / "lib" / original.name
    tree.mkdir(parents=True)
    copy_modules(original, copy)
    extensions = original / "lib-dynload"
    copy_modules(extensions, copy / extensions.name)
    (copy / "site-packages").mkdir()
    if sys.platlibdir != "lib":
        (tree / sys.platlibdir).symlink_to("lib")
    # The original may be private to its owner, or writable by a group.
    for path in tree.rglob("*"):
        path.chmod(0o755 if path.is_dir() else 0o644)
    executable = tree / "bin/python3"
    executable.parent.mkdir()
    shutil.copyfile(sys.executable, executable)
    executable.chmod(0o755)


if __name__ == "__main__":
    carry_python(Path(sys.argv[1]))
