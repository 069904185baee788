"""Control of the crash notifier, a helper process that tells the other nodes at once if the daemon dies.

The packet that it sends is called the last will.
"""

import os
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import suppress
from marshal import dumps
from pathlib import Path
from typing import Final

from totemd.record import record

PROGRAM: Final = str(Path(__file__).with_name("crash_notifier.py"))

_SOCKET_OPTIONS: Final = {
    socket.AF_INET: (
        (socket.IPPROTO_IP, socket.IP_TOS),
        (socket.IPPROTO_IP, socket.IP_MULTICAST_IF),
        (socket.IPPROTO_IP, socket.IP_MULTICAST_TTL),
        (socket.IPPROTO_IP, socket.IP_MULTICAST_LOOP),
    ),
    socket.AF_INET6: (
        (socket.IPPROTO_IPV6, socket.IPV6_TCLASS),
        (socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_IF),
        (socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS),
        (socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_LOOP),
    ),
}
# The order matters because setting IP_TOS overwrites SO_PRIORITY.
_SOCKET_OPTIONS_LAST: Final = ((socket.SOL_SOCKET, socket.SO_BROADCAST), (socket.SOL_SOCKET, socket.SO_PRIORITY))
"""Socket-level options to copy from the ring's UDP socket to the socket that announces a crash of the daemon.

A helper process opens that socket after the crash. It sets these options last, after those for IPv4 or IPv6.
"""


@record
class CrashNotice:
    """The datagrams that announce this daemon's crash on one link, with their destinations.

    They are sent with the source address and options of the socket `sender`.
    """

    sender: socket.socket
    targets: Sequence[tuple[str, int]]
    datagrams: Sequence[bytes]


class CrashNotifier:
    """The daemon's handle on the helper process that tells the other nodes if the daemon crashes.

    Create it before loading the encryption keys, so that the helper never has them in its memory.
    """

    def __init__(self, init: Sequence[str] = ()) -> None:
        """Start the helper process that tells the other nodes if the daemon crashes.

        The helper must outlive the daemon, but in a container no process outlives PID 1. So a daemon that is PID 1
        forks: the parent becomes the helper, and the child continues as the daemon. It also does so if `init`
        gives Python's arguments for a helper that runs the whole node.
        """
        self.hindrance: str | None = None
        """The reason why the helper process that reports a daemon crash could not be started, or None."""
        self._pid = 0
        self._spawn(init)

    def _spawn(self, init: Sequence[str] = ()) -> None:
        self.channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.channel.setblocking(False)
        with theirs:
            theirs.set_inheritable(True)
            command = [sys.executable, "-I", *(init or ("-S", PROGRAM)), str(theirs.fileno())]
            if init or os.getpid() == 1:
                _exec_in_parent(command)
                return
            self.hindrance = None
            # Block signals and use a separate process group, so that whatever kills the daemon spares the notifier.
            blocked = signal.valid_signals()
            try:
                self._pid = os.posix_spawn(command[0], command, os.environ, setpgroup=0, setsigmask=blocked)
            except OSError as error:
                self.hindrance = (
                    f"cannot start the crash notifier ({error.strerror}): if the daemon is killed, the other nodes "
                    "will notice only after the token timeout"
                )

    def respawn(self) -> None:
        """Replace the crash notifier process after it has exited.

        Call `hand_over` afterwards, to give the new process the packets to send if the daemon crashes.
        """
        if self._pid:
            os.waitpid(self._pid, 0)
            self._pid = 0
        ended = self.channel
        # Without descriptors the old channel stays, and its EOF causes another attempt.
        with suppress(OSError):
            self._spawn()
            ended.close()

    def hand_over(self, words: Sequence[CrashNotice], *, repeat: bool) -> None:
        """Give the helper process the datagrams (`words`) that it must send if the daemon crashes.

        They replace any earlier ones, so an empty list means that nothing is sent. If `repeat` is true, the helper
        sends them several times.
        """
        # On failure the notifier keeps its previous will, which may be stale but is better than none.
        with suppress(OSError):
            self.channel.send(dumps(([_packed(each) for each in words], repeat)))


def _packed(words: CrashNotice) -> tuple[object, ...]:
    sender = words.sender
    names = (*_SOCKET_OPTIONS[sender.family], *_SOCKET_OPTIONS_LAST)
    options = [(level, option, sender.getsockopt(level, option)) for level, option in names]
    return int(sender.family), sender.getsockname(), options, tuple(words.targets), tuple(words.datagrams)


def _exec_in_parent(command: list[str]) -> None:
    """Fork, then exec `command` in the parent. This function returns only in the child.

    This is used when the daemon is PID 1 in a container. The helper that reports a daemon crash takes over PID 1, so
    that it can outlive the daemon.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    child = os.fork()
    if child:
        try:
            os.execv(command[0], [*command, str(child)])
        finally:
            os._exit(1)
    # Use a separate process group, so that terminal signals arrive only once, forwarded by the notifier.
    os.setpgid(0, 0)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
