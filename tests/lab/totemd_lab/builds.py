"""Copies of totemd for booted hosts, which later edits of the work tree do not change."""

import compileall
import shutil
import tempfile
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from totemd_lab.booted import ROOT, WORK_TREE, Image
from totemd_lab.released import add_locked_libraries, extract_source, install_released


def snapshot(stack: ExitStack, release: str = "", *, plain: bool = False) -> Image:
    """Copy the commit `release`, or else the work tree, until `stack` closes.

    A release runs as plain Python. The work tree uses the build of TOTEMD_LAB_PYTHON, unless `plain` is set.
    """
    source = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-source-")))
    if release:
        source = extract_source(release, source)
        add_locked_libraries(source, source / "src")
    else:
        for directory in ("src", "protocol", "packaging"):
            shutil.copytree(ROOT / directory, source / directory)
    source.chmod(0o755)
    # The hosts write no bytecode, and would compile each module for each command.
    compileall.compile_dir(source / "src", quiet=1)
    return Image(source, source / "src") if release or plain else Image(source)


def comparable_snapshot(stack: ExitStack, release: str = "") -> Image:
    """Like `snapshot`, but a release is compiled if the work tree's build is. That takes minutes, the first time."""
    image = snapshot(stack, release)
    if not (release and any(WORK_TREE.installed.glob("totemd/limits.*.so"))):
        return image
    (installed,) = install_released(release).environment.glob("lib/python*/site-packages")
    return replace(image, installed=installed)
