"""The software of a booted host, and the script that boots it."""

import platform
import shutil
import site
import sys
from dataclasses import dataclass
from pathlib import Path

from totemd_lab.places import PYTHON

ROOT = Path(__file__).parents[4]
TARGETS = (
    "basic",
    "sysinit",
    "shutdown",
    "umount",
    "final",
    "sockets",
    "timers",
    "paths",
    "slices",
    "network",
    "network-online",
    "multi-user",
)
JOURNAL = ("systemd-journald.service", "systemd-journald.socket", "systemd-journald-dev-log.socket")
UNITS = [*(f"{name}.target" for name in TARGETS), *JOURNAL]
"""The standard systemd units that other units depend on."""

_UNORDERED = "[Unit]\nDefaultDependencies=no\n"
_NEEDS = _UNORDERED + "Requires={0}\nAfter={0}\n"
_SHUTDOWN = {
    "stop-all.target": _NEEDS.format("shutdown.target"),
    "poweroff.target": _NEEDS.format("systemd-poweroff.service"),
    # The real unit calls reboot(2). This one asks the lab to end the host.
    "systemd-poweroff.service": _NEEDS.format("shutdown.target umount.target final.target")
    + "[Service]\nType=oneshot\nExecStart=touch /run/powered-off\n",
    # These stand for parts of the root file system.
    **{f"{mount}.mount.d/stay.conf": _UNORDERED for mount in ("lab", "lab-", "tmp")},
}

INSTALLED = next(Path(PYTHON).parents[1].glob("lib/python*/site-packages"), site.getsitepackages()[0])
"""The site-packages of the lab's daemons. If totemd is not installed there, the source tree is used."""

INTERPRETER = Path(sys.base_prefix, "bin", f"python3.{sys.version_info.minor}").resolve()

BOOT = """\
set -e
echo 0 >"$CGROUP/cgroup.procs"
mkdir -p "$WORK/upper" "$WORK/work" "$WORK/root" "$WORK/volume"
mount -t overlay lab -o "lowerdir=$LOWER,upperdir=$WORK/upper,workdir=$WORK/work" "$WORK/root"
cd "$WORK/root"
mkdir -p lab
mount -t tmpfs -o mode=755 lab lab
mkdir lab/python lab/source lab/installed lab/packages lab/bin lab/out lab/units
mount --rbind "$SOFTWARE$PYTHON" lab/python
mount --rbind "$SOFTWARE$SOURCE" lab/source
mount --rbind "$SOFTWARE$INSTALLED" lab/installed
mount --rbind "$SOFTWARE$PACKAGES" lab/packages
mount --rbind "$OUT" lab/out
# A part of the disk outside the overlay, which cannot hold the upper layers of containers.
mount --bind --mkdir "$WORK/volume" lab/volume
[ -z "$SHARED" ] || mount --bind --mkdir "$SHARED" lab/shared
cp -r "$GIVEN/." lab/
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 lab run
mount -t tmpfs -o mode=1777 lab tmp
mkdir -p .old
for device in null zero full random urandom tty; do
    echo "$device"
done >lab/devices
mount -t tmpfs -o mode=755 lab dev
mkdir dev/shm dev/pts
mount -t devpts -o ptmxmode=666 lab dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs -o mode=1777 lab dev/shm
while read -r device; do
    : >"dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done <lab/devices
[ ! -e "$OUT/fuse" ] || mknod -m 666 dev/fuse c 10 229
[ ! -e "$OUT/kvm" ] || mknod -m 600 dev/kvm c 10 232
: >dev/console
mount --bind "$OUT/console" dev/console
if [ ! -e "$WORK/installed" ]; then
    rm -rf etc/corosync var/lib/totemd var/lib/totemd-files var/log/journal etc/systemd var/lib/systemd etc/tmpfiles.d
    # Whatever is installed there would have all manuals read.
    rm -f var/lib/man-db/auto-update
    mkdir -p etc/corosync etc/systemd etc/tmpfiles.d
    [ ! -s lab/corosync.conf ] || cp lab/corosync.conf etc/corosync/corosync.conf
    cp lab/source/packaging/tmpfiles.d/totemd.conf etc/tmpfiles.d/
    rm -rf usr/local/lib/systemd
    mkdir -p usr/local/lib/systemd usr/local/sbin
    cp -r lab/source/packaging/systemd usr/local/lib/systemd/system
    # Older releases have none.
    [ ! -d lab/source/packaging/system-generators ] ||
        cp -r lab/source/packaging/system-generators usr/local/lib/systemd
    ln -sf /lab/bin/totemd /lab/bin/totemctl /lab/bin/totemd-files /lab/bin/totemd-services usr/local/sbin/
    # pyenv's interpreter looks for this library in a home directory, which the units cannot see.
    find lab/python/lib -maxdepth 1 -name 'libpython3*.so.*' -exec ln -sf /{} usr/lib/ \\;
    echo "$NAME" >etc/hostname
    : >"$WORK/installed"
fi
# Only totemd's generator runs. The others would add the mounts and init scripts of the machine that runs the tests.
mkdir lab/generators
ln -s /usr/local/lib/systemd/system-generators/totemd-order-generator lab/generators/installed
ln -s /usr/lib/systemd/system-generators/totemd-order-generator lab/generators/packaged
pivot_root . .old
exec unshare --cgroup sh -ec '
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    umount -l /.old
    ip link set lo up
    until ip link show up dev eth0 2>/dev/null | grep -q eth0; do
        sleep 0.02
    done
    # Tests bring these two themselves, and crmsh configures a cluster differently where it finds sbd.
    for package in pcs sbd; do
        [ -e "/var/lib/dpkg/info/$package.list" ] || continue
        # It would stop a service, and systemd does not run yet.
        rm -f "/var/lib/dpkg/info/$package.prerm"
        dpkg --purge --force-depends --no-triggers "$package"
    done
    systemd-sysusers /lab/source/packaging/sysusers.d/totemd.conf
    SYSTEMD_UNIT_PATH=/run/systemd/transient:/etc/systemd/system:/run/systemd/system:/run/systemd/generator
    export SYSTEMD_UNIT_PATH=$SYSTEMD_UNIT_PATH:/usr/local/lib/systemd/system:/lab/units
    SYSTEMD_GENERATOR_PATH=/lab/generators
    $ATTACH
    eval "$PREPARE"
    [ -z "$ENABLED" ] || systemctl enable $ENABLED
    exec env -i container=lab PATH=/lab/bin:/usr/sbin:/usr/bin:/sbin:/bin "SYSTEMD_UNIT_PATH=$SYSTEMD_UNIT_PATH" \\
        "SYSTEMD_GENERATOR_PATH=$SYSTEMD_GENERATOR_PATH" \\
        /lib/systemd/systemd --unit=multi-user.target --log-target=journal --show-status=no'
"""

