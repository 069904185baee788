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

# This is above the largest supported ring size. When the table is full, a peer that has not been admitted is evicted.
PEERS_MAX: Final = 512
"""Maximum number of peers whose authentication state is kept."""


class Session:
    """The encryption session with one run of a peer's daemon.

    It holds the peer's credentials, this node's decision to accept or reject the peer, and the anti-replay window.
    """

    __slots__ = ("credentials", "ident", "key_ident", "nodeid", "openers", "verdict", "window")

    def __init__(
        self, nodeid: NodeId, ident: bytes, credentials: Credentials, verdict: Verdict, key_ident: bytes, counter: int
    ) -> None:
        self.nodeid = nodeid
        self.ident = ident
        self.credentials = credentials
        self.verdict = verdict
        # This node encrypts its replies to the peer with the same key.
        self.key_ident = key_ident
        """The id of the cluster key that encrypted the peer's latest handshake response or configuration transfer.

        A key rotation leaves a node with several keys, so this node must remember which one the peer uses.
        """
        self.window = Window(counter)
        self.openers: dict[tuple[bytes, bool], Aead] = {}
        """The cached ciphers that decrypt this peer's datagrams, by (key id, whether the datagram is a unicast)."""


class HandshakeState:
    """The progress of the authentication handshake with one peer."""

    # Each peer has one instance for current cluster keys and one for keys retired by rotation. A sender with an old key
    # thus cannot touch the handshake of a daemon that has a current key, to block or impersonate it.

    __slots__ = ("answered", "answers_to_known", "answers_to_unknown", "asked_s", "asks", "limited", "made_s", "nonce",
                 "refused")  # fmt: skip

    def __init__(self) -> None:
        self.nonce: bytes | None = None
        """The nonce in our unanswered authentication request to the node, or None."""
        self.made_s = -inf
        self.asked_s = -inf
        # It allows a burst: the first request may be lost, or wasted on a replayed packet, and the next should not have
        # to wait.
        self.asks = Limiter(10, 4)
        """The rate limiter for authentication requests to the peer."""
        # Handshakes with that daemon are retried less often.
        self.refused = b""
        """The id of the peer's most recently rejected session. A session is one run of the peer's daemon."""
        # Only its control messages are accepted, so that the node with the older configuration can fetch the newer one.
        self.limited: Session | None = None
        """The encryption session with a peer that has authenticated, but has an older or newer corosync.conf; or None.

        The peer may not join the ring. The session serves only to transfer the newer file.
        """
        # An admission or rejection from the peer is valid only if it quotes one of these nonces.
        self.answered: list[bytes] = []
        """The nonces of the peer's recent authentication requests that this node has answered."""
        self.answers_to_known = Limiter(50, 20)
        self.answers_to_unknown = Limiter(20, 8)


class Peer:
    """This node's encryption sessions and unfinished handshakes with one other node."""

    # Several daemon processes may claim the same node id. Each has its own session.

    __slots__ = ("candidate", "candidate_nonce", "candidate_until_s", "dealings", "full", "nodeid", "probe_at_s",
                 "probed_counter", "shunned_until_s", "talking", "told")  # fmt: skip

    def __init__(self, nodeid: NodeId) -> None:
        self.nodeid = nodeid
        self.full: Session | None = None
        """The encryption session with the daemon that is admitted to the ring under this peer's node id, or None.

        A peer can have other sessions, for example just after a restart, but only this one may carry Totem packets.
        """
        # It takes over unless the admitted daemon proves in time that it is alive.
        self.candidate: Session | None = None
        """The encryption session with a second daemon that claims this peer's node id, or None.

        The peer may have restarted, or two hosts may have the same id. Until that is decided, the first daemon's
        session (`full`) stays in use.
        """
        self.candidate_nonce = b""
        self.candidate_until_s = inf
        self.probe_at_s = inf
        self.probed_counter = 0
        """The admitted session's highest packet counter when its time to prove that it is alive began."""
        self.dealings = (HandshakeState(), HandshakeState())
        """The progress of authentication with this peer, tracked separately for current and old cluster keys.

        Index 0 is for handshakes under a current key. Index 1 is for those under a key that a key rotation has
        replaced, which a peer still uses if it missed the rotation.
        """
        self.shunned_until_s = -inf
        """The time until which the peer's packets are ignored, because it has rejected this node."""
        # Configuration updates for the peer are sent to this session.
        self.talking: Session | None = None
        """The encryption session over which to send this peer control messages, such as corosync.conf updates.

        A peer can have several sessions, because each start of its daemon creates one. This is the session that was
        most recently accepted, or that most recently carried such a message from the peer.
        """
        self.told: dict[tuple[Reason, bool], float] = {}
        """The time at which each kind of handshake rejection was last logged for this peer.

        The key is (reason, direction). The direction is True if this node rejected the peer, and False for the reverse.
        """

    def session(self, ident: bytes, retired: bool) -> Session | None:
        """Return this peer's authenticated encryption session with the id `ident`, or None if there is none.

        A session lasts for one run of the peer's daemon. Set `retired` to look for a session that uses an old cluster
        key, which a key rotation has replaced.
        """
        # `candidate` is not returned, because it has yet to replace the admitted session.
        full = self.full
        if full is not None and not retired and full.ident == ident:
            return full
        limited = self.dealings[retired].limited
        return limited if limited is not None and limited.ident == ident else None

    def sessions(self) -> list[Session]:
        """Return the authenticated encryption sessions with this peer.

        This includes sessions that may only transfer corosync.conf, because one side's configuration is outdated.
        """
        found = (self.full, self.dealings[False].limited, self.dealings[True].limited)
        return [session for session in found if session is not None]


class Peers:
    """The table of authentication states, with an entry for each node that has sent a validly encrypted datagram."""

    def __init__(self) -> None:
        self._peers: dict[NodeId, Peer] = {}

    def __len__(self) -> int:
        return len(self._peers)

    def __iter__(self) -> Iterator[Peer]:
        return iter(list(self._peers.values()))

    def get(self, nodeid: NodeId) -> Peer | None:
        """Return the authentication state of a peer, or None if it has no entry."""
        return self._peers.get(nodeid)

    def remember(self, nodeid: NodeId) -> Peer | None:
        """Return a peer's authentication state, creating it if needed. Return None if the table has no room."""
        peer = self._peers.get(nodeid)
        if peer is None:
            if len(self._peers) >= PEERS_MAX and not self._make_room():
                return None
            peer = self._peers[nodeid] = Peer(nodeid)
        return peer

    def forget(self, nodeid: NodeId) -> None:
        """Discard the authentication state of a peer."""
        self._peers.pop(nodeid, None)

    def _make_room(self) -> bool:
        """Free a table entry by dropping the oldest peer that is not admitted to the ring.

        Return False if there is no such peer.
        """
        for nodeid, peer in self._peers.items():
            if peer.full is None:
                del self._peers[nodeid]
                return True
        return False
