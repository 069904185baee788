"""A disk and control groups that belong to one booted host, so that it can run short of something alone.

A page counts against the control group that read it first, and only that group's limit evicts it. So the host needs
its own copy of the programs, and whatever runs them has to be in its groups. The limits need cgroup v1 controllers.
"""

import fcntl
import os
import re
import shutil
import struct
import sysconfig
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from importlib import metadata
from pathlib import Path

from totemd_lab.booted.image import INTERPRETER, Image
from totemd_lab.places import LabError, Machine, Namespace, run
from totemd_lab.scarcity import dissolve, find_controller
from totemd_lab.waiting import wait_until

REQUIREMENTS = "loop devices and the cgroup v1 controllers memory, blkio and pids"
_CONTROLLERS = ("memory", "blkio", "pids")
_PROGRAMS = ("/lib/systemd/systemd", "/lib/systemd/systemd-journald", "systemctl", "mount", "umount", "ip", "sh")
_EXT4_IOC_SHUTDOWN = 0x8004587D
_WITHOUT_LOG_FLUSH = struct.pack("I", 2)


def can_limit() -> bool:
    """Return whether this machine has the REQUIREMENTS of `Hardware`."""
    try:
        return all(find_controller(name)[2] == 1 for name in _CONTROLLERS) and Path("/dev/loop-control").exists()
    except LabError:
        return False


class Hardware:
    """An ext4 file system on a loop device, mounted at `root` in `holder`, and a cgroup for each controller."""

    def __init__(self, name: str, holder: Namespace, directory: Path) -> None:
        self._holder, self._file, self.root = holder, str(directory / "image"), directory / "mounted"
        self.outside = Path(f"/proc/{holder.pid}/root{self.root}")
        """`root` as this process sees it."""
        self.cgroups = {controller: find_controller(controller)[1] / name for controller in _CONTROLLERS}

    def install(self, image: Image) -> None:
        """Create the cgroups and the file system, and copy the software into the overlay's upper layer."""
        # A killed run with the same pid may have left its cgroups.
        self.close()
        for cgroup in self.cgroups.values():
            cgroup.mkdir()
        run(self._holder, ["mkfs.ext4", "-q", "-E", "lazy_itable_init=0", self._file, "2G"])
        self._mount()
        (self.outside / "upper").mkdir()
        run(self._holder, ["cp", "-an", "--parents", *_software(image), f"{self.root}/upper"], timeout_s=60)

    def _mount(self) -> None:
        run(self._holder, ["mount", "--mkdir", "-o", "loop,noatime", self._file, str(self.root)])

    def remount(self) -> None:
        """Empty the page cache of a host that is off, and replay the file system's journal."""
        run(self._holder, ["umount", str(self.root)])
        if not wait_until(lambda: not run(self._holder, ["losetup", "--associated", self._file]).stdout, 10):
            raise LabError("the disk is still in use")
        self._mount()

    def flush(self) -> None:
        run(self._holder, ["sync", "--file-system", str(self.root)])

    def cut_power(self) -> None:
        """Lose all that was not flushed. The disk takes no writes until `remount`."""
        with ExitStack() as stack:
            stack.callback(os.close, descriptor := os.open(self.outside, os.O_RDONLY))
            fcntl.ioctl(descriptor, _EXT4_IOC_SHUTDOWN, _WITHOUT_LOG_FLUSH)

    def protect(self, directories: Sequence[str], *, is_protected: bool = True) -> None:
        """Make all writes below the host's `directories` fail, even to open files; or let them work again."""
        paths = [f"{self.root}/upper{directory}" for directory in directories]
        # Links and sockets have no such flag.
        command = ["find", *paths, "-type", "d,f", "-exec", "chattr", "+i" if is_protected else "-i", "{}", "+"]
        # A temporary file may vanish during the first pass.
        run(self._holder, command, check=False)
        run(self._holder, command)

    def charged(self, argv: Sequence[str]) -> list[str]:
        """Wrap a command so that it runs within the host's limits."""
        joins = "".join(f"echo 0 >'{cgroup}/tasks'; " for cgroup in self.cgroups.values())
        return ["sh", "-ec", f'{joins}exec "$@"', "sh", *argv]

    def read(self, setting: str) -> int:
        """Return a counter such as "pids.current"."""
        return int(self._path(setting).read_text())

    @contextmanager
    def limited(self, setting: str, value: object, unlimited: object) -> Iterator[None]:
        """Set a limit such as "pids.max"."""
        self._path(setting).write_text(str(value))
        try:
            yield
        finally:
            self._path(setting).write_text(str(unlimited))

    @contextmanager
    def slow_disk(self, iops: int, mib_per_s: int) -> Iterator[None]:
        """Limit reads, and separately the writes that a process waits for."""
        number = os.stat(self.outside).st_dev
        device = f"{os.major(number)}:{os.minor(number)}"
        with ExitStack() as stack:
            for direction in ("read", "write"):
                for unit, value in (("iops", iops), ("bps", mib_per_s << 20)):
                    setting = f"blkio.throttle.{direction}_{unit}_device"
                    stack.enter_context(self.limited(setting, f"{device} {value}", f"{device} 0"))
            yield

    def _path(self, setting: str) -> Path:
        return self.cgroups[setting.partition(".")[0]] / setting

    def close(self) -> None:
        """Remove the cgroups. The loop device ends with `holder`. Idempotent."""
        for cgroup in filter(Path.exists, self.cgroups.values()):
            dissolve(cgroup, cgroup.parent)


@cache
def _software(image: Image) -> list[str]:
    """List totemd, Python, systemd and the libraries of all three."""
    paths = {image.source / name for name in ("src", "protocol", "packaging")}
    paths.update(image.installed.glob("totemd*"), image.installed.glob("*mypyc*.so"))
    for directory in (str(image.installed), sysconfig.get_path("purelib")):
        paths.update(_required_by("totemd", directory))
    unused = re.compile("test$|config-|site-packages")
    paths.update(path for path in Path(sysconfig.get_path("stdlib")).iterdir() if not unused.match(path.name))
    programs = [str(INTERPRETER), *filter(None, map(shutil.which, _PROGRAMS))]
    modules = map(str, Path(sysconfig.get_path("stdlib"), "lib-dynload").glob("*.so"))
    libraries = re.findall(r"(/\S+) \(0x", run(Machine(), ["ldd", *programs, *modules], check=False).stdout)
    # The overlay has no links of a Python that is on another file system.
    links = {str(path.parent.resolve() / path.name) for path in map(Path, libraries)}
    return sorted(links | {os.path.realpath(path) for path in (*map(str, paths), *programs, *libraries)})


def _required_by(name: str, directory: str) -> Iterator[Path]:
    """Yield the top-level files of a distribution in `directory`, and those of its requirements."""
    for distribution in metadata.distributions(name=name, path=[directory]):
        tops = {file.parts[0] for file in distribution.files or ()} - {"..", "__pycache__"}
        yield from (Path(directory, top) for top in tops)
        for requirement in distribution.requires or ():
            if "extra" not in requirement.partition(";")[2]:
                yield from _required_by(re.split(r"[^\w.-]", requirement)[0], directory)