HOST_PYTHON = "/lab/venv/bin/python3"
"""The lab's Python on a booted host, with totemd and its libraries. /usr/bin/python3 is Debian's.

It needs no environment variable, which would also reach the programs that totemd starts.
"""
_IMPORT_PATH = ("/lab/installed", "/lab/source/src", "/lab/source/protocol", "/lab/packages")


@dataclass(frozen=True)
class Image:
    """The software that a host boots."""

    source: Path = ROOT
    """A tree with totemd's src, protocol and packaging."""
    installed: Path = Path(INSTALLED)
    """Python packages that take precedence over `source`."""
    prepare: str = ""
    """Shell commands that run inside the host at each boot, just before systemd. $NODEID is its number."""
    shared: Path | None = None
    """A directory that all hosts have as /lab/shared, like a shared disk."""
    own_hardware: bool = False
    """Whether each host has `Hardware`: it can then run short, and a power cut loses what was not flushed."""
    root: Path = Path("/")
    """The file system that each host's overlay starts from."""


WORK_TREE = Image()


def is_debian12() -> bool:
    """Return whether the hosts inherit Debian 12."""
    return Path("/etc/debian_version").exists() and platform.freedesktop_os_release().get("VERSION_ID") == "12"


def write_given(given: Path, corosync_conf: str, units: dict[str, str]) -> None:
    """Write the files that the host finds in /lab."""
    (given / "bin").mkdir(parents=True)
    (given / "units").mkdir()
    (given / "corosync.conf").write_text(corosync_conf)
    for unit in UNITS:
        shutil.copy(f"/lib/systemd/system/{unit}", given / "units")
    journal = {"sysinit.target.d/journal.conf": "[Unit]\nWants=systemd-journald.service\n"}
    for unit, text in {**journal, **_SHUTDOWN, **units}.items():
        path = given / "units" / unit
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
    programs = {
        "totemd": "-m totemd.cli.daemon",
        "totemctl": "-m totemd.cli.ctl",
        "totemd-files": "-m totemd.cli.files_daemon",
        # Its entry point chooses how the runner's modules are loaded.
        "totemd-services": "-c 'from totemd.cli.entry import totemd_services; raise SystemExit(totemd_services())'",
    }
    for command, program in programs.items():
        path = given / "bin" / command
        path.write_text(f'#!/bin/sh\nexec {HOST_PYTHON} {program} "$@"\n')
        path.chmod(0o755)
    _write_virtual_environment(given / "venv")


def _write_virtual_environment(directory: Path) -> None:
    """Write HOST_PYTHON. The host has the interpreter's installation in /lab/python."""
    packages = directory / f"lib/python3.{sys.version_info.minor}/site-packages"
    packages.mkdir(parents=True)
    (packages / "lab.pth").write_text("\n".join(_IMPORT_PATH))
    # The hosts share the work tree.
    (packages / "sitecustomize.py").write_text("import sys\nsys.dont_write_bytecode = True\n")
    # Without the system's packages, Python would also ignore a test's usercustomize.py.
    (directory / "pyvenv.cfg").write_text("home = /lab/python/bin\ninclude-system-site-packages = true\n")
    (directory / "bin").mkdir()
    (directory / "bin/python3").symlink_to(f"/lab/python/bin/{INTERPRETER.name}")
