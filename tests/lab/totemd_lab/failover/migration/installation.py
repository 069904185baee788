"""The guest of day two, which has more hardware than a boot needs: its files, its definition, and looks at it."""

import os
import time
from collections.abc import Mapping
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any

from totemd_lab import guest
from totemd_lab.booted import NAMES, Image
from totemd_lab.booted.shared_disk import DEVICE
from totemd_lab.failover.latent.predictions import ask
from totemd_lab.failover.migration.hosts import MOUNT, STORAGE, UNIT, GuestHosts
from totemd_lab.failover.migration.monitor import Monitor
from totemd_lab.failover.migration.moves import QEMU, find
from totemd_lab.failover.migration.rounds import settle
from totemd_lab.judges.guests import Copy

IMAGES = f"{STORAGE}/images"
DISK = f"{IMAGES}/disk"
"""A symbolic link to a/vm1.raw."""
MAC = "52:54:00:00:02:0a"
MEMORY_MIB = 24
WRAPPER = "/usr/local/bin/qemu-system-x86_64"
"""If it exists, it takes the place of the host's QEMU."""

_DEFINITION = f"""\
StateDirectory={STORAGE}
qemu-system-x86_64 -machine pc-q35-7.2 -accel tcg -nodefaults -display none {guest.memory_option(MEMORY_MIB)}
  -drive id=disk,file={DISK},format=raw,if=virtio,cache=none
  -drive id=data,file={IMAGES}/top.qcow2,format=qcow2,if=virtio,cache=none
  -drive id=cd,if=none,media=cdrom,file={IMAGES}/one.iso,format=raw -device ide-cd,id=cdrom,drive=cd
  -device pcie-root-port,id=bay,chassis=1
  -nic bridge,br=br0,model=virtio-net-pci,mac={MAC}
  -chardev file,id=console,path=/lab/shared/vm1.log,append=on -serial chardev:console
  -chardev file,id=ticks,path=/lab/out/ticks,append=on -serial chardev:ticks
  -qmp unix:/lab/out/qmp,server=on,wait=off
  -qmp unix:/lab/out/admin,server=on,wait=off
"""
_CREATE_IMAGES = """\
rm -rf images vm?.*.state vm?.*.partial
mkdir -p images/a
cd images
cp /lab/shared/template a/vm1.raw
truncate -s 32M a/vm1.raw
ln -s a/vm1.raw disk
for name in base.raw one.iso two.iso; do head -c 2M /dev/urandom >$name; done
cp /lab/shared/overlay top.qcow2
"""
# The lab has no qemu-img.
_CREATE_OVERLAY = """\
cd /tmp
truncate -s 2M base.raw
printf 'snapshot_blkdev base overlay qcow2\\nquit\\n' |
    qemu-system-x86_64 -machine none -display none -monitor stdio -drive id=base,if=none,file=base.raw,format=raw
mv overlay /lab/shared
"""
# It needs its own C library. The link to that library's loader gives the process its usual name.
_UNPACK_TRIXIE = """\
for deb in *.deb; do dpkg-deb --extract "$deb" /lab/shared/trixie; done
cd /lab/shared/trixie
ln -s usr/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2 qemu-system-x86_64
cat >wrapper <<'END'
#!/bin/sh
usr=/lab/shared/trixie/usr
export QEMU_MODULE_DIR=$usr/lib/x86_64-linux-gnu/qemu
exec $usr/../qemu-system-x86_64 --library-path $usr/lib/x86_64-linux-gnu $usr/bin/qemu-system-x86_64 \\
    -L $usr/share/qemu -L $usr/share/seabios "$@"
END
"""
# The copy takes about two seconds.
_OPTIONS = "--grace 3 --migration-bandwidth 100"
_IMAGE_SUFFIXES = (".raw", ".qcow2", ".iso")


def edited(text: str, replacements: Mapping[str, str]) -> str:
    for old, new in replacements.items():
        assert old in text, old
        text = text.replace(old, new)
    return text


