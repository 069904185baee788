"""The interface to an optional C extension (lone.c) that delivers ring messages without running Python.

Under steady traffic, most messages have the same headers as the previous one, apart from sequence numbers. Handling
them in Python is slow, mainly because the CPU caches are cold after each wake-up. The C code therefore receives such
messages and writes them to the clients itself. It also forwards tokens that need no other processing, so that nodes
waiting to send get the token sooner.

When the C code returns, Python first updates the node's state for the packets that the C code handled.
"""

import os
import select
import time
from collections.abc import Callable
from importlib import import_module
from typing import Final, TypeAlias

from totemd.daemon.clients.qb_connection import UNDONE_MESSAGE, MemoryChannel, WritePosition
from totemd.daemon.net.segments import parts
from totemd.daemon.net.transport import Transport
from totemd.errors import BadRing
from totemd.ipc.libqb.cpg import CpgFront
from totemd.ipc.libqb.ring import CHUNK_COMMITTED, CHUNK_HEADER, CHUNK_SPARE
from totemd.ipc.libqb.session import QbSession
from totemd.limits import MCAST_HEADER_SIZE
from totemd.node import Node
from totemd.node.fast_path import DatagramTemplate
from totemd.node.links.envelope import Datagram
from totemd.totem.ordering.fast_messages import fast_path_capacity
from totemd.totem.ordering.fast_token import next_token
from totemd.wire.packets import MCAST_NUMBERS_BEGIN

# A larger batch is cheaper per datagram. But the state update then takes longer, and the next event has to wait for it.
TAKEN_MAX: Final = 40
"""Maximum datagrams that the C extension handles before it returns to Python to update the node's state."""
# The batch size varies with the node id. With equal sizes, all nodes would pause at the same message to update their
# state in Python.
SPREAD: Final = 16
"""The number of different batch sizes among the nodes. Each node uses TAKEN_MAX - nodeid % SPREAD."""
CLIENTS_MAX: Final = 16
"""Maximum number of local recipients of a message that the C extension can serve; with more, Python delivers it."""

READING_S: Final = 0.001
READINGS_MAX: Final = 8

Ready: TypeAlias = list[tuple[int, int]]
_ForwardedToken: TypeAlias = tuple[int, float, bytes, bytes]
_Result: TypeAlias = tuple[
    list[bytes], Ready, tuple[bytes, str, int] | None, int, list[tuple[int, int, int]], _ForwardedToken | None
]
_Token: TypeAlias = tuple[int, int, bytes, str, int, int, str, int]
_Take: TypeAlias = Callable[
    [
        int, int, float, float, bytes, int, int, int, str, int, int, int, bytes, tuple[WritePosition, ...],
        _Token | None,
    ],
    _Result,
]  # fmt: skip


def library() -> _Take | None:
    """Return the entry point of the C extension for fast message delivery, or None if the extension is not built."""
    try:
        take: _Take = import_module("totemd.daemon.lone").take
    except ImportError:
        return None
    return take


def _to_clock_time(monotonic_s: float, clock: Callable[[], float]) -> float:
    """Convert a CLOCK_MONOTONIC timestamp to the corresponding time on `clock`."""
    # A stall between reading the two clocks would distort their offset, so they are then read again. Accuracy matters:
    # the result is the time of a token, from which this node's quorum lease is counted.
    for _ in range(READINGS_MAX):
        before, system = clock(), time.monotonic()
        if clock() - before < READING_S:
            break
    return before - (system - monotonic_s)


