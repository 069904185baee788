"""Decides the order in which received datagrams are read and handled (protocol/, chapter "Ordering").

The token socket is read first, then the message socket. In the reverse order, a message and the token after it could
both arrive between the two reads, and the message would look lost.

If this node already has all messages sent before the token, it forwards the token at once. Otherwise it reads both
sockets, and the order of handling is:

1. Messages. If the token came first, they would look missing and be requested again.
2. Progress reports and submissions, for the same reason, and then tokens.
3. Joins and leaves. These start a membership change, which would discard an unhandled token and its messages.
4. Commit tokens. A commit token is often valid only after an earlier join has been handled.

corosync instead drops joins while it drains its socket for a token, and with them leave messages, which are
sent as joins. It then notices the departure only after a timeout.
"""

from collections.abc import Callable
from typing import Final

from totemd.node.links.envelope import Datagram
from totemd.wire.packets import PacketType, unbundled

_TYPE_OFFSET: Final = 3
"""Byte offset of the packet type in a Totem packet."""
_SEQ_END: Final = 17
"""Byte offset at which the `seq` field ends in an encoded token (protocol/, chapter "Packets")."""

_MCAST: Final = int(PacketType.MCAST)
_BUNDLE: Final = int(PacketType.BUNDLE)

_RANKS: Final[dict[int, int]] = {
    PacketType.ORF_TOKEN: 2,
    PacketType.PROGRESS: 1,
    PacketType.SUBMISSION: 1,
    PacketType.JOIN: 3,
    PacketType.COMMIT_TOKEN: 4,
}


def arrange(datagrams: list[Datagram]) -> list[Datagram]:
    """Sort received datagrams by packet type, into the order in which they must be handled, and open bundles.

    The order is: messages, progress reports and submissions, ORF tokens, joins, commit tokens. The sort is stable.
    """
    is_mixed = has_bundles = False
    for datagram in datagrams:
        data = datagram[0]
        if len(data) > _TYPE_OFFSET and data[_TYPE_OFFSET] != _MCAST:
            has_bundles = has_bundles or data[_TYPE_OFFSET] == _BUNDLE
            is_mixed = is_mixed or data[_TYPE_OFFSET] != _BUNDLE
    if has_bundles:
        datagrams = [(message, source) for data, source in datagrams for message in unbundled(data)]
    return sorted(datagrams, key=_rank) if is_mixed and len(datagrams) > 1 else datagrams


def _rank(datagram: Datagram) -> int:
    data = datagram[0]
    if len(data) <= _TYPE_OFFSET:
        return 0
    return _RANKS.get(data[_TYPE_OFFSET], 0)


class ReadOrder:
    """Decides whether a received token can be handled at once, or waiting multicasts must be read first.

    Tokens and multicasts arrive on separate sockets. Use one instance for each such pair of sockets.
    """

    def __init__(self) -> None:
        self._drained = True

    def is_token_enough(
        self, token: Datagram | None, has_all_up_to: Callable[[int], bool], *, messages_wait: bool = True
    ) -> bool:
        """Return True if `token` can be handled at once, or False if the caller must first read the message socket.

        `token` is None if none arrived. `has_all_up_to(seq)` tells whether this node has all messages up to `seq`. Pass
        `messages_wait=False` if the message socket is known to be empty.
        """
        # After True, any waiting messages are left for the next iteration of the event loop.
        # Never skip waiting messages twice in a row, or foreign tokens could starve them.
        if token is not None and (self._drained or not messages_wait) and has_all_up_to(_token_seq(token[0])):
            self._drained = not messages_wait
            return True
        self._drained = True
        return False


def _token_seq(data: bytes) -> int:
    """Return the `seq` field of an encoded token. For any other packet return 2**32, which exceeds every `seq`."""
    if len(data) < _SEQ_END or data[_TYPE_OFFSET] != PacketType.ORF_TOKEN:
        return 1 << 32
    return int.from_bytes(data[_SEQ_END - 4 : _SEQ_END], "little")
