"""The crash notifier: a separate process that tells the other nodes when the daemon dies.

    python -I -S crash_notifier.py CHANNEL [DAEMON]

CHANNEL is a socket to the daemon. EOF on it shows that the daemon has exited, whatever the cause. The notifier then
sends a packet that the daemon prepared earlier (protocol/, chapter "Membership", section "The last will").

In a container, all processes die when PID 1 exits. To outlive the daemon, the notifier then runs as PID 1 with the
daemon as its child. DAEMON is that child's pid. In the container image, whole_node.py extends that process.

The notifier idles for the daemon's whole lifetime, so it saves memory by importing very little. Importing contextlib
and typing would triple its memory use.
"""

# ruff: noqa: SIM105

import os
import sys
import time
from _socket import SOCK_DGRAM, socket
from errno import EADDRINUSE
from marshal import loads
lazy import signal
lazy from collections.abc import Callable

MESSAGE_MAX = 1 << 18
"""Maximum size in bytes of a message from the daemon to its crash notifier process.

The message holds the packet that announces a crash, and the addresses of all nodes.
"""

REPEATED_S = (0.0, 0.01, 0.05)
"""The times at which the last will (the crash notice to the other nodes) is sent, in seconds after the daemon's
exit."""

# If the port stays in use, a new daemon has started and no crash notice is needed.
PORT_S = 0.1
"""How long the crash notifier process waits for the ring's UDP port to become free after the daemon's exit."""


def wait(channel: socket) -> bytes:
    """Wait for the daemon to exit, and return the last message that it sent on `channel`, or b"" if none.

    That message holds the packets that announce the daemon's death to the other nodes, and their destinations.
    """
    will = b""
    while message := channel.recv(MESSAGE_MAX):
        will = message
    return will


def send_last_will(will: bytes) -> bool:
    """Tell the other nodes that the local daemon has died, by sending the packets that it prepared for this (`will`).

    They are sent from the dead daemon's addresses. Returns False if nothing was sent, for example because a new daemon
    is already using the ring's port.
    """
    parts, repeat = loads(will)
    started_at = time.monotonic()
    packets = []
    for family, source, options, targets, datagrams in parts:
        sender = socket(family, SOCK_DGRAM)
        while (problem := _bind(sender, source, options)) == EADDRINUSE:
            if time.monotonic() > started_at + PORT_S:
                return False
            time.sleep(0.001)
        if not problem:
            # A link whose address is missing is skipped.
            packets += [(sender, data, target) for target in targets for data in datagrams]
    started_at = time.monotonic()
    for after_s in REPEATED_S if repeat else REPEATED_S[:1]:
        time.sleep(max(0.0, started_at + after_s - time.monotonic()))
        for sender, data, target in packets:
            try:
                sender.sendto(data, target)
            except OSError:
                pass
    return bool(packets)


def _bind(sender: socket, source: tuple[object, ...], options: list[tuple[int, int, bytes]]) -> int | None:
    """Set the options, which can name the address too, and bind the socket. Return the errno on failure, else None."""
    try:
        for level, option, value in options:
            sender.setsockopt(level, option, value)
        sender.bind(source)
    except OSError as error:
        return error.errno
    return None


def act_as_init(daemon: int, reaped: Callable[[int, int], None] | None = None) -> list[int]:
    """Install the signal handlers of a container's init process: forward signals to the daemon, reap orphans.

    `daemon` is the daemon's pid. Return a list that the caller can poll to wait for the daemon's exit: it is empty
    while the daemon runs, and then holds the exit status. `reaped` gets the pid and status of each process that ends.
    """
    exit_statuses: list[int] = []

    def forward(number: int, frame: object) -> None:
        if not exit_statuses:
            os.kill(daemon, number)

    def reap(number: int, frame: object) -> None:
        try:
            while (found := os.waitpid(-1, os.WNOHANG))[0]:
                status = os.waitstatus_to_exitcode(found[1])
                if found[0] == daemon:
                    exit_statuses.append(status)
                if reaped is not None:
                    reaped(found[0], status)
        except ChildProcessError:
            pass

    own = {signal.SIGKILL, signal.SIGSTOP, signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL}
    for number in signal.valid_signals() - own:
        signal.signal(number, reap if number == signal.SIGCHLD else forward)
    # Signals that have been pending since the fork are handled now.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return exit_statuses


def main(channel: str, daemon: str = "") -> int:
    """Run the helper process that tells the other nodes if the daemon crashes. Return the helper's exit status.

    If totemd is started as PID 1 of a container, the helper acts as init and the daemon runs as its child. The helper
    then exits with the daemon's status, or with 128 plus the number of the signal that killed the daemon.
    """
    return outlive(int(channel), act_as_init(int(daemon)) if daemon else [0])


def outlive(channel: int, exit_statuses: list[int]) -> int:
    """Wait for the daemon's end, send its last will if it has left one, and return its exit status."""
    will = wait(socket(fileno=channel))
    if will and send_last_will(will):
        try:
            os.write(2, b"totemd: the daemon ended without leaving its ring; the other nodes were told\n")
        except OSError:
            pass
    while not exit_statuses:
        time.sleep(0.005)
    return as_in_shell(exit_statuses[0])


def as_in_shell(status: int) -> int:
    """Return an exit status, or 128 plus the number of the signal that a negative `status` stands for."""
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