class CFastPath:
    """The Python side of the C fast path: it prepares each call to the C code and applies the results to the node."""

    def __init__(self, take: _Take, node: Node, transport: Transport, epoll: select.epoll, together_s: float) -> None:
        """Wrap `take`, the C function that waits on `epoll` and delivers ring messages.

        When datagrams arrive less than `together_s` apart, it reads the socket until it is empty.
        """
        self._take = take
        self._node = node
        self._transport = transport
        self._epoll = epoll.fileno()
        self._together_s = together_s
        self._taken_max = TAKEN_MAX - node.nodeid % SPREAD
        self.taken = 0
        """The number of datagrams, including any token, that the C extension handled in its last call."""
        self.left: list[Datagram] = []
        """The datagrams that the C extension read in its last call but could not handle. Python must process them."""

    def wait(self, timeout: float, clock: Callable[[], float]) -> Ready | None:
        """Let the C extension receive and deliver ring messages for up to `timeout` seconds.

        Returns the epoll events that Python must handle, or None if the extension cannot be used now. After every call,
        the caller must flush pending output to the clients.
        """
        self.taken = 0
        known = self._node.alike.next_template()
        if known is None or not self._transport.is_bare or not isinstance(known.source, str):
            return None
        head, size = known.head.encoded, len(known.head.encoded) + known.head.size
        recipients = self._recipients(known, size + CHUNK_HEADER.size + 2 * CHUNK_SPARE)
        if recipients is None or (recipients and not head):
            return None
        core, token = self._node.ring.core, self._token()
        datagrams, ready, left, error_number, states, passed = self._take(
            self._epoll,
            self._transport.data_descriptor,
            timeout,
            self._together_s,
            known.datagram,
            MCAST_NUMBERS_BEGIN,
            MCAST_HEADER_SIZE,
            known.data_at,
            known.source,
            core.ordering.aru + 1,
            self._taken_max,
            fast_path_capacity(core),
            CHUNK_HEADER.pack(size, CHUNK_COMMITTED) + head,
            tuple([place for _, _, place in recipients]),
            token,
        )
        self.taken = len(datagrams)
        before_token = 0
        if passed is not None and token is not None:
            self.taken += 1
            before_token, passed_at, received, sent = passed
            at = max(_to_clock_time(passed_at, clock), self._node.now)
            if before_token:
                self._node.alike.record_delivered(known, datagrams[:before_token], at)
            self._transport.gone = sent
            if not self._node.pass_plain_token(received, token[3], at) or self._transport.gone:
                raise AssertionError("bug: the C fast path forwarded a token that the Python code would not have sent")
        if before_token < len(datagrams):
            self._node.alike.record_delivered(known, datagrams[before_token:], clock())
        if datagrams:
            count = sum([known.messages_in(datagram) for datagram in datagrams])
            for (session, channel, _), (offset, undone, pending) in zip(recipients, states, strict=True):
                channel.went_on(offset, undone, pending)
                unwritten = pending if undone == UNDONE_MESSAGE else 0
                session.events_written(count - unwritten)
                if unwritten:
                    # Retry on the normal path, which reports the error.
                    messages = [message for datagram in datagrams for message in known.data_of(datagram)]
                    session.send_events([head + message for message in messages[count - unwritten :]])
        if error_number:
            self._transport.receive_errors[os.strerror(error_number)] += 1
        if left is not None:
            data, source, size = left
            self.left = [(part, source) for part in parts(data, size)]
        return ready

    def _token(self) -> _Token | None:
        """Return the sockets, addresses and expected bytes that the C extension needs to forward the next token.

        Returns None if Python must handle that token.
        """
        token = next_token(self._node.ring.core)
        route = None if token is None else self._transport.token_route(token.sender, token.target)
        if token is None or route is None or self._node.gate.node_of(route[2]) != token.sender:
            return None
        receiver, sender, source, address, port = route
        return receiver, sender, token.like, source, token.me, token.fcc_max, address, port

    def _recipients(
        self, known: DatagramTemplate, least: int
    ) -> list[tuple[QbSession, MemoryChannel, WritePosition]] | None:
        """Return (session, channel, write position) for each local client that gets messages like `known`.

        Return None if the C extension cannot serve them all, as when a buffer has fewer than `least` bytes free.
        """
        listeners = self._node.cpg.who_hears(known.sender, known.head.group)
        if listeners is None or len(listeners) > CLIENTS_MAX:
            return None
        recipients = []
        for listener in listeners:
            session = listener.port if isinstance(listener, CpgFront) else None
            if not isinstance(session, QbSession) or session.closing is not None or session.has_queued:
                return None
            channel = session.channel
            if not isinstance(channel, MemoryChannel):
                return None
            try:
                place = channel.place(least)
            except BadRing as error:
                session.cut(str(error))
                return None
            if place is None:
                return None
            recipients.append((session, channel, place))
        return recipients
