"""The keeper of a daemon's last will, a process of its own: when the daemon has ended it says what it was given last
(protocol/, chapter "Membership", section "The last will").

    python -I -S crash_notifier.py CHANNEL [DAEMON]

It is there as long as the daemon and does nothing, so nothing is imported that is not needed: contextlib and typing
alone would be two thirds of its memory. It knows of the daemon's end by the CHANNEL between them, however that end
comes. With a DAEMON it is process 1 of a container and the daemon its child: all others end with process 1, so it must
be the one that is left.
"""

# ruff: noqa: SIM105

import os
import sys
import time
from _socket import SOCK_DGRAM, socket
from errno import EADDRINUSE
from marshal import loads

MESSAGE_MAX = 1 << 18
"""Bytes: a datagram and the addresses of all nodes."""

REPEATED_S = (0.0, 0.01, 0.05)
"""When it is said, from the daemon's end on."""

PORT_S = 0.1
"""How long the ring's port may still be taken. After that another daemon has it, which speaks for itself."""


def wait(channel: socket) -> bytes:
    """What was given last, once the other end is closed."""
    will = b""
    while message := channel.recv(MESSAGE_MAX):
        will = message
    return will


def say(will: bytes) -> bool:
    """Say it in the daemon's place; False: it says nothing, or another daemon is there."""
    words, repeat = loads(will)
    begun = time.monotonic()
    said = []
    for family, source, options, targets, datagrams in words:
        sender = socket(family, SOCK_DGRAM)
        for level, option, value in options:
            sender.setsockopt(level, option, value)
        while (problem := _bind(sender, source)) == EADDRINUSE:
            if time.monotonic() > begun + PORT_S:
                return False
            time.sleep(0.001)
        if not problem:
            # Else the address of this link is away.
            said += [(sender, data, target) for target in targets for data in datagrams]
    begun = time.monotonic()
    for after_s in REPEATED_S if repeat else REPEATED_S[:1]:
        time.sleep(max(0.0, begun + after_s - time.monotonic()))
        for sender, data, target in said:
            try:
                sender.sendto(data, target)
            except OSError:
                pass
    return bool(said)


def _bind(sender: socket, source: tuple[object, ...]) -> int | None:
    """What is in the way, by its number."""
    try:
        sender.bind(source)
    except OSError as error:
        return error.errno
    return None


def be_process_1(daemon: int) -> list[int]:
    """Hand signals on to the daemon, and take leave of processes that have lost their parent. The list gets the
    daemon's exit status."""
    import signal

    ended: list[int] = []

    def hand_on(number: int, frame: object) -> None:
        if not ended:
            os.kill(daemon, number)

    def reap(number: int, frame: object) -> None:
        try:
            while (found := os.waitpid(-1, os.WNOHANG))[0]:
                if found[0] == daemon:
                    ended.append(os.waitstatus_to_exitcode(found[1]))
        except ChildProcessError:
            pass

    own = {signal.SIGKILL, signal.SIGSTOP, signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL}
    for number in signal.valid_signals() - own:
        signal.signal(number, reap if number == signal.SIGCHLD else hand_on)
    # Those that came since the daemon was made are handled now.
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    return ended


def main(channel: str, daemon: str = "") -> int:
    """The process. Gives its exit status: as process 1 that of the daemon, as a shell would."""
    ended = be_process_1(int(daemon)) if daemon else [0]
    will = wait(socket(fileno=int(channel)))
    if will and say(will):
        try:
            os.write(2, b"totemd: the daemon ended without leaving its ring; the other nodes were told\n")
        except OSError:
            pass
    while not ended:
        time.sleep(0.005)
    return ended[0] if ended[0] >= 0 else 128 - ended[0]


if __name__ == "__main__":
    os._exit(main(*sys.argv[1:]))
