"""A guest with Debian's kernel and busybox, and a client that has it write to its disk.

One image serves as its disk and as its installer's CD. Run as a program, this module is the client.
"""

import itertools
import lzma
import os
import re
import shutil
import socket
import struct
import time
from pathlib import Path

from totemd_lab.guest import ADDRESS, ECHO_PORT
from totemd_lab.kernels.image import KERNEL_OPTIONS, archive_initramfs
from totemd_lab.places import Machine, run

DISK_BYTES = 96 << 20
READY = "linux-guest: ready"
QUESTION = "Install on /dev/vda?"

_LAB = Path(__file__).parents[1]
_SECTOR = 512
_CD_SECTOR = 2048
_CHUNK = 0x8000
_START = 0x10000
"""Where the image has the kernel's first part."""
_RECORDS = 32 << 20
"""Where the disk has a sector for each write."""
_ADDRESSES = {"SETUP": 0x10000, "KERNEL": 1 << 20, "INITRAMFS": 128 << 20}
_HEAP_END = 0xE000
_MODULES = ("virtio_pci", "virtio_blk", "virtio_net", "ahci", "sr_mod", "button", "evdev")
_INIT = f"""\
#!/busybox sh
/busybox mkdir -p /proc /sys
/busybox mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for module in /*.ko*; do insmod "$module"; done
if [ "$(xxd -p -s 510 -l 2 /dev/vda)" != 55aa ]; then
    until [ "$answer" = yes ]; do echo '{QUESTION}'; read -r answer; done
    dd if=/dev/sr0 of=/dev/vda bs=1M conv=fsync
    reboot -f
fi
ip address add {ADDRESS}/24 dev eth0
ip link set eth0 up
nc -ll -p {ECHO_PORT} -e /busybox sh /serve &
button=$(basename /sys/devices/LNXSYSTM:00/LNXPWRBN:00/input/*/event*)
(dd if=/dev/input/$button bs=24 count=1 of=/dev/null && poweroff -f) &
echo '{READY}'
while :; do setsid cttyhack sh; done
"""
# Each write is flushed, and the one before it is read back from the disk, before the answer.
_SERVE = f"""\
while read -r number; do
    sector=$(({_RECORDS // _SECTOR} + number))
    echo "write $number" | dd of=/dev/vda seek=$sector conv=sync,fsync status=none || exit
    echo "$number $(dd if=/dev/vda skip=$((sector - 1)) count=1 iflag=direct status=none | head -n 1 | tr -d '\\0')"
done
"""


def build(directory: Path) -> Path:
    """Return a bootable ISO image, which also boots as a disk. `directory` must be empty."""
    run(Machine(), [str(_LAB / "fetch-debs"), "kernel"], timeout_s=200)
    unpacked = directory / "unpacked"
    for pattern in ("linux-image-*", "busybox-static_*"):
        (package,) = (_LAB.parents[1] / "build/debs/kernel").glob(pattern)
        run(Machine(), ["dpkg-deb", "--extract", str(package), str(unpacked)], timeout_s=200)
    initramfs = _pack_initramfs(unpacked, directory / "initramfs").read_bytes()
    (kernel,) = unpacked.glob("boot/vmlinuz-*")
    parts = _split(kernel.read_bytes(), initramfs)
    shutil.rmtree(unpacked)
    image = directory / "install.iso"
    image.write_bytes(_header(_boot_sector(directory, parts)) + b"".join(parts.values()))
    assert image.stat().st_size <= _RECORDS
    return image


def copy_as_disk(image: Path, path: Path) -> None:
    """Write the disk of an installed guest."""
    shutil.copy(image, path)
    os.truncate(path, DISK_BYTES)


def _pack_initramfs(unpacked: Path, root: Path) -> Path:
    files = {path.name.partition(".")[0].replace("-", "_"): path for path in unpacked.glob("**/*.ko*")}

    def with_dependencies(name: str) -> list[Path]:
        code = files[name].read_bytes()
        if files[name].suffix == ".xz":
            code = lzma.decompress(code)
        (names,) = re.findall(rb"\0depends=([\w,-]*)\0", code)
        needed = re.findall(r"\w+", names.decode().replace("-", "_"))
        return [*itertools.chain(*map(with_dependencies, needed)), files[name]]

    root.mkdir()
    (root / "serve").write_text(_SERVE)
    modules = itertools.chain(*map(with_dependencies, _MODULES))
    return archive_initramfs(root, _INIT, next(unpacked.glob("**/bin/busybox")), modules)


