"""The kernel's watchdog device, which resets the host if a highly available service does not stop in time.

Opening the device arms it, so this module inspects it through sysfs instead. See protocol rule [OWN-4].
"""

import errno
import fcntl
import json
import os
import re
import struct
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final

from totemd.ha.deadlines import Feeding
from totemd.ha.host_files import RUN, update
from totemd.host.architecture import IOCTL_READ
from totemd.host.clock import clock
from totemd.host.paths import find_paths, path_exists

DEVICE: Final = Path("/dev/watchdog0")

WDIOC_SETTIMEOUT: Final = 0xC0045706
WDIOF_MAGICCLOSE: Final = 0x100
WDIOC_GETSUPPORT: Final = IOCTL_READ | 0x285700
_INFO: Final = struct.Struct("I4x32s")
_SECONDS: Final = struct.Struct("i")
_LOG_RECORDS_MAX: Final = 100_000
_ARMED: Final = "watchdog-armed"
_SCOPE: Final = "watchdog-scope"
"""A file with the device and the services that rely on it, for whoever ends them after the runner's death."""
_FEEDING: Final = "watchdog-feeding"


def left_armed(sysfs: Path = Path("/sys"), run: Path = RUN) -> tuple[Watchdog, list[str]] | None:
    """Return the watchdog that a dead runner has left armed, and the services that rely on it, if they are known."""
    with suppress(OSError, ValueError):
        if path_exists(run / _ARMED):
            device, names = json.loads((run / _SCOPE).read_bytes())
            return Watchdog(Path(device), sysfs, run), names
    return None


@lru_cache(maxsize=1)
def _only_logs(sysfs: Path, attributes: Path, inode: int) -> bool:
    """Return whether a device is softdog with soft_noboot. Its `inode` changes when the module is loaded again."""
    if (attributes / "identity").read_text().strip() != "Software Watchdog":
        return False
    with suppress(FileNotFoundError):
        return (sysfs / "module/softdog/parameters/soft_noboot").read_text().strip() != "0"
    # Mainline kernels do not export the parameter, but log it. If that line is gone, the configuration has to do.
    values = _logged_noboot(sysfs.parent) or _configured_noboot(sysfs.parent)
    return bool(values) and values[-1] != b"0"


def _logged_noboot(root: Path) -> list[bytes]:
    values: list[bytes] = []
    with suppress(FileNotFoundError, PermissionError), (root / "dev/kmsg").open("rb", buffering=0) as log:
        os.set_blocking(log.fileno(), False)
        for _ in range(_LOG_RECORDS_MAX):
            # EPIPE: the kernel has overwritten the next record.
            with suppress(BrokenPipeError):
                if not (entry := log.read(8192)):
                    break
                values += re.findall(rb";softdog: .*soft_noboot=(-?\d+)", entry)
    return values


def _configured_noboot(root: Path) -> list[bytes]:
    places = ("lib", "usr/lib", "usr/local/lib", "run", "etc")
    files = {file.name: file for place in places for file in find_paths(root / place, "modprobe.d/*.conf")}
    values: list[bytes] = []
    for file in (*(files[name] for name in sorted(files)), root / "proc/cmdline"):
        with suppress(FileNotFoundError):
            text = re.sub(rb"\\\n|#.*", b"", file.read_bytes())
            values += re.findall(rb'(?:options\s+softdog\s.*|\bsoftdog\.)soft[_-]noboot="?(-?\w+)', text)
    return values


