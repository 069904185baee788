"""The daemon's side of its last will: another process keeps what is to be said should this one end without a leave."""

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

_COPIED: Final = {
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
_COPIED_LAST: Final = ((socket.SOL_SOCKET, socket.SO_BROADCAST), (socket.SOL_SOCKET, socket.SO_PRIORITY))
"""Options that make another socket send as the ring's does. The type of service changes the priority."""


@record
class Words:
    """Datagrams for some nodes, as `sender` would send them."""

    sender: socket.socket
    targets: Sequence[tuple[str, int]]
    datagrams: Sequence[bytes]


class Keeper:
    """The process that keeps the will. It has nothing of what this process learns after it was made: no keys, say."""

    def __init__(self) -> None:
        """As process 1 of a container, with which all others end, this process becomes the keeper, and its child goes
        on here."""
        self.hindrance: str | None = None
        """Why there is no keeper."""
        self._pid = 0
        self._begin()

    def _begin(self) -> None:
        self.channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.channel.setblocking(False)
        with theirs:
            theirs.set_inheritable(True)
            command = [sys.executable, "-I", "-S", PROGRAM, str(theirs.fileno())]
            if os.getpid() == 1:
                _step_aside(command)
                return
            self.hindrance = None
            # What ends the daemon does not end the keeper: it is deaf to signals, and in a group of its own.
            deaf = signal.valid_signals()
            try:
                self._pid = os.posix_spawn(command[0], command, os.environ, setpgroup=0, setsigmask=deaf)
            except OSError as error:
                self.hindrance = (
                    f"no process can keep this daemon's last will ({error.strerror}): should it be killed, the others "
                    "wait for the token timeout"
                )

    def begin_anew(self) -> None:
        """The keeper has ended (`channel` is readable): have another one, which has no will yet."""
        self.channel.close()
        if self._pid:
            os.waitpid(self._pid, 0)
            self._pid = 0
        self._begin()

    def hand_over(self, words: Sequence[Words], *, repeat: bool) -> None:
        """Have these said once this process has ended; nothing if there are none. They take the place of what was
        handed over before."""
        # What the keeper has already may be out of date, and is better than nothing.
        with suppress(OSError):
            self.channel.send(dumps(([_packed(each) for each in words], repeat)))


def _packed(words: Words) -> tuple[object, ...]:
    sender = words.sender
    names = (*_COPIED[sender.family], *_COPIED_LAST)
    options = [(level, option, sender.getsockopt(level, option)) for level, option in names]
    return int(sender.family), sender.getsockname(), options, tuple(words.targets), tuple(words.datagrams)


def _step_aside(command: list[str]) -> None:
    """Run `command` in this process; returns in its child."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    child = os.fork()
    if child:
        try:
            os.execv(command[0], [*command, str(child)])
        finally:
            os._exit(1)
    # A terminal's signals come by way of the keeper, and once.
    os.setpgid(0, 0)
    signal.pthread_sigmask(signal.SIG_SETMASK, before)
