"""The software of an emulated host: a cached Debian, and totemd with its units."""

import hashlib
import shutil
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from totemd_lab.booted.image import INSTALLED, INTERPRETER, ROOT
from totemd_lab.booted.watchdog import DETECTOR, HARDWARE
from totemd_lab.kernels import relays
from totemd_lab.places import PYTHON, LabError, Machine, run

DEBIAN = ROOT / "build/kernels"
TOOLS = DEBIAN / "tools"
QEMU = [
    *("env", f"LD_LIBRARY_PATH={TOOLS}/usr/lib/x86_64-linux-gnu:{TOOLS}/lib/x86_64-linux-gnu"),
    f"QEMU_MODULE_DIR={TOOLS}/usr/lib/x86_64-linux-gnu/qemu",
    *(f"{TOOLS}/usr/bin/qemu-system-x86_64", "-L", f"{TOOLS}/usr/share/qemu", "-L", f"{TOOLS}/usr/share/seabios"),
    *("-nodefaults", "-display", "none", "-device", "i6300esb", "-no-reboot", "-kernel", f"{DEBIAN}/vmlinux"),
]
"""A machine with a watchdog, and neither disks nor a network. QEMU exits when it is reset."""
# With fixed addresses, QEMU can use its translation of a library for all processes.
KERNEL_OPTIONS = (
    "console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests tsc=reliable mitigations=off nokaslr norandmaps "
    "init_on_alloc=0 audit=0 apparmor=0 nowatchdog"
)

_HERE = Path(__file__).parent
_EARLY_MODULES = (
    "virtio_pci virtio_blk virtio_net virtio_console virtio_rng i6300esb crc32c_generic ext4 9pnet_virtio 9p"
)
_INIT = """\
#!/busybox sh
set -e
/busybox mkdir -p /proc /root /debug
/busybox mount -t proc proc /proc
mount -t devtmpfs dev /dev
# Some are alternatives for other CPUs.
for module in /*.ko*; do insmod "$module" || true; done
mount -t ext4 -o noatime /dev/vda /root
mount -t 9p -o trans=virtio shared /root/lab/shared
ip address add "$eth0" dev eth0
ip address add "$eth1" dev eth1
ip link set eth0 up
ip link set eth1 up
# Each context switch empties QEMU's caches.
mount -t debugfs debug /debug
for file in /debug/sched/*granularity_ns /debug/sched/latency_ns; do echo 20000000 >$file || true; done
# Compiling the units' system call filters would take seconds each. Booted hosts test them.
SYSTEMD_SECCOMP=0 exec switch_root /root /sbin/init
"""
_JOURNAL = "[Journal]\nStorage=volatile\nReadKMsg=no\nForwardToKMsg=yes\nMaxLevelKMsg=info\n"
_PORT_UNIT = """\
[Unit]
DefaultDependencies=no
After={after}
[Service]
ExecStart=sh -c 'exec {command} <>/dev/vport0p{number} >&0'
"""
PORTS = ("shell", "log", "writes", "writes2")
"""The virtio serial ports, from /dev/vport0p1 on. Each can be open only once, so writer@logs has its own."""
_WRITER_UNIT = """\
[Unit]
RequiresMountsFor=/srv/%i
[Service]
ExecStart=/opt/totemd/bin/python3 -IS /lab/writer.py /srv/%i/lines
StandardOutput=file:/dev/vport0p3
StandardError=journal
"""
_PORT_PROGRAMS = {"shell": ("basic.target", "/lab/busybox sh"), "log": ("", "cat /dev/kmsg")}


@dataclass(frozen=True)
class Image:
    """The files that a host boots. Each host needs its own copy of `disk`."""

    initramfs: Path
    disk: Path


def build_debian() -> None:
    """Build DEBIAN, unless it is there and its recipe has not changed."""
    script, stamp = _HERE / "build-debian", DEBIAN / "recipe"
    # Which of QEMU's libraries must be unpacked depends on what this host has installed.
    run(Machine(), [str(ROOT / "tests/lab/fetch-debs"), "qemu"], timeout_s=200)
    packages = (ROOT / "build/debs/qemu.packages").read_bytes()
    recipe = hashlib.sha256(script.read_bytes() + packages).hexdigest()
    if not stamp.exists() or stamp.read_text() != recipe:
        shutil.rmtree(DEBIAN, ignore_errors=True)
        DEBIAN.mkdir(parents=True)
        run(Machine(), [str(script), str(DEBIAN)], timeout_s=600)
        stamp.write_text(recipe)


