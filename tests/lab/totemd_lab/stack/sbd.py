"""Debian's sbd without disks, run so that it cannot reboot this host.

The watchdog device is a plain file that grows while sbd feeds it. sbd runs in the debug mode in which it exits instead
of rebooting. sbd and pacemaker run without CAP_SYS_BOOT, and do not start if they could write /proc/sysrq-trigger.
"""

import subprocess
import time
from pathlib import Path

from totemd_lab.places import LabError

ROOT = Path(__file__).parents[4]
UNPACKED = ROOT / "build" / "sbd"
WATCHDOG_TIMEOUT_S = 5

NO_REBOOT = (
    *("setpriv", "--bounding-set", "-sys_boot", "sh", "-c"),
    '[ ! -w /proc/sysrq-trigger ] && exec "$@"; echo "refusing to run: /proc/sysrq-trigger is writable"; exit 1',
    "no-reboot",
)
"""Command prefix for sbd and pacemakerd."""

ENVIRONMENT = {
    "PCMK_watchdog": "true",
    "SBD_MOVE_TO_ROOT_CGROUP": "no",
    # The defaults of Debian's /etc/default/sbd.
    "SBD_PACEMAKER": "yes",
    "SBD_SYNC_RESOURCE_STARTUP": "yes",
    "SBD_WATCHDOG_TIMEOUT": str(WATCHDOG_TIMEOUT_S),
}
"""For both sbd and pacemakerd."""


def unpack() -> None:
    """Download and unpack sbd unless that was done before. Raises LabError if apt cannot get the package."""
    result = subprocess.run([ROOT / "tests/lab/unpack-sbd"], capture_output=True, text=True, timeout=120, check=False)
    if result.returncode != 0:
        raise LabError(f"cannot unpack Debian's sbd (try apt-get update): {result.stderr.strip()}")


def watch_command(watchdog: Path) -> list[str]:
    """The command that starts sbd. It returns when sbd has connected to the cluster and detached.

    The files of UNPACKED must be in /usr/sbin where it runs: pacemaker recognizes sbd by that path.
    """
    # -5 0: in debug mode a latency warning would end sbd before the watchdog expires.
    options = ["-Z", "-Z", "-T", "-R", "-5", "0", "-w", str(watchdog), "-p", "/run/sbd.pid"]
    return ["env", "LD_LIBRARY_PATH=/usr/sbin", "/usr/sbin/sbd", *options, "watch"]


class Watchdog:
    """The file that stands in for a watchdog device. The caller polls `expired` and resets the node."""

    def __init__(self, path: Path) -> None:
        self.path = path
        path.write_bytes(b"")

    @property
    def feeds(self) -> int:
        """The number of writes so far."""
        return self.path.stat().st_size

    def expired(self) -> bool:
        """Whether the watchdog was opened and has not been fed for its timeout."""
        return self.feeds > 0 and time.time() - self.path.stat().st_mtime >= WATCHDOG_TIMEOUT_S

    def was_disarmed(self) -> bool:
        """Whether sbd wrote the magic close character, which stops a real watchdog."""
        return b"V" in self.path.read_bytes()
