"""The authentication and handshake state of other nodes. Memory use is bounded, whatever is received."""

from collections.abc import Iterator
from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.seal.limiter import Limiter
from totemd.seal.messages import Credentials
from totemd.seal.suite import Aead
from totemd.seal.verdict import Reason, Verdict
from totemd.seal.window import Window

PEERS_MAX: Final = 512
"""Maximum nodes tracked, which exceeds the largest ring. Nodes without an admitted session are evicted first."""


class Session:
    """An authenticated daemon process of a peer, with its credentials, admission result and replay window."""

    __slots__ = ("credentials", "ident", "key_ident", "nodeid", "openers", "verdict", "window")

    def __init__(
        self, nodeid: NodeId, ident: bytes, credentials: Credentials, verdict: Verdict, key_ident: bytes, counter: int
    ) -> None:
        self.nodeid = nodeid
        self.ident = ident
        self.credentials = credentials
        self.verdict = verdict
        self.key_ident = key_ident
        """The id of the key that the peer daemon last used to respond. Replies to it use the same key."""
        self.window = Window(counter)
        self.openers: dict[tuple[bytes, bool], Aead] = {}
        """Decryption contexts, by key id and by whether the datagram is addressed to this node alone."""


class HandshakeState:
    """The handshake state with one node under one class of keys: active or retired.

    The two are kept separate, so that an old key, or a replay under one, can neither crowd out nor impersonate the
    holder of a current key.
    """

    __slots__ = ("answered", "answers_to_known", "answers_to_unknown", "asked_s", "asks", "limited", "made_s", "nonce",
                 "refused")  # fmt: skip

    def __init__(self) -> None:
        self.nonce: bytes | None = None
        """The nonce in our unanswered authentication request to the node, or None."""
        self.made_s = -inf
        self.asked_s = -inf
        self.asks = Limiter(10, 4)
        """Rate limit on authentication requests to the node. It allows a burst, because the first request may be lost
        or triggered by a replay."""
        self.refused = b""
        """The session id of the node's most recently rejected daemon, which is only rarely asked to authenticate
        again."""
        self.limited: Session | None = None
        """A peer daemon that was rejected because its configuration is older or newer than ours. Only its control
        messages are accepted, so that the side that is behind can update."""
        self.answered: list[bytes] = []
        """The nonces of the node's last authentication requests that we answered. Its reply that admits or rejects us
        must quote one of them."""
        self.answers_to_known = Limiter(50, 20)
        self.answers_to_unknown = Limiter(20, 8)


class Peer:
    """The authenticated daemons (sessions) and the handshake state of one node id."""

    __slots__ = ("candidate", "candidate_nonce", "candidate_until_s", "dealings", "full", "nodeid", "probe_at_s",
                 "shunned_until_s", "talking", "told")  # fmt: skip

    def __init__(self, nodeid: NodeId) -> None:
        self.nodeid = nodeid
        self.full: Session | None = None
        """The authenticated session that is admitted under this node id, and whose ring packets are accepted."""
        self.candidate: Session | None = None
        """A second daemon that claims this node id. It replaces the admitted one (`full`), unless that one proves by
        `candidate_until_s` that it is alive."""
        self.candidate_nonce = b""
        self.candidate_until_s = inf
        self.probe_at_s = inf
        self.dealings = (HandshakeState(), HandshakeState())
        """The handshake state under active keys, and under retired keys."""
        self.shunned_until_s = -inf
        """The time until which the peer's packets are ignored, because it has rejected this node."""
        self.talking: Session | None = None
        """The node's most recently heard session, to which configuration updates (`Body`) are sent."""
        self.told: dict[tuple[Reason, bool], float] = {}
        """When each rejection was last logged, by reason and direction (True if this node rejected the peer)."""

    def session(self, ident: bytes, retired: bool) -> Session | None:
        """Return the peer's authenticated session with id `ident`, or None.

        `retired` selects the sessions under retired keys instead of active ones. A session that is still waiting to
        take over the node id is not returned.
        """
        full = self.full
        if full is not None and not retired and full.ident == ident:
            return full
        limited = self.dealings[retired].limited
        return limited if limited is not None and limited.ident == ident else None

    def sessions(self) -> list[Session]:
        """Return the peer's sessions whose control messages are accepted: the admitted one, and rejected ones that
        may still exchange configuration updates.
        """
        found = (self.full, self.dealings[False].limited, self.dealings[True].limited)
        return [session for session in found if session is not None]


class Peers:
    """All nodes that have sent a datagram under one of our keys."""

    def __init__(self) -> None:
        self._peers: dict[NodeId, Peer] = {}

    def __len__(self) -> int:
        return len(self._peers)

    def __iter__(self) -> Iterator[Peer]:
        return iter(list(self._peers.values()))

    def get(self, nodeid: NodeId) -> Peer | None:
        """Return the node's state, or None if it is not tracked."""
        return self._peers.get(nodeid)

    def remember(self, nodeid: NodeId) -> Peer | None:
        """Return the node's state, creating it if needed. Return None if the table is full of admitted nodes."""
        peer = self._peers.get(nodeid)
        if peer is None:
            if len(self._peers) >= PEERS_MAX and not self._make_room():
                return None
            peer = self._peers[nodeid] = Peer(nodeid)
        return peer

    def forget(self, nodeid: NodeId) -> None:
        """Discard the node's state."""
        self._peers.pop(nodeid, None)

    def _make_room(self) -> bool:
        """Evict the oldest node without an admitted session. Return False if there is none."""
        for nodeid, peer in self._peers.items():
            if peer.full is None:
                del self._peers[nodeid]
                return True
        return False