def pack_initramfs(root: Path, init: str, modules: str) -> Path:
    """Like `archive_initramfs`, with the named modules of DEBIAN and those that they need."""
    debian = DEBIAN / "root"
    (version,) = (debian / "usr/lib/modules").iterdir()
    needed = _in(debian, f"modprobe --set-version {version.name} --show-depends --all {modules}")
    paths = [Path(f"{debian}{word}") for word in needed.split() if word.startswith("/")]
    return archive_initramfs(root, init, next(TOOLS.glob("**/bin/busybox")), paths)


def archive_initramfs(root: Path, init: str, busybox: Path, modules: Iterable[Path]) -> Path:
    """Add /init, /busybox and kernel modules to a directory, and archive it. The modules sort in loading order."""
    root.mkdir(exist_ok=True)
    shutil.copy(busybox, root)
    for index, path in enumerate(dict.fromkeys(modules)):
        shutil.copy(path, root / f"{index:02}-{path.name}")
    _write(root / "init", init, 0o755)
    names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*")))
    archive = root.with_suffix(".cpio")
    command = [str(busybox), "cpio", "-oH", "newc", "-F", str(archive)]
    subprocess.run(command, cwd=root, input=names, text=True, check=True, capture_output=True)
    return archive


def build_image(directory: Path) -> Image:
    """Build a disk with the totemd of TOTEMD_LAB_PYTHON."""
    build_debian()
    root, disk = directory / "root", directory / "root.img"
    run(Machine(), ["cp", "-a", str(DEBIAN / "root"), str(root)], timeout_s=60)
    _install_totemd(root)
    _install_lab(root)
    run(Machine(), ["mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "-d", str(root), str(disk), "2G"], timeout_s=60)
    shutil.rmtree(root)
    return Image(pack_initramfs(directory / "initramfs", _INIT, _EARLY_MODULES), disk)


def _install_totemd(root: Path) -> None:
    """Like packaging/bundle, but with the packages that are already compiled."""
    if not Path(INSTALLED, "totemd").is_dir():
        raise LabError("needs an installed totemd in TOTEMD_LAB_PYTHON: run make test-kernels")
    release = root / "opt/totemd"
    run(Machine(), [str(INTERPRETER), "-I", str(ROOT / "packaging/carry_python.py"), str(release)], timeout_s=60)
    (packages,) = release.glob("lib/python*/site-packages")
    shutil.copytree(INSTALLED, packages, ignore=shutil.ignore_patterns("pip", "*.pth"), dirs_exist_ok=True)
    run(Machine(), [str(INTERPRETER), "-I", str(ROOT / "packaging/carry_libraries.py"), str(release)], timeout_s=60)
    for command in Path(PYTHON).parent.glob("totem*"):
        _write(root / "usr/sbin" / command.name, f"#!/opt/totemd/bin/python3\n{command.read_text()}", 0o755)
    run(Machine(), ["env", f"DESTDIR={root}", str(ROOT / "packaging/install")])
    _in(root, "systemd-sysusers && /opt/totemd/bin/python3 -m compileall -q /opt/totemd/lib")


def _install_lab(root: Path) -> None:
    (root / "lab/shared").mkdir(parents=True)
    shutil.copy(next(TOOLS.glob("**/bin/busybox")), root / "lab")
    shutil.copy(_HERE / "writer.py", root / "lab")
    units = root / "etc/systemd/system"
    for name, text in {"writer@.service": _WRITER_UNIT, **relays.server_units()}.items():
        _write(units / name, text)
    _write(units / "writer@logs.service.d/port.conf", "[Service]\nStandardOutput=file:/dev/vport0p4\n")
    for port, (after, command) in _PORT_PROGRAMS.items():
        text = _PORT_UNIT.format(after=after, command=command, number=PORTS.index(port) + 1)
        _write(units / f"lab-{port}.service", text)
        (units / f"multi-user.target.wants/lab-{port}.service").symlink_to(f"../lab-{port}.service")
    # mmdebstrap has copied the first two from this machine.
    _in(root, "rm -f /etc/hostname /etc/resolv.conf /var/lib/dbus/machine-id && : >/etc/machine-id")
    # QEMU stands in for a physical server here, and no test pauses it.
    _write(root / DETECTOR.lstrip("/"), HARDWARE, 0o755)
    _write(root / "etc/systemd/journald.conf", _JOURNAL)
    _in(root, (_HERE / "trim.sh").read_text())


def _in(root: Path, script: str) -> str:
    return run(Machine(), ["chroot", str(root), "bash", "-ec", script], timeout_s=60).stdout


def _write(path: Path, text: str, mode: int = 0o644) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    path.chmod(mode)
