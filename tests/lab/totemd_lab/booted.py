"""Booted test hosts: systemd runs as PID 1 in its own namespaces, with totemd's units as installed.

The root file system is an in-memory overlay on the real host's, so all installed software (except pcs and sbd) is
available and the real host is not modified. systemd gets only the units it needs, not the real host's. The daemon's
interpreter and packages are under /lab, where an unprivileged user can read them.
"""

import hashlib
import os
import shutil
import site
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path

from totemd_lab.configuration import Member, RingSettings, corosync_conf
from totemd_lab.places import BOUND_TO_US, PYTHON, SLOWNESS, Bridge, LabError, Namespace, Place, run
from totemd_lab.waiting import wait_until

PATIENCE_S = 20.0
SERVING = ("starting", "running", "degraded")
OTHER_ADDRESS = "192.0.2.1/32"
"""An address that is in no nodelist."""
ROOT = Path(__file__).parents[3]
TARGETS = (
    "basic",
    "sysinit",
    "shutdown",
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

INSTALLED = next(Path(PYTHON).parents[1].glob("lib/python*/site-packages"), site.getsitepackages()[0])
"""The site-packages of the lab's daemons. If totemd is not installed there, the source tree is used."""

BOOT = """\
set -e
echo 0 >"$CGROUP/cgroup.procs"
mkdir -p "$WORK/upper" "$WORK/work" "$WORK/root"
mount -t overlay lab -o "lowerdir=/,upperdir=$WORK/upper,workdir=$WORK/work" "$WORK/root"
cd "$WORK/root"
mkdir -p lab
mount -t tmpfs -o mode=755 lab lab
mkdir lab/python lab/source lab/installed lab/packages lab/bin lab/out lab/units
mount --rbind "$PYTHON" lab/python
mount --rbind "$SOURCE" lab/source
mount --rbind "$INSTALLED" lab/installed
mount --rbind "$PACKAGES" lab/packages
mount --rbind "$OUT" lab/out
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
    ln -sf /lab/bin/totemd /lab/bin/totemctl /lab/bin/totemd-files /lab/bin/totemd-services usr/local/sbin/
    echo "$NAME" >etc/hostname
    : >"$WORK/installed"
fi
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
    export SYSTEMD_UNIT_PATH=/etc/systemd/system:/usr/local/lib/systemd/system:/lab/units
    eval "$PREPARE"
    [ -z "$ENABLED" ] || systemctl enable $ENABLED
    exec env -i container=lab PATH=/lab/bin:/usr/sbin:/usr/bin:/sbin:/bin "SYSTEMD_UNIT_PATH=$SYSTEMD_UNIT_PATH" \\
        /lib/systemd/systemd --unit=multi-user.target --log-target=journal --show-status=no'
"""

WRAPPER = """\
#!/bin/sh
export PYTHONPATH=/lab/installed:/lab/source/src:/lab/source/protocol:/lab/packages PYTHONDONTWRITEBYTECODE=1
# Where its library is elsewhere by its own account.
export LD_LIBRARY_PATH=/lab/python/lib
exec /lab/python/bin/python3 -m {module} "$@"
"""


@dataclass(frozen=True)
class Image:
    """The software that a host boots."""

    source: Path = ROOT
    """A tree with totemd's src, protocol and packaging."""
    installed: Path = Path(INSTALLED)
    """Python packages that take precedence over `source`."""
    prepare: str = ""
    """Shell commands that run inside the host at each boot, just before systemd."""
    shared: Path | None = None
    """A directory that all hosts have as /lab/shared, like a shared disk."""


WORK_TREE = Image()


class BootedMachine:
    """A booted host, usable as a `Place`. The directory `out` is mounted in it as /lab/out."""

    def __init__(
        self,
        name: str,
        bridge: Bridge,
        address: str,
        corosync_conf: str,
        units: dict[str, str],
        enabled: Sequence[str],
        *,
        image: Image = WORK_TREE,
        disk: Path | None = None,
    ) -> None:
        """Boot the host, attached to `bridge`, and wait until systemd responds.

        `units` holds extra unit files and drop-ins by name ("guest.service", "totemd.service.d/lab.conf"). Those in
        `enabled` start in the background. If `corosync_conf` is empty, the host has no corosync.conf. `disk` is from
        `copy_disk`, and makes the host a clone.
        """
        self._directory = Path(tempfile.mkdtemp(prefix="totemd-boot-"))
        self.cgroup = cgroup_of(name)
        self._popen: subprocess.Popen[bytes] | None = None
        self.pid = 0
        self.image = image
        self.out = self._directory / "out"
        self.out.mkdir()
        self.out.chmod(0o1777)
        (self.out / "console").touch()
        (self._directory / "disk").mkdir()
        self._write_given(corosync_conf, units)
        self._plugged = name, bridge, address
        # Holds the disk from one boot to the next.
        self._disk = Namespace(mounts=[str(self._directory / "disk")])
        try:
            if disk is not None:
                self.restore_disk(disk)
            self._boot(enabled)
        except BaseException:
            self.close()
            raise

    def _write_given(self, corosync_conf: str, units: dict[str, str]) -> None:
        given = self._directory / "given"
        (given / "bin").mkdir(parents=True)
        (given / "units").mkdir()
        (given / "corosync.conf").write_text(corosync_conf)
        for unit in UNITS:
            shutil.copy(f"/lib/systemd/system/{unit}", given / "units")
        journal = {"sysinit.target.d/journal.conf": "[Unit]\nWants=systemd-journald.service\n"}
        for unit, text in {**journal, **units}.items():
            path = given / "units" / unit
            path.parent.mkdir(exist_ok=True)
            path.write_text(text)
        modules = {
            "totemd": "cli.daemon",
            "totemctl": "cli.ctl",
            "totemd-files": "cli.files_daemon",
            "totemd-services": "ha.runner.command",
        }
        for command, module in modules.items():
            path = given / "bin" / command
            path.write_text(WRAPPER.format(module=f"totemd.{module}"))
            path.chmod(0o755)

    def add_fuse(self) -> None:
        """Create /dev/fuse, now and at later boots."""
        (self.out / "fuse").touch()
        run(self, ["mknod", "-m", "666", "/dev/fuse", "c", "10", "229"])

    def is_on(self) -> bool:
        """Return whether the host has power."""
        return self._popen is not None and self._popen.poll() is None

    def copy_disk(self, archive: Path) -> None:
        """Save the disk as a power cut would leave it. A running host is frozen meanwhile."""
        with ExitStack() as thaw:
            if self.is_on():
                (self.cgroup / "cgroup.freeze").write_text("1")
                thaw.callback((self.cgroup / "cgroup.freeze").write_text, "0")
                if not wait_until(lambda: "frozen 1" in (self.cgroup / "cgroup.events").read_text(), PATIENCE_S, 0.005):
                    raise LabError("the host does not freeze")
            self._tar("--create", "--sparse", f"--file={archive}", "upper", "installed")

    def restore_disk(self, archive: Path) -> None:
        """Replace the disk of a host that is off with one from `copy_disk`."""
        assert not self.is_on()
        run(self._disk, ["find", str(self._directory / "disk"), "-mindepth", "1", "-delete"])
        self._tar("--extract", f"--file={archive}")

    def _tar(self, *words: str) -> None:
        # The overlay marks replaced directories with extended attributes.
        options = ["--xattrs", "--xattrs-include=*", "--numeric-owner", f"--directory={self._directory / 'disk'}"]
        run(self._disk, ["tar", *options, *words])

    def power_on(self, *, with_address: bool = True, address: str = "") -> None:
        """Boot again after `power_off`, from the same disk. Everything in /run, /dev and /lab is new.

        `address` ("10.78.0.7/24") replaces the host's address from now on.
        """
        name, bridge, old_address = self._plugged
        self._plugged = name, bridge, address or old_address
        self._boot((), with_address=with_address)

    def _boot(self, enabled: Sequence[str], *, with_address: bool = True) -> None:
        name, bridge, address = self._plugged
        self.cgroup.mkdir(exist_ok=True)
        namespaces = ["--mount", "--net", "--pid", "--uts", "--ipc", "--fork", "--kill-child"]
        self._popen = subprocess.Popen(
            self._disk.command(["unshare", *namespaces, "sh", "-c", BOOT]),
            stdin=subprocess.DEVNULL,
            stdout=(self.out / "console").open("ab"),
            stderr=subprocess.STDOUT,
            env={
                "PATH": os.environ["PATH"],
                "NAME": name,
                "ENABLED": " ".join(enabled),
                "CGROUP": str(self.cgroup),
                "WORK": str(self._directory / "disk"),
                "GIVEN": str(self._directory / "given"),
                "OUT": str(self.out),
                "PYTHON": sys.base_prefix,
                "SOURCE": str(self.image.source),
                "INSTALLED": str(self.image.installed),
                "SHARED": str(self.image.shared or ""),
                "PREPARE": self.image.prepare,
                "PACKAGES": site.getsitepackages()[0],
            },
        )
        self.pid = self._first_process()
        # As on real hosts, the MAC address outlasts a reboot, and a clone has another.
        mac = (b"\x02" + hashlib.sha256(str(self._directory).encode()).digest()[:5]).hex(":")
        self.port = bridge.attach(self, address if with_address else OTHER_ADDRESS, mac)
        if not wait_until(lambda: self.systemctl("is-system-running")[1].strip() in SERVING, PATIENCE_S):
            raise LabError(f"does not boot:\n{self.journal()}")

    def _first_process(self) -> int:
        """Return the PID of the host's init process, as seen from outside its namespaces."""
        assert self._popen is not None
        children = Path(f"/proc/{self._popen.pid}/task/{self._popen.pid}/children")
        found: list[str] = []

        def begun() -> bool:
            found[:] = children.read_text().split()
            return bool(found)

        if not wait_until(begun, PATIENCE_S, 0.01):
            raise LabError(f"does not boot:\n{self.journal()}")
        return int(found[0])

    def command(self, argv: Sequence[str]) -> list[str]:
        namespaces = ["--mount", "--net", "--pid", "--uts", "--ipc"]
        return [*BOUND_TO_US, "nsenter", f"--target={self.pid}", *namespaces, "--", *argv]

    @property
    def place(self) -> Place:
        """The host itself, which is its own `Place`."""
        return self

    def run(self, *argv: str, timeout_s: float = 20.0) -> tuple[int, str]:
        """Run a command on the host as root, and return its exit status and output."""
        path = {"PATH": "/lab/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
        result = subprocess.run(
            self.command(argv), capture_output=True, text=True, timeout=timeout_s * SLOWNESS, check=False, env=path
        )
        return result.returncode, result.stdout + result.stderr

    def systemctl(self, *argv: str) -> tuple[int, str]:
        """Run systemctl on the host."""
        return self.run("systemctl", "--no-pager", *argv)

    def property(self, unit: str, name: str) -> str:
        """Return a unit's property from `systemctl show`."""
        return self.systemctl("show", "--value", f"--property={name}", unit)[1].strip()

    def wait_active(self, unit: str, timeout_s: float = 30.0) -> None:
        """Wait until a unit is active. Raises LabError with the journal on timeout."""
        if not wait_until(lambda: self.property(unit, "ActiveState") == "active", timeout_s):
            raise LabError(f"{unit} does not start:\n{self.journal()}")

    def journal(self) -> str:
        """Return the console output and the journal."""
        text = (self.out / "console").read_text(errors="replace")
        return text + self.run("journalctl", "--no-pager", "--output=short-monotonic")[1] if self.pid else text

    def power_off(self) -> None:
        """Kill the host without a shutdown. Idempotent."""
        if self._popen is not None:
            self._popen.kill()
            self._popen.wait()
        deadline = time.monotonic() + 5
        while self.cgroup.exists() and time.monotonic() < deadline:
            for directory, _, _ in os.walk(self.cgroup, topdown=False):
                with suppress(OSError):
                    Path(directory).rmdir()
            time.sleep(0.02)

    def close(self) -> None:
        """Power off the host and delete its files. Idempotent."""
        self.power_off()
        self._disk.close()
        shutil.rmtree(self._directory, ignore_errors=True)


class MachineRoom:
    """Booted hosts on one network, named n1, n2 and so on."""

    SETTINGS = RingSettings(transport="udpu", token_ms=1000, token_coefficient_ms=0)

    def __init__(self, image: Image = WORK_TREE) -> None:
        self._image = image
        self._opened = ExitStack()
        self.bridge = self._opened.enter_context(closing(Bridge()))

    def power_on(
        self, number: int, count: int, units: dict[str, str], enabled: Sequence[str], more: str = ""
    ) -> BootedMachine:
        """Boot machine `number` of `count` (0: without a configuration), with `more` in its configuration."""
        members = [Member(nodeid, self.SETTINGS.network.format(nodeid)) for nodeid in range(1, count + 1)]
        conf = corosync_conf(members, self.SETTINGS, "/var/lib/totemd", "/tmp/unused.log") + more if members else ""
        address = f"{self.SETTINGS.network.format(number)}/24"
        machine = BootedMachine(f"n{number}", self.bridge, address, conf, units, enabled, image=self._image)
        return self._opened.enter_context(closing(machine))

    def clone(self, name: str, number: int, units: dict[str, str], disk: Path) -> BootedMachine:
        """Boot a copy of a disk at the address of machine `number`. The clone keeps the disk's host name."""
        address = f"{self.SETTINGS.network.format(number)}/24"
        machine = BootedMachine(name, self.bridge, address, "", units, (), image=self._image, disk=disk)
        return self._opened.enter_context(closing(machine))

    def close(self) -> None:
        """Power off and delete all hosts. Idempotent."""
        self._opened.close()


def cgroup_of(name: str) -> Path:
    """Return the control group that the host `name` has while it is on."""
    return _unified_hierarchy() / f"totemd-lab-{os.getpid()}-{name}"


def _unified_hierarchy() -> Path:
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, path, kind, *_ = line.split()
        if kind == "cgroup2":
            return Path(path)
    raise LabError("no cgroup2 hierarchy is mounted")
