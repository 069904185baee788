"""Copies the Python that runs this script into a new directory. Usage: carry_python.py TREE.

Python finds its standard library relative to its executable, so the copy works wherever it is moved.
carry_libraries.py adds the shared libraries.
"""

import os
import shutil
import site
import sys
import sysconfig
from collections.abc import Sequence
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


def copy_modules(source: Path, target: Path, unused: Sequence[str] = ()) -> None:
    """Copy only names and contents. The original's modes, ACLs and SELinux labels may be those of a home directory."""
    target.mkdir(parents=True)
    for path in source.glob("*"):
        if any(map(path.match, ("__pycache__", "lib-dynload", *unused))):
            continue
        if path.is_dir():
            copy_modules(path, target / path.name)
        elif path.is_file():
            shutil.copyfile(path, target / path.name)


def carry_python(tree: Path) -> None:
    """Make `tree` an installation of this Python, whose only site directory is its own empty site-packages."""
    original = Path(sysconfig.get_path("stdlib"))
    copy = tree / "lib" / original.name
    unused = " ".join(UNUSED).split()
    tree.mkdir(parents=True)
    copy_modules(original, copy, unused)
    copy_modules(original / "lib-dynload", copy / "lib-dynload", unused)
    (copy / "site-packages").mkdir()
    # A distribution's build may know only this name.
    if any(directory.endswith("dist-packages") for directory in site.getsitepackages()):
        (copy / "dist-packages").symlink_to("site-packages")
    if sys.platlibdir != "lib":
        (tree / sys.platlibdir).symlink_to("lib")
    # Otherwise the packages in a user's ~/.local would come first.
    (tree / "pyvenv.cfg").write_text("include-system-site-packages = false\n")
    executable = tree / "bin/python3"
    executable.parent.mkdir()
    shutil.copyfile(sys.executable, executable)
    executable.chmod(0o755)


if __name__ == "__main__":
    os.umask(0o022)
    carry_python(Path(sys.argv[1]))
