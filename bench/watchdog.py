"""Test the service runner's watchdog code against a real kernel driver, in a QEMU guest with an emulated i6300esb.

Needs qemu-system-x86, busybox-static, cpio, and an unpacked Debian kernel package (dpkg-deb -x). It needs neither root
nor KVM. The guest has no disk and no network, and this host's own watchdog is never opened.
"""

import argparse
import shutil
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

SOURCE = Path(__file__).resolve().parents[1] / "src"
PYTHON = "/usr/bin/python3"
TIMEOUT_S = 4
BOOT_MAX_S = 240
SLACK_S = 0.5
"""The allowance for QEMU's exit and this host's scheduling."""

CASES = {
    "disarm": ("fed for three timeouts, disarmed for two, armed again, then hangs", 1),
    "crash": ("the process is killed", 1),
    "late_crash": ("the process hangs, and is killed a second before the timeout", 2),
}
"""The description of each case, and the number of timeouts after the last feed within which the guest must reset."""

IMPORTS = f"import os, sys, time; sys.path.insert(0, {str(SOURCE)!r}); from totemd.ha.runner.watchdog import *"

# This is text and not a script, so that nobody runs it on a real host by mistake.
GUEST = f"""{IMPORTS}
def expect(what, error, fails=False):
    print("guest:", what + ":", error or "ok", flush=True)
    assert bool(error) == fails

RUN.mkdir(parents=True)
case, watchdog = os.environ["scenario"], Watchdog()
expect("without a driver", watchdog.problem(), fails=True)
os.system("for name in watchdog i6300esb; do insmod /$name.ko*; done")
expect("with the driver", watchdog.problem())
if case == "disarm":
    # The driver rejects the second timeout, which must not interrupt the feeding.
    for timeout_s in [{TIMEOUT_S}] * {3 * TIMEOUT_S} + [3600] * {3 * TIMEOUT_S}:
        assert bool(watchdog.feed(timeout_s)) == (timeout_s == 3600)
        time.sleep(0.5)
    expect("while armed", watchdog.problem())
    expect("another program's device", Watchdog(run=RUN.parent).problem(), fails=True)
    expect("a second open", Watchdog().feed({TIMEOUT_S}), fails=True)
    expect("disarm", watchdog.feed(0))
    if not os.fork():
        os._exit(bool(watchdog.feed({TIMEOUT_S})))
    expect("arm in a process that dies", os.wait()[1])
    expect("disarm in its successor", watchdog.feed(0))
    time.sleep({2 * TIMEOUT_S})
expect("last feed", watchdog.feed({TIMEOUT_S}))
time.sleep(dict(crash=0, late_crash={TIMEOUT_S - 1}).get(case, {3 * TIMEOUT_S}))
os.kill(os.getpid(), 9)
"""

INIT = f"""#!/bin/sh
/bin/busybox --install -s /bin
mkdir -p /proc /sys /dev
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
{PYTHON} -IS /guest.py
sleep {3 * TIMEOUT_S}
poweroff -f
"""


def python_files() -> set[Path]:
    """Return the interpreter, libraries and modules that the guest's imports need."""
    modules = "*(getattr(each, key, '') for each in list(sys.modules.values()) for key in ('__file__', '__cached__'))"
    words = [PYTHON, *subprocess.check_output([PYTHON, "-ISc", f"{IMPORTS}; print({modules})"], text=True).split()]
    words += subprocess.check_output(
        ["ldd", PYTHON, *(word for word in words if word.endswith(".so"))], text=True
    ).split()
    return {Path(word) for word in words if word.startswith("/") and Path(word).is_file()}


def build_initramfs(kernel: Path, directory: Path) -> Path:
    root, image = directory / "root", directory / "initramfs"
    for path in (*python_files(), Path("/bin/busybox")):
        target = root / path.relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(path, target)
    for module in (*kernel.rglob("watchdog.ko*"), *kernel.rglob("i6300esb.ko*")):
        shutil.copy(module, root)
    (root / "bin/sh").symlink_to("busybox")
    (root / "guest.py").write_text(GUEST)
    (root / "init").write_text(INIT)
    (root / "init").chmod(0o755)
    names = "\n".join(str(path.relative_to(root)) for path in sorted(root.rglob("*")))
    subprocess.run(["cpio", "--quiet", "-oH", "newc", "-O", image], cwd=root, input=names, text=True, check=True)
    return image


def time_to_reset(kernel: Path, initramfs: Path, case: str) -> float | None:
    """Boot a guest, and return the seconds from its last feed to QEMU's exit, or None if it did not get that far."""
    command = (
        f"timeout {BOOT_MAX_S} qemu-system-x86_64 -m 192 -nodefaults -nic none -display none -serial stdio".split()
    )
    command += ["-device", "i6300esb", "-no-reboot", "-kernel", str(kernel), "-initrd", str(initramfs)]
    command += ["-append", f"console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests scenario={case}"]
    fed_at = None
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, errors="replace") as qemu:
        for line in qemu.stdout or ():
            print(f"  {line.rstrip()}", file=sys.stderr)
            if "last feed: ok" in line:
                fed_at = time.monotonic()
            elif "Kernel panic" in line:
                fed_at = None
    return None if fed_at is None or qemu.returncode else time.monotonic() - fed_at


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kernel", type=Path, help="the directory of the unpacked kernel package")
    package = parser.parse_args().kernel
    if not (kernel := next(package.glob("boot/vmlinuz*"), None)):
        parser.error(f"{package} has no boot/vmlinuz*: unpack a kernel there with dpkg-deb -x")
    if missing := [name for name in ("qemu-system-x86_64", "busybox", "cpio") if not shutil.which(name)]:
        parser.error(f"not installed: {', '.join(missing)}")
    failed = False
    with TemporaryDirectory() as directory:
        initramfs = build_initramfs(package, Path(directory))
        for case, (description, timeouts) in CASES.items():
            took_s, limit_s = time_to_reset(kernel, initramfs, case), timeouts * TIMEOUT_S
            passed = took_s is not None and TIMEOUT_S - 1 <= took_s <= limit_s + SLACK_S
            result = (
                "the guest did not finish"
                if took_s is None
                else f"ended after {took_s:.2f} s, limit {limit_s} + {SLACK_S} s"
            )
            print(f"{'ok' if passed else 'FAILED'}: {description}: {result}", flush=True)
            failed |= not passed
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
