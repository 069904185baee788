"""A disk with ext4 that several booted hosts have as DEVICE, like a LUN.

Each host has its own loop device on the one image, and so its own cache: mounting it twice damages it.
"""

import errno
import fcntl
import os
import struct
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from totemd_lab.places import LabError, Machine, Namespace, run
from totemd_lab.waiting import wait_until

DEVICE = "/dev/shared"
_LOOP_CLR_FD, _LOOP_SET_STATUS64, _LOOP_GET_STATUS64, _BLKFLSBUF = 0x4C01, 0x4C04, 0x4C05, 0x1261
_STATUS_BYTES, _SIZE_LIMIT_OFFSET = 232, 32


def mount_unit(where: str) -> str:
    """Return a unit that mounts the disk."""
    return f"[Mount]\nWhat={DEVICE}\nWhere={where}\nType=ext4\n[Install]\nWantedBy=multi-user.target\n"


def _open_loop(file: Path, *options: str) -> tuple[Path, int]:
    device = run(Machine(), ["losetup", "--find", "--show", *options, str(file)]).stdout.strip()
    descriptor = os.open(device, os.O_RDWR)
    # Takes effect at the last close, so even a killed run leaves no device behind.
    run(Machine(), ["losetup", "--detach", device])
    return Path(device), descriptor


def _detach_if_on(device: Path, disk_number: int) -> None:
    """Detach a loop device if its file is on that disk. Until it is open, its name can pass to another test."""
    try:
        with device.open("rb", buffering=0) as opened:
            (backing,) = struct.unpack_from("Q", fcntl.ioctl(opened, _LOOP_GET_STATUS64, bytes(_STATUS_BYTES)))
            if backing == disk_number:
                fcntl.ioctl(opened, _LOOP_CLR_FD)
    except OSError as error:
        if error.errno not in (errno.ENXIO, errno.ENOENT):
            raise


class Attachment:
    """One host's path to the disk."""

    def __init__(self, image: Path) -> None:
        # The lower device is the cable: it shrinks to make IO fail. Direct IO bypasses its cache.
        cable, self._cable = _open_loop(image)
        self.device, self._descriptor = _open_loop(cable, "--direct-io=on")
        number = self.device.stat().st_rdev
        self.mknod = f"mknod -m 660 {DEVICE} b {os.major(number)} {os.minor(number)}"

    def mounted(self) -> bool:
        """Return whether the file system is in use, even if only in another namespace or after a lazy unmount."""
        return Path("/sys/fs/ext4", self.device.name).exists()

    @contextmanager
    def failing(self) -> Iterator[None]:
        """Fail all reads and writes. ext4 aborts at its next commit, and stays so until it is unmounted."""
        self._limit(512)
        try:
            yield
        finally:
            self._limit(0)

    def _limit(self, size: int) -> None:
        status = bytearray(_STATUS_BYTES)
        fcntl.ioctl(self._cable, _LOOP_GET_STATUS64, status)
        struct.pack_into("Q", status, _SIZE_LIMIT_OFFSET, size)
        fcntl.ioctl(self._cable, _LOOP_SET_STATUS64, status)

    def detach_loop_files(self) -> None:
        """Detach the loop devices that the host has made of files on the disk. They would outlast the host."""
        number = self.device.stat().st_rdev
        table = run(Machine(), ["losetup", "--list", "--noheadings", "--output=NAME,BACK-MAJ:MIN"]).stdout
        for device, *backing in map(str.split, table.splitlines()):
            if backing == [f"{os.major(number)}:{os.minor(number)}"]:
                _detach_if_on(Path(device), number)

    def forget(self) -> None:
        """Wait until the mounts of a killed host have ended, and empty its cache."""
        self.detach_loop_files()
        if not wait_until(lambda: not self.mounted(), 20, 0.01):
            raise LabError(f"{self.device} is still mounted")
        fcntl.ioctl(self._descriptor, _BLKFLSBUF)

    def close(self) -> None:
        os.close(self._descriptor)
        os.close(self._cable)


class SharedDisk:
    """The image. `stack` deletes it."""

    def __init__(self, stack: ExitStack) -> None:
        self.image = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="totemd-disk-")), "image")
        options = ["-q", "-b", "4096", "-e", "remount-ro", "-E", "lazy_itable_init=0"]
        run(Machine(), ["mkfs.ext4", *options, str(self.image), "512M"])

    def damage(self) -> str:
        """Say what is wrong with a disk that should be cleanly unmounted, or return ""."""
        if "needs_recovery" in run(Machine(), ["dumpe2fs", "-h", str(self.image)], check=False).stdout:
            return "it was not unmounted: its journal needs recovery"
        done = run(Machine(), ["e2fsck", "-fn", str(self.image)], check=False)
        return f"e2fsck: {done.stdout[-2000:]}{done.stderr}" if done.returncode else ""

    @contextmanager
    def opened(self) -> Iterator[Path]:
        """Show the files of a cleanly unmounted disk, read-only."""
        where = self.image.with_name("opened")
        where.mkdir(exist_ok=True)
        with closing(Namespace(mounts=[str(where)])) as holder, closing(Attachment(self.image)) as attachment:
            run(holder, ["mount", "-o", "ro,noload", str(attachment.device), str(where)])
            yield Path(f"/proc/{holder.pid}/root{where}")
