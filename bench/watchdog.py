"""Test the service runner's watchdog code against a real kernel driver, in a QEMU guest with an emulated i6300esb.

Needs root on Debian to build the lab's kernel once, and no KVM. The guest has no disk and no network, and this host's
own watchdog is never opened.
"""

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory

from bench_script import parser_for
from totemd_lab.booted.image import INTERPRETER
from totemd_lab.kernels.image import KERNEL_OPTIONS, QEMU, build_debian, pack_initramfs

SOURCE = Path(__file__).resolve().parents[1] / "src"
PYTHON = str(INTERPRETER)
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
os.system("for module in /*.ko*; do insmod $module; done")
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

INIT = f"""#!/busybox sh
/busybox mkdir -p /bin /proc /sys /dev
/busybox --install -s /bin
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev
{PYTHON} -IS /guest.py
sleep {3 * TIMEOUT_S}
poweroff -f
"""


def python_files() -> set[Path]:
    """Return the interpreter, libraries and modules that the guest's imports need."""
    modules = "*(getattr(one.__spec__, key, '') for one in list(sys.modules.values()) for key in ('origin', 'cached'))"
    words = [PYTHON, *subprocess.check_output([PYTHON, "-ISc", f"{IMPORTS}; print({modules})"], text=True).split()]
    words += subprocess.check_output(
        ["ldd", PYTHON, *(word for word in words if word.endswith(".so"))], text=True
    ).split()
    # Python finds its standard library by this file, which it does not read.
    words.append(os.__file__)
    return {Path(word) for word in words if word.startswith("/") and Path(word).is_file()}


def build_initramfs(directory: Path) -> Path:
    root = directory / "root"
    for path in python_files():
        target = root / os.path.normpath(path).removeprefix("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(path, target)
    (root / "guest.py").write_text(GUEST)
    return pack_initramfs(root, INIT, "i6300esb")


def time_to_reset(initramfs: Path, case: str) -> float | None:
    """Boot a guest, and return the seconds from its last feed to QEMU's exit, or None if it did not get that far."""
    command = ["timeout", str(BOOT_MAX_S), *QEMU, "-m", "512", "-serial", "stdio", "-initrd", str(initramfs)]
    command += ["-append", f"{KERNEL_OPTIONS} scenario={case}"]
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
    parser_for(__doc__).parse_args()
    build_debian()
    failed = False
    with TemporaryDirectory() as directory:
        initramfs = build_initramfs(Path(directory))
        for case, (description, timeouts) in CASES.items():
            took_s, limit_s = time_to_reset(initramfs, case), timeouts * TIMEOUT_S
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
