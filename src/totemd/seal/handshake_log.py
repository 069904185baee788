"""Logs the results of authentication handshakes with other nodes, at a limited rate."""

from collections.abc import Callable
from math import inf
from typing import Final

from totemd.errors import printable, refusal_sentence
from totemd.seal.limiter import Limiter
from totemd.seal.peers import Peer, Session
from totemd.seal.verdict import Verdict

LOG_REPEAT_S: Final = 60.0
"""Minimum interval between log lines about the same rejection."""


class HandshakeLog:
    """A rate-limited logger of peer admissions and rejections. It writes through the callback `log(level, text)`."""

    def __init__(self, log: Callable[[str, str], None]) -> None:
        self._log = log
        self._lines = Limiter(1, 100)

    def admitted(self, session: Session, now: float) -> None:
        """Log that this node has authenticated and admitted a peer daemon."""
        if self._lines.allow(now):
            self._log("info", f"{who(session)} is admitted")

    def refused(self, peer: Peer, verdict: Verdict, what: str, now: float, *, here: bool) -> None:
        """Log a rejected handshake, unless the same reason was logged recently for this peer.

        The log line starts with `what`. `here` is true if this node rejected the peer, and false if the peer rejected
        this node.
        """
        assert verdict.reason is not None
        last_s = peer.told.get((verdict.reason, here), -inf)
        if now - last_s >= LOG_REPEAT_S and self._lines.allow(now):
            peer.told[verdict.reason, here] = now
            why = refusal_sentence("it" if here else "this node", verdict.text)
            self._log("warning", printable(f"{what} ({verdict.reason}): {why}; {verdict.remedy}"))


def who(session: Session) -> str:
    """Format a peer daemon's node id and name for the log."""
    name = printable(session.credentials.name)
    return f"node {session.nodeid} ({name})" if name else f"node {session.nodeid}"
