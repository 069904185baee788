"""Notifications to the service manager: sd_notify(3), for Type=notify in systemd.service(5).

These datagrams go to the socket named by NOTIFY_SOCKET:

- READY=1 once clients are served;
- STOPPING=1 at shutdown;
- RELOADING=1 while the configuration is reloaded;
- STATUS= with a human-readable line for `systemctl status`;
- WATCHDOG=1 from the event loop, at the rate that the manager requests.

Failures to send are ignored. Only the notifications at startup and shutdown may block, briefly.
"""

import atexit
import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import Final

lazy import trio

lazy from totemd.host.ticks import next_tick

NOTIFY_TIMEOUT_S: Final = 0.5
"""The timeout for sending the startup or shutdown notification to systemd, in case its socket is full."""

# The host must finish booting even without a ring.
FIRST_RING_S: Final = 10.0
"""How long to wait for the first ring to form before sending READY=1 to systemd anyway."""

POLL_INTERVAL_S: Final = 0.01

STATUS_PERIOD_S: Final = 2.0
"""Interval for updating the status line that `systemctl status` shows."""

WATCHDOG_SHARE: Final = 3
"""The minimum number of keep-alives sent to systemd per watchdog period, so that a late one does no harm."""

STATUS_SIZE_MAX: Final = 1000
"""Maximum length in characters of the status line that `systemctl status` shows."""


def notify_service_manager(*assignments: str, wait_s: float = NOTIFY_TIMEOUT_S) -> None:
    """Send status lines such as "READY=1" to systemd, like sd_notify(3).

    Block for at most `wait_s` seconds. Do nothing if NOTIFY_SOCKET is not set.
    """
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address:
        return
    if address.startswith("@"):
        address = "\0" + address[1:]
    with suppress(OSError):
        sock = _socket()
        sock.settimeout(wait_s)
        sock.connect(address)
        sock.sendall("\n".join(assignments).encode())


@cache
def _socket() -> socket.socket:
    """The socket stays open, or systemd's watchdog would kill a process that is out of descriptors."""
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    atexit.register(sock.close)
    return sock


def _forget_socket() -> None:
    if _socket.cache_info().currsize:
        _socket().close()
        _socket.cache_clear()


# A child may close the descriptors that it has inherited.
os.register_at_fork(after_in_child=_forget_socket)


async def notify_when_ready(served: Callable[[], bool], ended: Callable[[], bool]) -> None:
    """Wait until the daemon can serve clients (`served`), then send READY=1 to systemd.

    The wait also ends if the daemon stops (`ended`), or after FIRST_RING_S seconds. READY=1 is sent in every case.
    """
    # On READY=1, systemd starts corosync's clients. They do not retry their connection, so an earlier notification
    # would make them fail.
    if not os.environ.get("NOTIFY_SOCKET"):
        return
    with trio.move_on_after(FIRST_RING_S):
        while not served() and not ended():
            await trio.sleep(POLL_INTERVAL_S)
    notify_service_manager("READY=1")


def notify_reloading() -> None:
    """Send RELOADING=1. READY=1 must follow when the reload is done."""
    notify_service_manager("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}", wait_s=0)


def watchdog_period_s() -> float | None:
    """Return the watchdog period for this process, or None if the watchdog is off (sd_watchdog_enabled(3))."""
    try:
        period_us = int(os.environ.get("WATCHDOG_USEC", ""))
        pid = int(os.environ.get("WATCHDOG_PID", "") or os.getpid())
    except ValueError:
        return None
    return period_us / 1e6 if period_us > 0 and pid == os.getpid() else None


async def send_watchdog_and_status(summary: Callable[[], str]) -> None:
    """Send watchdog notifications, and the status line whenever it changes, until cancelled."""
    if not os.environ.get("NOTIFY_SOCKET"):
        return
    watchdog_s = watchdog_period_s()
    period_s = STATUS_PERIOD_S if watchdog_s is None else min(STATUS_PERIOD_S, watchdog_s / WATCHDOG_SHARE)
    last_status = ""
    while True:
        assignments = [] if watchdog_s is None else ["WATCHDOG=1"]
        status = one_line(summary())
        if status != last_status:
            assignments.append(f"STATUS={status}")
            last_status = status
        if assignments:
            notify_service_manager(*assignments, wait_s=0)
        await trio.sleep_until(next_tick(period_s))


def one_line(text: str) -> str:
    """Collapse `text` to one line for systemd's STATUS= field, where a newline would start a new sd_notify field."""
    return " ".join(text.split())[:STATUS_SIZE_MAX]
