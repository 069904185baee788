"""A stand-in for a booted host's watchdog device: a pipe that the lab reads."""

import os
import select
import sys
import threading
import time
from contextlib import ExitStack
from math import inf

from totemd_lab.booted.node import BootedNode

_DROP_IN = '[Service]\nEnvironment=PYTHONUSERBASE=/opt/pipe "OPTIONS=--watchdog-device /lab/out/watchdog-pipe"\n'
_DRIVER_FILE = f"/opt/pipe/lib/python3.{sys.version_info.minor}/site-packages/usercustomize.py"
# Answers WDIOC_GETSUPPORT with magic close, and sends the seconds of WDIOC_SETTIMEOUT as a byte above 128.
_DRIVER = """\
import fcntl, os, struct
def ioctl(descriptor, request, *more, real=fcntl.ioctl):
    if request & 0xFFFF == 0x5700:
        return struct.pack("I36x", 0x100)
    if request & 0xFFFF == 0x5706:
        os.write(descriptor, bytes([128 + struct.unpack("i", more[0])[0]]))
        return more[0]
    return real(descriptor, request, *more)
fcntl.ioctl = ioctl
"""
HARDWARE = '#!/bin/sh\n[ "$*" = --vm ] || exec /usr/bin/systemd-detect-virt "$@"\necho none\nexit 1\n'
"""A stand-in for systemd-detect-virt, with which a host of the lab passes for a physical one."""
DETECTOR = "/usr/local/bin/systemd-detect-virt"


class Watchdog:
    """The device of one host's runner, which must not have started yet. The caller polls and clears `expired`.

    The device counts down outside the host, so the host presents itself as a physical one, whatever runs the lab.
    Only with `cuts_power` does an expiry also end the host, which the caller then boots.
    """

    def __init__(self, stack: ExitStack, node: BootedNode, *, cuts_power: bool = False) -> None:
        self.expired = False
        self._cuts_power = cuts_power
        self._node, self._over = node, threading.Event()
        os.mkfifo(node.out / "watchdog-pipe")
        self._pipe = os.open(node.out / "watchdog-pipe", os.O_RDWR)
        stack.callback(os.close, self._pipe)
        node.write(_DRIVER_FILE, _DRIVER)
        node.write("/etc/systemd/system/totemd-services.service.d/watchdog.conf", _DROP_IN)
        self.present_host(is_virtual=False)
        thread = threading.Thread(target=self._count_down)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self._over.set)

    def present_host(self, *, is_virtual: bool) -> None:
        """Choose what the host's next runner learns from systemd about a hypervisor."""
        self._node.write(DETECTOR, HARDWARE.replace("none\nexit 1", "kvm") if is_virtual else HARDWARE)
        self._node.path(DETECTOR).chmod(0o755)

    def serve_package(self) -> None:
        """Give the driver to the commands of 0.6.0's package and of later ones too, which ignore the environment."""
        self._node.must("sh", "-ec", f"cp {_DRIVER_FILE} /etc/$(py3versions -d)/sitecustomize.py")
        # postinst links this directory into each release.
        carried = f"/usr/lib/totemd/package/lib/python3.{sys.version_info.minor}"
        self._node.write(f"{carried}/sitecustomize.py", _DRIVER)

    def _count_down(self) -> None:
        timeout_s, deadline, boot = 60, inf, 0
        while not self._over.is_set():
            now = time.monotonic()
            if select.select([self._pipe], [], [], 0.1)[0]:
                for byte in os.read(self._pipe, 4096):
                    timeout_s = byte - 128 if byte > 128 else timeout_s
                    deadline = inf if byte == ord("V") else time.monotonic() + timeout_s
                boot = self._node.pid
            elif now > deadline:
                self.expired |= self._node.running() and self._node.pid == boot
                deadline = inf
                if self.expired and self._cuts_power:
                    self._node.connect("")
                    self._node.kill()
