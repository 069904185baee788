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
_SOCKET_OPTIONS_LAST: Final = ((socket.SOL_SOCKET, socket.SO_BROADCAST), (socket.SOL_SOCKET, socket.SO_PRIORITY))
"""Socket options that are copied to the crash notifier's sockets after all others, because setting the TOS changes the
priority."""


@record
class CrashNotice:
    """The crash notice for one link: the datagrams to send to `targets` if the daemon dies, using the address and
    socket options of `sender`.
    """

    sender: socket.socket
    targets: Sequence[tuple[str, int]]
    datagrams: Sequence[bytes]


class CrashNotifier:
    """The daemon's handle on the crash notifier process. That process has no access to anything the daemon loads after
    spawning it, such as keys."""

    def __init__(self) -> None:
        """Start the notifier.

        If this is PID 1 of a container, whose exit kills all other processes, this process becomes the notifier and the
        call returns in its child.
        """
        self.hindrance: str | None = None
        """The reason why the notifier could not be started, if any."""
        self._pid = 0
        self._spawn()

    def _spawn(self) -> None:
        self.channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.channel.setblocking(False)
        with theirs:
            theirs.set_inheritable(True)
            command = [sys.executable, "-I", "-S", PROGRAM, str(theirs.fileno())]
            if os.getpid() == 1:
                _exec_in_parent(command)
                return
            self.hindrance = None
            # Block signals and use a separate process group, so that whatever kills the daemon spares the notifier.
            blocked = signal.valid_signals()
            try:
                self._pid = os.posix_spawn(command[0], command, os.environ, setpgroup=0, setsigmask=blocked)
            except OSError as error:
                self.hindrance = (
                    f"cannot start the crash notifier ({error.strerror}): if the daemon is killed, the others "
                    "wait for the token timeout"
                )

    def respawn(self) -> None:
        """Start a new crash notifier after the old one has exited, which makes `channel` readable. Call `hand_over`
        afterwards to give it the last will."""
        self.channel.close()
        if self._pid:
            os.waitpid(self._pid, 0)
            self._pid = 0
        self._spawn()

    def hand_over(self, words: Sequence[CrashNotice], *, repeat: bool) -> None:
        """Give the crash notifier the datagrams to send when this process dies, replacing any earlier ones.

        If `words` is empty, the notifier sends nothing.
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
    """Fork, exec `command` in the parent, and return in the child."""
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
