"""The packages of the work tree and of the previous release, each built once."""

import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from debs import build, ran

from totemd import __version__
from totemd.releases import CURRENT, PREVIOUS
from totemd_lab.booted import BootedCluster
from totemd_lab.released import NoHistoryError, extract_source
from totemd_lab.requirements import refuse


@pytest.fixture(scope="session")
def packages(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Return the packages by name, and two more of totemd.

    "newer" has a higher version number, and its own directory.
    "next" also checks the running programs as the next release would.
    """
    output = tmp_path_factory.mktemp("deb")
    done = build(OUTPUT=str(output), COMPILE="0")
    if done.returncode and re.search("Failed to establish a new connection", done.stderr):
        refuse(f"make deb cannot do its work here: {done.stderr}")
    assert done.returncode == 0, done.stdout + done.stderr
    found = {file.name.partition("_")[0]: file for file in output.iterdir()}
    tree = output / "tree"
    ran("dpkg-deb", "--raw-extract", found["totemd"], tree)
    control = tree / "DEBIAN/control"
    control.write_text(re.sub("^Version: .*", "Version: 9999", control.read_text(), flags=re.MULTILINE))
    for file in (tree / "DEBIAN/postinst", *tree.glob("usr/lib/totemd/package/bin/totem*")):
        file.write_text(re.sub(r"releases/[0-9][\w.-]+", r"\g<0>-newer", file.read_text()))
    found["newer"] = output / "newer.deb"
    ran("dpkg-deb", "--build", "--root-owner-group", "-Znone", tree, found["newer"])
    preinst = tree / "DEBIAN/preinst"
    following = CURRENT._replace(minor=CURRENT.minor + 1)
    preinst.write_text(preinst.read_text().replace(f" {__version__} {PREVIOUS} ", f" {following}.0 {CURRENT} "))
    found["next"] = output / "next.deb"
    ran("dpkg-deb", "--build", "--root-owner-group", "-Znone", tree, found["next"])
    return found


@pytest.fixture
def room() -> Iterator[BootedCluster]:
    with BootedCluster() as room:
        yield room


@pytest.fixture(scope="session")
def build_release(tmp_path_factory):
    @cache
    def build_release(commit):
        """Return the source of a release, with its package in build/."""
        try:
            source = extract_source(commit, tmp_path_factory.mktemp("released"))
        except NoHistoryError as error:
            refuse(str(error))
        # The archive has no file modes.
        ran("chmod", "-R", "a+rx", source / "packaging")
        ran("env", "COMPILE=0", source / "packaging/deb/build")
        return source

    return build_release
