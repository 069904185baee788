"""A host's disk with totemd's package and Debian's tools. Installing them takes minutes, so all hosts are clones."""

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path

from totemd_lab.booted import NAMES, ROOT, BootedNode, Image
from totemd_lab.booted.outlet import install_agent
from totemd_lab.failover.debian import DebianServers
from totemd_lab.places import LabError
from totemd_lab.released import extract_source

PACKAGE = "/var/cache/totemd.deb"
APT = (
    "DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 "
    "apt-get -qqy -o Dir::Etc::sourcelist=/dev/null -o Dir::Etc::sourceparts=- -o Dpkg::Use-Pty=0"
)
PREPARE = """\
rm -rf /lab/bin/* /usr/local/sbin/totem* /etc/tmpfiles.d/totemd.conf
rm -rf /usr/local/lib/systemd/system/* /usr/local/lib/systemd/system-generators
echo $NAME >/etc/hostname
"""
"""Removes the lab's own totemd, which would shadow the package, and names the clone."""

_BUILD_TIMEOUT_S = 600
# libvirt brings a systemd-container that may be newer than the hosts' systemd, and apt would then refuse to work.
_RELAX_DEPENDENCY = "sed -i '/^Package: systemd-container$/,/^$/s/ (= [^)]*)//g' /var/lib/dpkg/status"
# Each workload enables what it needs, and each clone has an address of its own.
_GENERALIZE = """\
for unit in docker containerd libvirtd haproxy systemd-networkd; do
    systemctl disable --now $unit || true
done
rm /etc/systemd/network/eth0.network
"""


class _LoneServers(DebianServers):
    def _form_cluster(self) -> None:
        """A clone must not belong to a cluster."""


def build_disk(stack: ExitStack, installers: Iterable[Callable[[BootedNode], None]], release: str = "") -> Path:
    """Return a disk with the uncompiled package of the commit `release`, or of the work tree. `stack` deletes it."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-disk-")))
    package = _build_package(directory, release)
    with ExitStack() as hosts:
        host = _LoneServers(hosts, Image(prepare=PREPARE), ["networkd"] * len(NAMES)).nodes[0]
        shutil.copy(package, host.path(PACKAGE))
        host.must("sh", "-c", f"{APT} install {PACKAGE}")
        for install in installers:
            install(host)
        host.install("needrestart", upgrade=False)
        _unpack_fence_agent(host)
        host.must("sh", "-ec", f"{_RELAX_DEPENDENCY}; {APT} check")
        host.must("sh", "-ec", _GENERALIZE)
        host.copy_disk(directory / "disk.tar")
    return directory / "disk.tar"


def _unpack_fence_agent(host: BootedNode) -> None:
    """An installation would need the libraries of all other agents."""
    directory = host.provide("fencing", only="fence-agents|python3-(pexpect|ptyprocess|pycurl)_")
    unpack = "dpkg-deb --fsys-tarfile $deb | tar -x --keep-directory-symlink -C /"
    host.must("sh", "-ec", f"for deb in {directory}/*.deb; do {unpack}; done")
    install_agent(host)


def _build_package(output: Path, release: str) -> Path:
    source = ROOT
    if release:
        source = extract_source(release, output)
        # The archive has no modes.
        for script in ("deb/build", "install", "version"):
            (source / "packaging" / script).chmod(0o755)
    environment = {**os.environ, "COMPILE": "0", "OUTPUT": str(output), "PYTHONPATH": ""}
    command = [source / "packaging/deb/build"]
    build = subprocess.run(
        command, env=environment, capture_output=True, text=True, timeout=_BUILD_TIMEOUT_S, check=False
    )
    if build.returncode:
        raise LabError(f"the package cannot be built: {build.stdout}{build.stderr}")
    return next(output.glob("totemd_*.deb"))