class Installation(GuestHosts):
    """Hosts on which the guest can be set up again and again."""

    def __init__(self, stack: ExitStack, image: Image, *, own_mount: bool, dirty_mib_per_s: float) -> None:
        super().__init__(stack, image, own_mount=own_mount)
        if not own_mount:
            self.add_shared_disk()
        guest.build_disk(self.shared / "template", MEMORY_MIB - guest.RESERVED_MIB, dirty_mib_per_s)
        self.shell(NAMES[0], f"set -e\n{_CREATE_OVERLAY}")
        self.shell(NAMES[0], "totemctl files wait && totemctl files mkdir -p /guests")
        self.definition = ""

    def renew(self, replacements: Mapping[str, str]) -> str:
        """Boot a new guest on new images, with these replacements in the usual definition. Return its host."""
        first = NAMES[0]
        is_defined = bool(self.definition)
        if is_defined:
            self.shell(first, "totemctl service stop vm1", timeout_s=120)
            self.shell(first, "totemctl files rm /guests/vm1.run", check=False)
        self.forget()
        self._create_images()
        self.definition = edited(_DEFINITION, replacements)
        self.define("vm1", self.definition)
        mount = f"--unit {MOUNT}" if self.own_mount else ""
        words = "start vm1" if is_defined else f"add vm1 {_OPTIONS} {mount} --unit {UNIT}"
        self.shell(first, f"totemctl service {words}", timeout_s=120)
        owner = settle(self)
        self.connect()
        return owner

    def _create_images(self) -> None:
        if self.own_mount:
            script = f"mount {DEVICE} /mnt\n(cd /mnt\n{_CREATE_IMAGES})\numount /mnt"
        else:
            script = f"cd {STORAGE}\n{_CREATE_IMAGES}dd if=/lab/shared/template of={DEVICE} bs=1M oflag=direct"
        self.shell(NAMES[0], f"set -e\n{script}")

    def define(self, name: str, text: str, host: str = NAMES[0]) -> None:
        self.shell(host, f"totemctl files put /guests/{name}.qemu", text)

    def upgrade_qemu(self, host: str) -> None:
        """Give a host the QEMU of Debian 13. A guest that runs there keeps the old one."""
        if not (self.shared / "trixie").exists():
            self.shell(host, f"set -e\ncd {self.node(host).provide('qemu-trixie')}\n{_UNPACK_TRIXIE}", timeout_s=200)
        self.shell(host, f"install /lab/shared/trixie/wrapper {WRAPPER}.new && mv {WRAPPER}.new {WRAPPER}")

    def tell_qemu(self, host: str, command: str, arguments: dict[str, object] | None = None) -> Any:
        """Run a command on the administrator's monitor."""
        with closing(Monitor(self.node(host).out / "admin")) as monitor:
            return monitor.ask(command, arguments)

    def copy_on(self, host: str) -> Copy | None:
        """Return the QEMU of the guest's unit on a host."""
        for pid in find(self.node(host), UNIT, QEMU):
            with suppress(OSError):
                started_at = _started_at(pid)
                images = _open_images(pid)
                # A process that is ending closes its files.
                if images and Path(f"/proc/{pid}/cmdline").read_bytes():
                    return Copy(host, pid, started_at, images)
        return None

    def service(self, host: str, name: str = "vm1") -> dict[str, Any]:
        """Return a service's status, or nothing."""
        services = ask(self.node(host), "service status")[1].get("services", ())
        return next((service for service in services if service["name"] == name), {})

    def findings(self, host: str, name: str = "vm1") -> set[str]:
        """Return the kinds of a service's findings, provided that a check of health fails for that service."""
        nodes = self.service(host, name).get("nodes", ())
        kinds = {one["id"].partition(":")[0] for node in nodes for one in node["conditions"]}
        if not kinds:
            return set()
        status, health = ask(self.node(host), "health")
        failed = {check["subject"] for check in health["checks"] if check["result"] == "failed"}
        return kinds if status and f"service:{name}" in failed else set()


def _started_at(pid: int) -> float:
    """Return the monotonic time of a process's start."""
    ticks = int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[19])
    age_s = time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    return time.monotonic() - age_s


def _open_images(pid: int) -> frozenset[int]:
    inodes = set()
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            if str(link.readlink()).removesuffix(" (deleted)").endswith(_IMAGE_SUFFIXES):
                inodes.add(link.stat().st_ino)
    return frozenset(inodes)
