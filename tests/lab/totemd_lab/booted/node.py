"""A booted host."""

import fnmatch
import hashlib
import os
import re
import shutil
import site
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from totemd_lab.booted.hardware import Hardware
from totemd_lab.booted.hosts import Host
from totemd_lab.booted.image import BOOT, ROOT, Image
from totemd_lab.booted.shared_disk import Attachment, SharedDisk
from totemd_lab.places import BOUND_TO_US, SLOWNESS, Bridge, LabError, Machine, Namespace, run
from totemd_lab.waiting import wait_until

PATIENCE_S = 20.0
SERVING = ("starting", "running", "degraded")
OTHER_ADDRESS = "192.0.2.1/32"
"""An address that is in no nodelist."""

_INSTALL_ALL = "dpkg --install --no-triggers ./*.deb"
_INSTALL_MISSING = """\
for deb in *.deb; do
    dpkg-query -W -f '${Status}' "$(dpkg-deb -f "$deb" Package)" 2>/dev/null | grep -q 'ok installed' || echo "$deb"
done | xargs -r dpkg --install --force-depends --no-triggers"""


class BootedNode(Host):
    """A booted host, usable as a `Place`. The directory `out` is mounted in it as /lab/out."""

    def __init__(self, nodeid: int, name: str, address: str, bridge: Bridge, image: Image) -> None:
        """Prepare a host that is off and has an empty disk. `BootedCluster.boot` does the rest."""
        self.nodeid, self.name, self.address, self.place, self._bridge = nodeid, name, address, self, bridge
        self._directory = Path(tempfile.mkdtemp(prefix="totemd-boot-"))
        self.cgroup = cgroup_of(name)
        self._popen: subprocess.Popen[bytes] | None = None
        self.pid = 0
        self.image = image
        self.attachment: Attachment | None = None
        self.last_journal = ""
        """The journal of the last boot that `finish_poweroff` ended."""
        self.out = self._directory / "out"
        self.out.mkdir()
        self.out.chmod(0o1777)
        (self.out / "console").touch()
        (self._directory / "disk").mkdir()
        self.given = self._directory / "given"
        # Holds the disk from one boot to the next.
        self._disk = Namespace(mounts=[str(self._directory / "disk")])
        self.hardware = Hardware(self.cgroup.name, self._disk, self._directory / "disk") if image.own_hardware else None
        self._layers = self.hardware.root if self.hardware else self._directory / "disk"

    def add_fuse(self) -> None:
        """Create /dev/fuse, now and at later boots."""
        (self.out / "fuse").touch()
        run(self, ["mknod", "-m", "666", "/dev/fuse", "c", "10", "229"])

    def add_kvm(self) -> None:
        """Create /dev/kvm, now and at later boots."""
        (self.out / "kvm").touch()
        run(self, ["mknod", "-m", "600", "/dev/kvm", "c", "10", "232"])

    def attach(self, disk: SharedDisk) -> None:
        """Give the host a shared disk, now and at later boots."""
        self.attachment = Attachment(disk.image)
        self.must(*self.attachment.mknod.split())

    def running(self) -> bool:
        """Return whether the host has power."""
        return self._popen is not None and self._popen.poll() is None

    def pause(self) -> None:
        (self.cgroup / "cgroup.freeze").write_text("1")

    def resume(self) -> None:
        (self.cgroup / "cgroup.freeze").write_text("0")

    def copy_disk(self, archive: Path) -> None:
        """Save the disk with all that was written, flushed or not. A running host is frozen meanwhile."""
        with ExitStack() as thaw:
            if self.running():
                self.pause()
                thaw.callback(self.resume)
                if not wait_until(lambda: "frozen 1" in (self.cgroup / "cgroup.events").read_text(), PATIENCE_S, 0.005):
                    raise LabError("the host does not freeze")
            self._tar("--create", "--sparse", f"--file={archive}", "upper", "volume", "installed")

    def restore_disk(self, archive: Path) -> None:
        """Replace the disk of a host that is off with one from `copy_disk`."""
        assert not self.running()
        run(self._disk, ["find", str(self._layers), "-mindepth", "1", "-delete"])
        self._tar("--extract", f"--file={archive}")

    def _tar(self, *words: str) -> None:
        # The overlay marks replaced directories with extended attributes.
        options = ["--xattrs", "--xattrs-include=*", "--numeric-owner", f"--directory={self._layers}"]
        run(self._disk, ["tar", *options, *words])

    def start(self, *, enabled: Sequence[str] = (), with_address: bool = True, address: str = "") -> None:
        """Boot from the host's disk, and wait until systemd responds. Everything in /run, /dev and /lab is new.

        The units `enabled` start in the background. `address` replaces the host's address from now on.
        """
        self.power_on(enabled=enabled, with_address=with_address, address=address)
        if not wait_until(lambda: self.systemctl("is-system-running")[1].strip() in SERVING, PATIENCE_S):
            raise LabError(f"does not boot:\n{self.journal()}")

    def power_on(self, *, enabled: Sequence[str] = (), with_address: bool = True, address: str = "") -> None:
        """Begin `start`, and return once the host has its cable."""
        self.address = address or self.address
        self.cgroup.mkdir(exist_ok=True)
        if self.hardware:
            self.hardware.remount()
        namespaces = ["--mount", "--net", "--pid", "--uts", "--ipc", "--fork", "--kill-child"]
        self._popen = subprocess.Popen(
            self._charged(self._disk.command(["unshare", *namespaces, "sh", "-c", BOOT])),
            stdin=subprocess.DEVNULL,
            stdout=(self.out / "console").open("ab"),
            stderr=subprocess.STDOUT,
            env={
                "PATH": os.environ["PATH"],
                "NAME": self.name,
                "NODEID": str(self.nodeid),
                "ENABLED": " ".join(enabled),
                "CGROUP": str(self.cgroup),
                "LOWER": str(self.image.root),
                "WORK": str(self._layers),
                "SOFTWARE": str(self._layers / "root") if self.hardware else "",
                "GIVEN": str(self.given),
                "OUT": str(self.out),
                "PYTHON": sys.base_prefix,
                "SOURCE": str(self.image.source),
                "INSTALLED": str(self.image.installed),
                "SHARED": str(self.image.shared or ""),
                "ATTACH": self.attachment.mknod if self.attachment else "",
                "PREPARE": self.image.prepare,
                "PACKAGES": site.getsitepackages()[0],
            },
        )
        self.pid = self._first_process()
        # As on real hosts, the MAC address outlasts a reboot, and a clone has another.
        mac = (b"\x02" + hashlib.sha256(str(self._directory).encode()).digest()[:5]).hex(":")
        self.port = self._bridge.attach(self, f"{self.address}/24" if with_address else OTHER_ADDRESS, mac)
        self._master = "br0"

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
        return self._charged([*BOUND_TO_US, "nsenter", f"--target={self.pid}", *namespaces, "--", *argv])

    def _charged(self, argv: list[str]) -> list[str]:
        return self.hardware.charged(argv) if self.hardware else argv

    def flush(self) -> None:
        """Make all that was written so far outlast a power cut."""
        if self.hardware:
            self.hardware.flush()

    def pids(self, units: str) -> list[int]:
        """Return the processes of the units that match a glob pattern, as seen from outside."""
        found: list[int] = []
        for directory, _, _ in os.walk(self.cgroup):
            if fnmatch.filter(Path(directory).relative_to(self.cgroup).parts, units):
                with suppress(OSError):
                    found += map(int, Path(directory, "cgroup.procs").read_text().split())
        return found

    def main_pid(self, unit: str) -> int:
        """Return a unit's main process, as seen from outside."""
        inside = self.property(unit, "MainPID")
        for pid in self.pids(unit):
            with suppress(OSError):
                if re.search(rf"NSpid:.*\t{inside}\n", Path(f"/proc/{pid}/status").read_text()):
                    return pid
        raise LabError(f"{unit} has no main process on {self.name}")

    def _run(self, argv: Sequence[str], text_in: str | None, timeout_s: float) -> subprocess.CompletedProcess[str]:
        path, limit_s = {"PATH": "/lab/bin:/usr/sbin:/usr/bin:/sbin:/bin"}, timeout_s * SLOWNESS
        return subprocess.run(
            self.command(argv), input=text_in, capture_output=True, text=True, timeout=limit_s, check=False, env=path
        )

    def script(self, text: str, text_in: str = "") -> list[str]:
        """Return the arguments of `run` or `must` for a shell script with this input."""
        (self.out / "input").write_text(text_in)
        return ["sh", "-c", f"exec </lab/out/input; {text}"]

    def log_text(self, whole: bool = False) -> str:
        """Return the journal, which never outlasts a boot."""
        return self.journal()

    def provide(self, packages: str, only: str = "") -> str:
        """Copy those files of a set of tests/lab/fetch-debs that match `only`. Return their directory on the host."""
        run(Machine(), [str(ROOT / "tests/lab/fetch-debs"), packages], timeout_s=200)
        (self.out / packages).mkdir(exist_ok=True)
        for file in (ROOT / "build/debs" / packages).iterdir():
            if re.match(only, file.name):
                shutil.copy(file, self.out / packages)
        return f"/lab/out/{packages}"

    def install(self, packages: str, only: str = "", *, upgrade: bool = True) -> None:
        """Provide packages, and install them with dpkg. Without `upgrade`, skip those that the host has."""
        script = _INSTALL_ALL if upgrade else _INSTALL_MISSING
        self.must("sh", "-ec", f"cd {self.provide(packages, only)}\n{script}\nrm ./*.deb")

    def path(self, path: str) -> Path:
        """Return a file of the host as seen from outside. `path` must not contain symbolic links."""
        return Path(f"/proc/{self.pid}/root{path}")

    def write(self, path: str, text: str) -> None:
        """Write a file on the host, and create its directory."""
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_text(text)

    def journal(self) -> str:
        """Return the console output and the journal."""
        text = (self.out / "console").read_text(errors="replace")
        return text + self.run("journalctl", "--no-pager", "--output=short-monotonic")[1] if self.pid else text

    def stop(self) -> None:
        """Stop the host's units in the order of a clean shutdown, then pull its cable and kill it."""
        self.must("systemctl", "start", "--job-mode=replace-irreversibly", "stop-all.target")
        self._switch_off()

    def begin_poweroff(self) -> None:
        """Do what `systemctl poweroff` does. Unlike `stop`, it also stops mounts."""
        assert self.running(), "the pid may belong to another process by now"
        self.must("systemctl", "start", "--no-block", "--job-mode=replace-irreversibly", "poweroff.target")

    def finish_poweroff(self) -> bool:
        """Switch the host off if its shutdown is complete. Return whether it is off."""
        if self.running() and self.path("/run/powered-off").exists():
            self.last_journal = self.journal()
            self._switch_off()
        return not self.running()

    def _switch_off(self) -> None:
        self.flush()
        self.connect("")
        self._end()

    def kill(self) -> None:
        """Kill the host without a shutdown. A shared disk loses what was not flushed. Idempotent."""
        with ExitStack() as stack:
            if self.attachment and self.running():
                stack.enter_context(self.attachment.failing())
            self._end()

    def _end(self) -> None:
        if self.hardware and self.running():
            # First, because the end of the host's mounts would flush the disk.
            self.hardware.cut_power()
        if self._popen is not None:
            self._popen.kill()
            self._popen.wait()
        deadline = time.monotonic() + 5
        while self.cgroup.exists() and time.monotonic() < deadline:
            for directory, _, _ in os.walk(self.cgroup, topdown=False):
                with suppress(OSError):
                    Path(directory).rmdir()
            time.sleep(0.02)
        if self.attachment:
            self.attachment.forget()

    def close(self) -> None:
        """Power off the host and delete its files. Idempotent."""
        self.kill()
        self._disk.close()
        if self.attachment:
            self.attachment.close()
            self.attachment = None
        if self.hardware:
            self.hardware.close()
        shutil.rmtree(self._directory, ignore_errors=True)


def cgroup_of(name: str) -> Path:
    """Return the control group that the host `name` has while it is on."""
    return _unified_hierarchy() / f"totemd-lab-{os.getpid()}-{name}"


def _unified_hierarchy() -> Path:
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, path, kind, *_ = line.split()
        if kind == "cgroup2":
            return Path(path)
    raise LabError("no cgroup2 hierarchy is mounted")
