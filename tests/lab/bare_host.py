"""Hides the host's optional programs from the basic tests, so that their results do not depend on what is installed.

totemd acts differently where it finds QEMU, podman, nft and others. A basic test that needs one provides a stand-in.
"""

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final
from unittest.mock import patch

from compiling import c_compiler

STANDARD: Final = """
    [ awk base64 basename bash cat chgrp chmod chown cksum cmp comm cp cut date dd df diff dirname du echo env expr
    false find flock getent grep gzip head hostname id install kill ln locale ls mkdir mkfifo mktemp mv nice nohup od
    paste printenv printf ps pwd readlink realpath rm rmdir sed seq setpriv setsid sh sha256sum sleep sort stat stty
    sync tail tar tee test timeout touch tr true tsort uname uniq unshare wc xargs yes
"""
"""Programs that every host has."""

TEST_TOOLS: Final = """
    as cc clang gcc ld ldd git make openssl patch python3 perl fish zsh
    man col eqn groff grotty nroff preconv tbl troff
"""
"""Programs that the tests run themselves, and that totemd never looks for."""

VISIBLE: Final = frozenset([*STANDARD.split(), *TEST_TOOLS.split(), os.path.basename(c_compiler()[0])])
SYSTEM: Final = ("/usr/bin", "/bin", "/usr/sbin", "/sbin", "/usr/local/bin", "/usr/local/sbin", "/usr/libexec")

_which: Final = shutil.which
_get_exec_path: Final = os.get_exec_path


@cache
def _links() -> tempfile.TemporaryDirectory[str]:
    """Return a directory with links to the visible programs. It lasts as long as this process."""
    directory = tempfile.TemporaryDirectory(prefix="totemd-programs-")
    # Some tests start programs as other users.
    os.chmod(directory.name, 0o755)
    # The system's come first, because a wrapper such as ccache would look for its program in the PATH.
    search = os.pathsep.join([*SYSTEM, *_get_exec_path()])
    for name in VISIBLE:
        if program := _which(name, path=search):
            Path(directory.name, name).symlink_to(os.path.abspath(program))
    return directory


def _without_system(directories: list[str]) -> list[str]:
    return [_links().name if directory in SYSTEM else directory for directory in directories]


def _bare_exec_path(env: Mapping[str, str] | None = None) -> list[str]:
    return _without_system(_get_exec_path(env))


def _bare_which(cmd: str | Path, mode: int = os.F_OK | os.X_OK, path: str | None = None) -> str | None:
    directory, name = os.path.split(cmd)
    if directory in SYSTEM and name not in VISIBLE:
        return None
    directories = _get_exec_path() if path is None else os.fspath(path).split(os.pathsep)
    return _which(cmd, mode, os.pathsep.join(_without_system(directories)))


@contextmanager
def only_standard_programs() -> Iterator[None]:
    """Replace the PATH, which child processes inherit. In this process, also cover lookups in fixed directories."""
    before = os.environ.get("PATH", os.defpath)
    os.environ["PATH"] = _links().name
    try:
        with patch("shutil.which", _bare_which), patch("os.get_exec_path", _bare_exec_path):
            yield
    finally:
        os.environ["PATH"] = before
