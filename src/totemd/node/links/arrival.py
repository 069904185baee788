"""The order in which datagrams are read and a batch of them is handled (protocol/, chapter "Ordering").

On each wake-up the token is read first and the messages second: everything sent before that token has arrived by then
and must be handled before it. A token that covers no message missing here is forwarded immediately.

Messages are handled before tokens, including lent tokens; otherwise a message that has arrived would look missing and
be requested again. Joins and leaves are handled after tokens: a membership change would discard a token that has
already arrived, along with the messages it covers. (corosync drops joins that arrive while it drains its socket for a
token; a lost leave costs it a timeout.) Commit tokens come last: one often becomes acceptable only through a join that
was sent earlier, to another socket.
"""

from collections.abc import Callable
from typing import Final

from totemd.node.links.envelope import Datagram
from totemd.wire.packets import PacketType

_TYPE_OFFSET: Final = 3
_SEQ_END: Final = 17
"""Offset of the packet type, and end offset of the ordering token's seq (protocol/, chapter "Packets")."""

_MCAST: Final = int(PacketType.MCAST)

_RANKS: dict[int, int] = {
    PacketType.ORF_TOKEN: 1,
    PacketType.TOKEN_LOAN: 1,
    PacketType.TOKEN_ASK: 2,
    PacketType.JOIN: 3,
    PacketType.COMMIT_TOKEN: 4,
}


def arrange(datagrams: list[Datagram]) -> list[Datagram]:
    """Sort received datagrams into processing order: messages, ordering tokens, token requests, joins, commit tokens.
    The sort is stable."""
    for datagram in datagrams:
        data = datagram[0]
        if len(data) > _TYPE_OFFSET and data[_TYPE_OFFSET] != _MCAST:
            return sorted(datagrams, key=_rank)
    return datagrams


def _rank(datagram: Datagram) -> int:
    data = datagram[0]
    if len(data) <= _TYPE_OFFSET:
        return 0
    return _RANKS.get(data[_TYPE_OFFSET], 0)


class ReadOrder:
    """Decides whether the message socket must be read before a received token is handled. One instance per pair of
    token and message sockets."""

    def __init__(self) -> None:
        self._drained = True

    def is_token_enough(
        self, token: Datagram | None, has_all_up_to: Callable[[int], bool], *, messages_wait: bool = True
    ) -> bool:
        """Return whether `token` can be handled at once, without first reading the message socket.

        If True, waiting messages are left for the next loop iteration; if False, read them now. `token` is None if none
        was read. `has_all_up_to` tells whether all messages up to a sequence number have arrived.
        """
        # Never skip waiting messages twice in a row, or foreign tokens could starve them.
        if token is not None and (self._drained or not messages_wait) and has_all_up_to(_last_message(token[0])):
            self._drained = not messages_wait
            return True
        self._drained = True
        return False


def _last_message(data: bytes) -> int:
    """Return an ordering token's seq, or a value above every sequence number for any other packet."""
    if len(data) < _SEQ_END or data[_TYPE_OFFSET] != PacketType.ORF_TOKEN:
        return 1 << 32
    return int.from_bytes(data[_SEQ_END - 4 : _SEQ_END], "little")
