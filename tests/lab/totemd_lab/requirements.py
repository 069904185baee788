"""Host requirements of the tests that use namespaces and real daemons, checked by tests/conftest.py.

A test that cannot run is skipped with the reason. If CI is set, every test must run, so it fails instead.
"""

import os
import shutil
import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import NoReturn

import pytest

from totemd import __version__
from totemd_lab.booted import Image
from totemd_lab.builds import snapshot
from totemd_lab.places import PYTHON
from totemd_lab.released import NoHistoryError
from totemd_lab.stack.device import missing_programs


def require(item: pytest.Item) -> None:
    """Skip a test, or fail it in CI, if this host lacks something that its markers require."""
    reason = _missing(item)
    if reason is not None:
        refuse(reason)


def refuse(reason: str) -> NoReturn:
    """Skip the current test, or fail it in CI."""
    (pytest.fail if os.environ.get("CI") == "true" else pytest.skip)(reason)


def require_mounts() -> None:
    """Skip the current test, or fail it in CI, if this host cannot mount the shared files."""
    if os.geteuid() != 0:
        refuse("needs root, who mounts")
    if not Path("/dev/fuse").exists():
        refuse("needs /dev/fuse")


def require_compiled() -> None:
    """Skip the current test, or fail it in CI, unless the lab's daemons come from the compiled build."""
    installed = subprocess.run([PYTHON, "-m", "totemd.cli.ctl", "--version"], capture_output=True, text=True).stdout
    if installed != f"totemctl {__version__} (compiled)\n":
        refuse(f"`make test-system` with a C compiler installs the compiled form; here is {installed.strip()}")


def _missing(item: pytest.Item) -> str | None:
    """Why the test cannot run here, or None."""
    if item.get_closest_marker("root") is not None:
        if os.geteuid() != 0:
            return "needs root for network namespaces"
        for tool in ("ip", "tc", "nft", "nsenter", "unshare", "setpriv"):
            if shutil.which(tool) is None:
                return f"needs {tool} (packages iproute2, nftables, util-linux)"
    if item.get_closest_marker("systemd") is not None:
        # systemd runs in namespaces, so this host's init system does not matter.
        if not Path("/lib/systemd/systemd").exists() or shutil.which("systemd-sysusers") is None:
            return "needs the package systemd"
        if " cgroup2 " not in Path("/proc/self/mounts").read_text():
            return "needs a cgroup2 hierarchy"
    if item.get_closest_marker("corosync") is not None:
        if shutil.which("corosync") is None:
            return "needs Debian's corosync"
        if shutil.which("gcc") is None or not Path("/usr/include/corosync/cpg.h").exists():
            return "needs gcc and libcpg-dev"
    if item.get_closest_marker("qdevice") is not None:
        return missing_programs()
    return None


def require_release(stack: ExitStack, commit: str) -> Image:
    """Return a `snapshot` of a release. Skip the current test, or fail it in CI, if the clone lacks that commit."""
    try:
        return snapshot(stack, commit)
    except NoHistoryError as error:
        refuse(str(error))
