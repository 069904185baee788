"""Debian's QEMU without an installation, and the accelerator that it can use on this machine.

TOTEMD_LAB_ACCELERATOR=tcg keeps all guests emulated.
"""

import os
import re
import subprocess
import tempfile
from functools import cache
from pathlib import Path

from totemd_lab import guest
from totemd_lab.booted.image import ROOT
from totemd_lab.waiting import wait_until

_WRAPPER = """\
#!/bin/sh
libraries={root}/usr/lib/x86_64-linux-gnu
loader=$libraries/ld-linux-x86-64.so.2
[ -e $loader ] || loader=/lib64/ld-linux-x86-64.so.2
QEMU_MODULE_DIR=$libraries/qemu exec $loader --library-path $libraries:{root}/lib/x86_64-linux-gnu \\
    {root}/usr/bin/qemu-system-x86_64 -L {root}/usr/share/qemu -L {root}/usr/share/seabios "$@"
"""
_BOOT_S = 20.0


def unpack(packages: str, root: Path) -> Path:
    """Unpack a set of tests/lab/fetch-debs into an empty directory, and return the program."""
    subprocess.run([ROOT / "tests/lab/fetch-debs", packages], check=True, timeout=300)
    for package in (ROOT / "build/debs" / packages).glob("*.deb"):
        subprocess.run(["dpkg-deb", "-x", package, root], check=True, timeout=120)
    program = root / "qemu"
    program.write_text(_WRAPPER.format(root=root))
    program.chmod(0o755)
    return program


@cache
def accelerator() -> str:
    """Return "kvm" if the counting guest runs under it, and otherwise "tcg". That /dev/kvm opens proves too little."""
    may_work = os.environ.get("TOTEMD_LAB_ACCELERATOR") != "tcg" and os.access("/dev/kvm", os.R_OK | os.W_OK)
    return "kvm" if may_work and _counts_under_kvm() else "tcg"


def has_kvm() -> bool:
    return accelerator() == "kvm"


def has_hardware_kvm() -> bool:
    """A KVM without the processor's help, such as PVM, is slow for the counting guest, and may not boot Linux."""
    return bool(re.search(r"\b(vmx|svm)\b", Path("/proc/cpuinfo").read_text())) and has_kvm()


def _counts_under_kvm() -> bool:
    with tempfile.TemporaryDirectory() as name:
        root = Path(name)
        log = root / "log"
        log.touch()
        guest.build_disk(root / "disk")
        options = f"-machine q35 -accel kvm -nodefaults -display none -serial file:{log}"
        drive = f"-drive file={root}/disk,format=raw,if=virtio"
        with subprocess.Popen([unpack("qemu", root), *f"{options} {drive}".split()], stderr=subprocess.DEVNULL) as qemu:

            def counts() -> bool:
                return len(guest.parse_reports(log.read_text(errors="replace"))) > 3

            try:
                wait_until(lambda: counts() or qemu.poll() is not None, _BOOT_S)
            finally:
                qemu.kill()
        return counts()
