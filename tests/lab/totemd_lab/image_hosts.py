"""Hosts that build and run the container image with Debian's podman, under the name `docker`.

podman is not installed on this machine, whose software the booted hosts inherit. Each host sees its packages through an
overlay on /usr. It has its own /run, /srv and processes, so no container outlives it. All hosts share the images.
"""

import os
import shlex
import shutil
import ssl
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from totemd_lab.places import BOUND_TO_US, LabError, run

ROOT = Path(__file__).parents[3]
WORK = ROOT / "build/image"
"""Keeps the images and their layers between runs."""
BASE = "localhost/debian-base"
BUILD_TIMEOUT_S = 1200.0

_SETUP = """\
mount -t overlay lab -o "lowerdir=/usr:$WORK/podman/usr" /usr
for directory in /run /srv /dev/shm; do mount -t tmpfs -o mode=755 lab $directory; done
# crun does not support a mix of both cgroup versions.
mount -t cgroup2 lab /sys/fs/cgroup
mkdir -p /run/home/bin /run/home/.config/containers
cd /run/home
cp "$WORK/podman/etc/containers/policy.json" .config/containers
printf %s "$CONTAINERS" >containers.conf
printf %s "$STORAGE" >storage.conf
printf %s "$DOCKER" >bin/docker
chmod +x bin/docker
echo ready
exec catatonit -P
"""
_ENVIRONMENT = (
    "HOME=/run/home",
    "DISABLE_HC_SYSTEMD=true",
    "PATH=/run/home/bin:/usr/sbin:/usr/bin",
    "CONTAINERS_CONF=/run/home/containers.conf",
    "CONTAINERS_STORAGE_CONF=/run/home/storage.conf",
)
# The default ulimits need CAP_SYS_RESOURCE.
_CONTAINERS = """\
[containers]
cgroups = "disabled"
pids_limit = 0
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_config_dir = "/run/home/networks"
[engine]
runtime = "crun"
cgroup_manager = "cgroupfs"
events_logger = "none"
"""
_STORAGE = '[storage]\ndriver = "overlay"\nrunroot = "/run/containers"\ngraphroot = "{}"\n'
_SHARED_IMAGES = f'[storage.options]\nadditionalimagestores = ["{WORK}/images"]\n'
# Unlike podman, docker adds no entry to /etc/passwd, and no writable /run or /tmp to a read-only root.
# With the host's network, docker's containers also have the host's name.
_DOCKER = """\
#!/bin/sh
[ "$1" != run ] || { shift; set -- run --pull=never --passwd=false --read-only-tmpfs=false --uts=host "$@"; }
exec podman "$@"
"""


class ImageHost:
    """A host with podman. The `builder` shares this machine's network, and may write images."""

    def __init__(self, name: str, *, builder: bool = False) -> None:
        self.name = name
        storage = _STORAGE.format(WORK / "images") if builder else _STORAGE.format("/run/storage") + _SHARED_IMAGES
        settings = {"WORK": str(WORK), "CONTAINERS": _CONTAINERS, "STORAGE": storage, "DOCKER": _DOCKER}
        unshare = ["unshare", "--mount", "--pid", "--kill-child", "--mount-proc"]
        setup = _SETUP
        if not builder:
            unshare += ["--net", "--uts"]
            setup = f"ip link set lo up\nhostname {name}\n{_SETUP}"
        self._holder = subprocess.Popen(
            [*BOUND_TO_US, *unshare, "sh", "-ec", setup],
            env=os.environ | settings,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self.pid = self._holder.pid
        assert self._holder.stdout is not None
        if self._holder.stdout.readline().strip() != "ready":
            raise LabError(f"no host: {self._holder.communicate(timeout=10)[1].strip()}")

    def command(self, argv: Sequence[str]) -> list[str]:
        enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--uts"]
        enter.append(f"--pid=/proc/{self.pid}/ns/pid_for_children")
        return [*BOUND_TO_US, *enter, "env", *_ENVIRONMENT, *argv]

    def attempt(self, script: str, given: str = "", timeout_s: float = 40.0) -> subprocess.CompletedProcess[str]:
        """Run a shell script, with `given` as its input."""
        return run(self, ["sh", "-ec", script], text_in=given, timeout_s=timeout_s, check=False)

    def shell(self, script: str, given: str = "", timeout_s: float = 40.0) -> str:
        """Run a shell script that must succeed, and return its output."""
        return run(self, ["sh", "-ec", script], text_in=given, timeout_s=timeout_s).stdout

    def close(self) -> None:
        self._holder.kill()
        self._holder.communicate()


def unpack_podman() -> None:
    """Fetch and unpack podman's packages."""
    subprocess.run([ROOT / "tests/lab/fetch-debs", "containers"], check=True)
    shutil.rmtree(WORK / "podman", ignore_errors=True)
    WORK.mkdir(parents=True, exist_ok=True)
    for package in (ROOT / "build/debs/containers").glob("*.deb"):
        subprocess.run(["dpkg-deb", "--extract", package, WORK / "podman"], check=True)


def build_image(source: Path, name: str, *, compiled: bool) -> None:
    """Build the image of a source tree with that tree's own script, on bases from the Debian archive."""
    # apt and pip reach their servers as they do on this machine.
    arguments = ["--network=host", "--isolation=chroot", "--volume=/run/home/apt.conf:/etc/apt/apt.conf.d/99host:ro"]
    if certificates := os.environ.get("PIP_CERT") or ssl.get_default_verify_paths().cafile:
        arguments += [f"--volume={certificates}:/run/index.crt:ro", "--build-arg=PIP_CERT=/run/index.crt"]
    if "PIP_INDEX_URL" in os.environ:
        arguments.append("--build-arg=PIP_INDEX_URL")
    script = f"""
        export IMAGE_TOOL=podman IMAGE={name} BASE={BASE} BUILD_BASE={BASE}-python COMPILE={compiled:d}
        export PYTHON={shlex.quote(sys.executable)} IMAGE_ARGS={shlex.quote(" ".join(arguments))}
        apt-config dump Acquire::Check-Valid-Until Acquire::Check-Date Acquire::http >/run/home/apt.conf
        mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
        podman image exists $BUILD_BASE || {ROOT}/packaging/image/make-base $BASE bookworm "$mirror"
        {source}/packaging/image/build
        podman image prune --force --filter until=24h
    """
    with closing(ImageHost("builder", builder=True)) as builder:
        builder.shell(script, timeout_s=BUILD_TIMEOUT_S)