def _split(kernel: bytes, initramfs: bytes) -> dict[str, bytes]:
    """Return what to load, in whole chunks, by the kernel's boot protocol for x86."""
    setup_bytes = (kernel[0x1F1] + 1) * _SECTOR
    setup = bytearray(kernel[:setup_bytes].ljust(_HEAP_END, b"\0"))
    setup += f"{KERNEL_OPTIONS} net.ifnames=0\0".encode()
    type_of_loader, can_use_heap = 0xFF, 0x80
    struct.pack_into("BB", setup, 0x210, type_of_loader, setup[0x211] | can_use_heap)
    struct.pack_into("<II", setup, 0x218, _ADDRESSES["INITRAMFS"], len(initramfs))
    struct.pack_into("<H2xI", setup, 0x224, _HEAP_END - _SECTOR, _ADDRESSES["SETUP"] + _HEAP_END)
    parts = {"SETUP": bytes(setup), "KERNEL": kernel[setup_bytes:], "INITRAMFS": initramfs}
    return {name: part + bytes(-len(part) % _CHUNK) for name, part in parts.items()}


def _boot_sector(directory: Path, parts: dict[str, bytes]) -> bytes:
    symbols = {**_ADDRESSES, "START": _START, "HEAP_END": _HEAP_END}
    symbols |= {f"{name}_CHUNKS": len(part) // _CHUNK for name, part in parts.items()}
    command = ["gcc", "-m32", "-nostdlib", "-static", "-Wl,-Ttext=0x7c00,-e,0x7c00,--oformat=binary,--build-id=none"]
    command += [f"-Wa,--defsym,{name}={value}" for name, value in symbols.items()]
    run(Machine(), [*command, "-o", str(directory / "sector"), str(_LAB / "linux_guest.s")])
    return (directory / "sector").read_bytes()[:_SECTOR]


def _header(boot_sector: bytes) -> bytes:
    """Return the first sectors: that of a disk, and El Torito's records, which lead to a copy of it."""
    catalog_at, copy_at = 19, 20
    key = 0xAA55
    validation = struct.pack("<H26xHH", 1, -(1 + key) & 0xFFFF, key)
    bootable_without_emulation = struct.pack("<B5xHI", 0x88, 1, copy_at)
    sectors = {
        0: boot_sector,
        16: b"\1CD001\1",
        17: b"\0CD001\1" + struct.pack("<64sI", b"EL TORITO SPECIFICATION", catalog_at),
        18: b"\xffCD001\1",
        catalog_at: validation + bootable_without_emulation,
        copy_at: boot_sector,
    }
    return b"".join(sectors.get(number, b"").ljust(_CD_SECTOR, b"\0") for number in range(_START // _CD_SECTOR))


def acknowledged(output: Path) -> int:
    """Return how many writes the guest has acknowledged, given the client's output."""
    return len(re.findall(r"^\d+\n", output.read_text(), re.MULTILINE))


def lost_writes(disk: Path, count: int) -> list[int]:
    """Return those of the first `count` writes that a raw image lacks."""
    with disk.open("rb") as file:
        file.seek(_RECORDS + _SECTOR)
        sectors = [file.read(_SECTOR).rstrip(b"\0") for _ in range(count)]
    return [number for number, sector in enumerate(sectors, 1) if sector != b"write %d\n" % number]


def _write_for_ever() -> None:
    """Use one connection, and print the number of each acknowledged write. End at the first wrong answer."""
    with socket.create_connection((ADDRESS, ECHO_PORT), timeout=300) as connection, connection.makefile() as answers:
        for number in itertools.count(1):
            connection.sendall(b"%d\n" % number)
            answer = answers.readline()
            assert answer == f"{number} write {number - 1}\n" or (number, answer) == (1, "1 \n"), answer
            print(number, flush=True)
            time.sleep(0.05)


if __name__ == "__main__":
    _write_for_ever()
