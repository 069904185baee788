"""The handshake between two daemons that use the same node id (protocol/, chapter "Identity").

It opens no session. Each daemon only learns that the other is running now, and gets its credentials.
"""

from collections.abc import Callable
from math import inf
from typing import Final

from totemd.seal.handshake import NONCE_LIFETIME_S
from totemd.seal.limiter import Limiter
from totemd.seal.messages import NONCE_SIZE, Challenge, Credentials, Message, Response

ASK_INTERVAL_S: Final = 0.1


class Twins:
    """Challenges the senders of authentic datagrams that have this node's id, and answers their challenges."""

    def __init__(self, credentials: Callable[[], Credentials], random_bytes: Callable[[int], bytes]) -> None:
        self.on_proven: Callable[[Credentials], None] | None = None
        """Called with the credentials of a twin that has answered. If this is None, twins are ignored."""
        self.share_address: Callable[[], bool] = bool
        """Returns whether the datagram being read has this host's own address, so replies must be broadcast."""
        self.heard = 0
        """The number of authentic datagrams with this node's id and another session. They may be replays."""
        self._credentials = credentials
        self._random_bytes = random_bytes
        self._nonce = b""
        self._made_at = self._asked_at = -inf
        self._answers = Limiter(20, 8)

    def hear(self, message: Message | None, now: float) -> list[Message]:
        """Handle a twin's control message, or its ring packet (None). Return the replies."""
        assert self.on_proven is not None
        self.heard += 1
        is_fresh = now - self._made_at < NONCE_LIFETIME_S
        if isinstance(message, Response):
            if is_fresh and message.nonce == self._nonce:
                self.on_proven(message.credentials)
            return []
        replies: list[Message] = []
        if isinstance(message, Challenge) and self._answers.allow(now):
            replies.append(Response(message.nonce, self._credentials()))
        if now - self._asked_at >= ASK_INTERVAL_S:
            if not is_fresh:
                self._nonce, self._made_at = self._random_bytes(NONCE_SIZE), now
            self._asked_at = now
            replies.append(Challenge(self._nonce))
        return replies