class Watchdog:
    """Controls a Linux watchdog device, which, once armed, resets the host unless it is fed regularly."""

    def __init__(self, device: Path = DEVICE, sysfs: Path = Path("/sys"), run: Path = RUN) -> None:
        self._configured = device
        self._ipmi = sysfs / "module/ipmi_watchdog/parameters"
        self._sysfs = sysfs
        self._armed = run / _ARMED
        """A marker file that exists while totemd has the watchdog armed.

        After a restart, it shows that totemd armed the device, not another program, and so must disarm it.
        """
        self._may_be_armed = True
        """False once the marker is known to be absent. Only this object could create it again."""
        self._descriptor: int | None = None
        self._timeout_s = 0
        self._scope = run / _SCOPE
        self._covered: list[str] | None = None
        self._feeding_path = run / _FEEDING
        self._feeding: Feeding | None = None

    @property
    def timeout_s(self) -> int:
        """The timeout with which this process has armed the device; 0 if it has not."""
        return self._timeout_s

    def cover(self, names: list[str]) -> None:
        """Record the services that may rely on the device, before they do."""
        if names != self._covered:
            # This needs no descriptor. Without the file, only a runner disarms the device.
            self._scope.unlink(missing_ok=True)
            self._covered = None
            with suppress(OSError):
                update(self._scope, json.dumps([str(self._configured), names]))
                self._covered = names

    def _open_feeding(self) -> Feeding:
        self._feeding = self._feeding or Feeding(self._feeding_path)
        return self._feeding

    def allow_feeding(self, until: float) -> None:
        """Record for how long `prolong` may feed the device if this process dies."""
        if self._feeding:
            self._feeding.until = until
            self._feeding.timeout_s = float(self._timeout_s)

    def prolong(self) -> None:
        """Feed a device that a dead runner has left armed, for as long as that runner has allowed."""
        # The device is busy until the previous process has exited.
        with suppress(OSError):
            if not (path_exists(self._armed) and clock() < self._open_feeding().until):
                return
            if self._descriptor is None:
                self._descriptor = os.open(self._device, os.O_WRONLY)
                self._timeout_s = int(self._open_feeding().timeout_s)
            os.write(self._descriptor, b"\0")

    @property
    def _device(self) -> Path:
        # The IPMI driver predates the kernel's watchdog framework: it has no numbered device, and no class in sysfs.
        if self._configured.name == DEVICE.name and not path_exists(self._configured) and path_exists(self._ipmi):
            return self._configured.with_name("watchdog")
        return self._configured

    def problem(self) -> str:
        """Check the watchdog device without opening it. Return the reason why it is unusable, or "" if it is usable."""
        if not path_exists(self._device):
            return f"there is no watchdog device {self._device}: load the driver for the host's watchdog"
        name = self._device.resolve().name
        attributes = self._sysfs / "class/watchdog" / ("watchdog0" if name == "watchdog" else name)
        if name == "watchdog" and not path_exists(attributes):
            attributes = self._ipmi
            with suppress(OSError):
                if (attributes / "action").read_text().strip() == "none":
                    return f"the watchdog {self._device} would not reset the host: load its driver with action=reset"
        with suppress(OSError):
            if (attributes / "nowayout").read_text().strip() in ("1", "Y"):
                return f"the watchdog {self._device} cannot be disarmed: load its driver with nowayout=0"
            if (attributes / "state").read_text().strip() == "active" and not path_exists(self._armed):
                return self._in_use()
        with suppress(OSError):
            # A device that was left armed has passed this check, and must be disarmed in any case.
            if not path_exists(self._armed) and _only_logs(self._sysfs, attributes, attributes.stat().st_ino):
                return f"the watchdog {self._device} would not reset the host: load softdog with soft_noboot=0"
        return ""

    def _in_use(self) -> str:
        return f"{self._device} is used by another program, such as sbd or systemd (RuntimeWatchdogSec=)"

    def feed(self, timeout_s: int) -> str:
        """Restart the watchdog's countdown, arming the device if needed. Return an error message, or "" on success.

        The countdown lasts at most `timeout_s` seconds. A `timeout_s` of 0 disarms the device.
        """
        if self._descriptor is None:
            self._may_be_armed = bool(timeout_s) or (self._may_be_armed and path_exists(self._armed))
            if not self._may_be_armed:
                return ""
            if problem := self.problem():
                return problem
        try:
            if timeout_s:
                self._open_feeding()
            if self._descriptor is None:
                self._descriptor = os.open(self._device, os.O_WRONLY)
                self._armed.touch()
            if not timeout_s:
                self.disarm()
                return ""
            os.write(self._descriptor, b"\0")
            if timeout_s != self._timeout_s:
                self._set_timeout(self._descriptor, timeout_s)
        except OSError as error:
            # A device that has worked stays armed, because running services rely on it.
            if not self._timeout_s:
                with suppress(OSError):
                    self.disarm()
            cause = f"cannot set {self._device} to {timeout_s} s: {error.strerror or error}"
            return self._in_use() if error.errno == errno.EBUSY else cause
        return ""

    def _set_timeout(self, descriptor: int, timeout_s: int) -> None:
        options, identity = _INFO.unpack(fcntl.ioctl(descriptor, WDIOC_GETSUPPORT, bytes(_INFO.size)))
        # The IPMI driver has magic close, but does not advertise it.
        if not options & WDIOF_MAGICCLOSE and identity.rstrip(b"\0") != b"IPMI":
            raise OSError("the watchdog lacks the magic close feature, so a crash of totemd-services would disarm it")
        (granted_s,) = _SECONDS.unpack(fcntl.ioctl(descriptor, WDIOC_SETTIMEOUT, _SECONDS.pack(timeout_s)))
        if granted_s > timeout_s:
            if self._timeout_s:
                fcntl.ioctl(descriptor, WDIOC_SETTIMEOUT, _SECONDS.pack(self._timeout_s))
            raise OSError(f"the watchdog rounds the requested timeout up to {granted_s} s, which is too long")
        self._timeout_s = timeout_s

    def disarm(self) -> None:
        """Disarm the watchdog if this process has armed it. Raises OSError on failure."""
        if self._descriptor is not None:
            os.write(self._descriptor, b"V")
            os.close(self._descriptor)
            self._descriptor, self._timeout_s = None, 0
            self._armed.unlink(missing_ok=True)
