"""Which datagrams are read, and in what order those that arrived together are handled (protocol/, chapter "Ordering").

Per wake-up a token is read first, and then the messages: all that was sent before that token is there by then, and must
be handled before it. A token that counts no message which is missing here goes on at once.

Data before tokens, lent ones too: else a message that is already here would look missing and be asked for again. Joins
and leaves after tokens: a membership change in front of a token that is already here would throw that token, and the
messages it accounts for, away. (corosync drops joins that arrive while it drains for a token; a lost leave costs it a
timeout.) Commit tokens last: it is often the join sent before one, to another socket, that makes it acceptable.
"""

from collections.abc import Callable
from typing import Final

from totemd.node.links.envelope import Datagram
from totemd.wire.packets import PacketType

_TYPE_OFFSET: Final = 3
_SEQ_END: Final = 17
"""Where packets have their type, and the ordering token its seq (protocol/, chapter "Packets")."""

_MCAST: Final = int(PacketType.MCAST)

_RANKS: dict[int, int] = {
    PacketType.ORF_TOKEN: 1,
    PacketType.TOKEN_LOAN: 1,
    PacketType.TOKEN_ASK: 2,
    PacketType.JOIN: 3,
    PacketType.COMMIT_TOKEN: 4,
}


def arrange(datagrams: list[Datagram]) -> list[Datagram]:
    """Data, then ordering tokens, then asks for them, then joins, then commit tokens; each in order of arrival."""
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


class Reading:
    """Decides whether messages are read with a token. One for each pair of sockets."""

    def __init__(self) -> None:
        self._drained = True

    def is_token_enough(
        self, token: Datagram | None, has_all_up_to: Callable[[int], bool], *, messages_wait: bool = True
    ) -> bool:
        """Whether `token` (None: there was none) is handled alone, and the messages that wait come in the next turn;
        otherwise they are to be read now. `has_all_up_to` is the node's."""
        # Not twice in a row while messages wait, lest a stranger's tokens keep us from them.
        if token is not None and (self._drained or not messages_wait) and has_all_up_to(_last_message(token[0])):
            self._drained = not messages_wait
            return True
        self._drained = True
        return False


def _last_message(data: bytes) -> int:
    """The number of the last message that an ordering token counts; beyond all numbers for anything else."""
    if len(data) < _SEQ_END or data[_TYPE_OFFSET] != PacketType.ORF_TOKEN:
        return 1 << 32
    return int.from_bytes(data[_SEQ_END - 4 : _SEQ_END], "little")
