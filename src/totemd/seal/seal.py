"""A node's encryption layer, between the ring and the network (protocol/, chapter "Sealed datagrams").

`Seal.seal` encrypts outgoing packets, and `Seal.open` decrypts incoming ones. Messages for handshakes and corosync.conf
downloads are queued in `Seal.outbox` for the caller to send.

A packet in an established session costs one dictionary lookup and one decryption. All other datagrams take a slow path,
which may count them as dropped or queue a reply.
"""

from collections import Counter
from collections.abc import Callable, Collection
from struct import Struct
from typing import Final

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.seal.datagram import (
    HEADER_SIZE,
    NONCE_AT,
    OVERHEAD_BYTES,
    PREFIX_SIZE,
    Header,
    Kind,
    decode_header,
    encode_prefix,
)
from totemd.seal.handshake import Handshake
from totemd.seal.keys import Key, KeyRing
from totemd.seal.messages import CONTROL_SIZE_MAX, Body, Credentials, Hello, Message, decode_message, encode_message
from totemd.seal.peers import Peer, Session
from totemd.seal.suite import TO_ALL, Aead, Suite
from totemd.seal.twins import Twins
from totemd.seal.verdict import Verdict
from totemd.seal.window import Window

_COUNTER_SIZE: Final = HEADER_SIZE - PREFIX_SIZE
OWN_MAX: Final = 1024
"""The maximum number of cipher objects cached for sending, one per key and destination node.

Without a limit, packets with forged node ids could exhaust memory.
"""

# These datagrams are encrypted in advance and sent after the crash. Ordinary datagrams never reach this value.
WILL_COUNTER: Final = 1 << 62
"""Packet counters from this value up are reserved for the daemon's "will": the leave message sent if it crashes."""

type _Bytes = bytes | bytearray | memoryview

Encrypt = Callable[[bytes, _Bytes, bytes], bytes]
_counter_of: Final = Struct("<Q").unpack_from


class Opener:
    """Decrypts ("opens") the Totem packets that one node sends with one key, and detects replays."""

    __slots__ = ("decrypt", "nodeid", "window")

    def __init__(self, nodeid: NodeId, aead: Aead, window: Window) -> None:
        self.nodeid = nodeid
        self.decrypt = aead.decrypt
        self.window = window


class Seal:
    """A daemon's encryption layer, which encrypts and decrypts its datagrams and authenticates its peers.

    It does no IO. Any method except `seal` may queue handshake datagrams in `outbox`, which the caller must then send.
    The caller must also call `handle_timer` when `next_deadline` has passed.
    """

    overhead_bytes: Final = OVERHEAD_BYTES
    """The number of bytes that encryption adds to a packet."""

    def __init__(
        self,
        *,
        keys: KeyRing,
        suite: str,
        cluster_id: bytes,
        nodeid: NodeId,
        session: bytes,
        credentials: Callable[[], Credentials],
        judge: Callable[[Credentials], Verdict],
        random_bytes: Callable[[int], bytes],
        log: Callable[[str, str], None],
    ) -> None:
        """Create the encryption layer for one run of a daemon.

        - `suite` is the cipher's name, such as "aes256".
        - `session` identifies this run, and must be 16 random bytes that were never used before.
        - `credentials` returns the identity and configuration version that this node presents in a handshake.
        - `judge` decides from a peer's credentials whether to admit that peer.
        - `log` is called with a level and a text.
        """
        self.counters: Counter[str] = Counter()
        """Counts of dropped datagrams and rejected sessions, by reason."""
        self.outbox: list[tuple[NodeId | None, bytes]] = []
        """The encrypted control datagrams that the caller must send, as (target node id, datagram).

        A target of None means all nodes. A target outside the nodelist has no configured address, so the caller must
        reply to the source address of the last received datagram.
        """
        self.on_control: Callable[[NodeId, bytes, Credentials], None] = _ignore_body
        """Called with (node id, body, sender's credentials) when a message sent with `send_control` arrives."""
        # Polled before each encryption or decryption.
        self.renewal: Callable[[], bytes | None] | None = None
        """Callback that detects cloning, as from a VM snapshot.

        It returns a new encryption session id if this process may be a clone, and otherwise None.
        """
        self.on_resealed: Callable[[], None] = _ignore_change
        """Called when the keys or the session id change. Datagrams encrypted in advance must be encrypted again."""
        self.on_second_session: Callable[[NodeId, bytes], None] = _ignore_session
        """Callback for each valid datagram whose session id differs from the one that its sender was admitted with.

        A session id identifies one run of a daemon. The arguments are the sender's node id and the unexpected session
        id.
        """
        self._log = log
        self._nodeid = nodeid
        self._session = session
        self._counter = 0
        self._will_counter = WILL_COUNTER
        self._suite = Suite(suite, cluster_id)
        self._failures = self._suite.failures
        self._openers: dict[bytes, Opener] = {}
        """A cache that maps a datagram's header, minus its packet counter, to the object that decrypts it."""
        self._own: dict[tuple[bytes, NodeId], Aead] = {}
        """The cached ciphers that encrypt this node's datagrams, by (key id, receiving node)."""
        self._encrypt_to: dict[NodeId, Encrypt] = {}
        """The cached functions that encrypt unicast Totem packets, by receiving node."""
        self._handshake = Handshake(self, session, cluster_id, credentials, judge, random_bytes, log, self.counters)
        self.twins = Twins(credentials, random_bytes)
        self._take_keys(keys)

    # The ring's packets

    def seal(self, data: _Bytes, to: NodeId | None = None) -> bytes:
        """Encrypt `data` for all nodes, or for node `to`, in which case no other node accepts the datagram."""
        if self.renewal is not None:
            self._check_for_clone()
        counter = self._counter = self._counter + 1
        if to is None:
            header = self._prefix + counter.to_bytes(_COUNTER_SIZE, "little")
            return header + self._encrypt(header[NONCE_AT:], data, header)
        encrypt = self._encrypt_to.get(to)
        if encrypt is None:
            encrypt = self._encrypt_to[to] = self._own_aead(self._keys.sending, to).encrypt
        header = self._prefix_to_one + counter.to_bytes(_COUNTER_SIZE, "little")
        return header + encrypt(header[NONCE_AT:], data, header)

    def seal_will(self, data: _Bytes) -> bytes:
        """Encrypt in advance the leave message that is sent to all nodes if this daemon crashes."""
        # The counter is far above that of any ordinary datagram. It moves the peers' replay windows forward, so that
        # they reject the crashed daemon's remaining packets as too old.
        if self.renewal is not None:
            self._check_for_clone()
        counter = self._will_counter = self._will_counter + 1
        header = self._prefix + counter.to_bytes(_COUNTER_SIZE, "little")
        return header + self._encrypt(header[NONCE_AT:], data, header)

    def open(self, data: _Bytes, now: float) -> tuple[NodeId, bytes] | None:
        """Decrypt a received datagram, and return the sender's node id and the Totem packet.

        Return None for a control message, which is handled internally. Also return None for a rejected datagram, which
        is counted in `counters`.
        """
        if self.renewal is not None:
            self._check_for_clone()
        if not isinstance(data, bytes):
            data = bytes(data)
        opener = self._openers.get(data[:PREFIX_SIZE])
        if opener is None:
            return self._open_uncached(data, now)
        try:
            plain = opener.decrypt(data[NONCE_AT:HEADER_SIZE], data[HEADER_SIZE:], data[:HEADER_SIZE])
        except self._failures:
            self.counters["forged or damaged"] += 1
            return None
        if not opener.window.take(_counter_of(data, PREFIX_SIZE)[0]):
            self.counters["replayed"] += 1
            return None
        return opener.nodeid, plain

    def open_admitted(self, data: bytes, now: float) -> tuple[NodeId, bytes] | None:
        """Decrypt a datagram only if it belongs to an authenticated session that is already in use; else return None.

        Unlike `open`, this never starts a handshake with the sender.
        """
        return self.open(data, now) if data[:PREFIX_SIZE] in self._openers else None

    def _open_uncached(self, data: bytes, now: float) -> tuple[NodeId, bytes] | None:
        """Decrypt a datagram that has no cached decryption context, such as a handshake message or a peer's first
        packet.
        """
        try:
            header = decode_header(data)
            return self._open_checked(header, data, now)
        except BadPacket as problem:
            self.counters[problem.reason] += 1
        except self._failures:
            self.counters["forged or damaged"] += 1
        return None

    def _open_checked(self, header: Header, data: bytes, now: float) -> tuple[NodeId, bytes] | None:
        if header.sender == self._nodeid and header.session == self._session:
            raise BadPacket("own packet")
        key = self._keys.find(header.key_ident)
        if key is None:
            # Check this before the node id: another cluster may well have a node with our id.
            raise BadPacket("unknown key", header.key_ident.hex())
        retired = key.ident not in self._in_use
        if header.sender == self._nodeid:
            # A removed node has the retired keys, and could pose as a twin.
            if self.twins.on_proven is None or retired:
                raise BadPacket("own node id")
            self._open_from_twin(header, key, data, now)
            return None
        peer = self._handshake.peers.get(header.sender)
        session = peer.session(header.session, retired) if peer is not None else None
        aead = self._opener(header, key, session)
        plain = aead.decrypt(data[NONCE_AT:HEADER_SIZE], data[HEADER_SIZE:], data[:HEADER_SIZE])
        if session is not None and not session.window.take(header.counter):
            raise BadPacket("replayed")
        if peer is not None and peer.full is not None and header.session != peer.full.ident:
            self.on_second_session(header.sender, header.session)
        if header.kind.is_control:
            self._handle_control(header, plain, session, retired, now)
            return None
        if peer is not None and session is not None and session is peer.full:
            if now < peer.shunned_until_s:
                raise BadPacket(
                    "sender refuses this node", text="packet ignored because its sender rejected this node's handshake"
                )
            prefix = data[:PREFIX_SIZE]
            self._openers[prefix] = Opener(header.sender, aead, session.window)
            return header.sender, plain
        self.counters["retired key" if retired else "unknown session" if session is None else "not admitted"] += 1
        self._handshake.ask(header.sender, header.session, header.key_ident, retired, now)
        return None

    def _open_from_twin(self, header: Header, key: Key, data: bytes, now: float) -> None:
        plain = self._opener(header, key, None).decrypt(
            data[NONCE_AT:HEADER_SIZE], data[HEADER_SIZE:], data[:HEADER_SIZE]
        )
        self.counters["own node id"] += 1
        for reply in self.twins.hear(decode_message(plain) if header.kind.is_control else None, now):
            self.send_message(None if self.twins.share_address() else self._nodeid, reply, key.ident)

    def _opener(self, header: Header, key: Key, session: Session | None) -> Aead:
        to_one = header.kind.to_one
        aead = session.openers.get((key.ident, to_one)) if session is not None else None
        if aead is None:
            aead = self._suite.session(key, header.sender, header.session, self._nodeid if to_one else TO_ALL)
            if session is not None:
                session.openers[key.ident, to_one] = aead
        return aead

    # Control messages

    def _handle_control(self, header: Header, plain: bytes, session: Session | None, retired: bool, now: float) -> None:
        payload = self._handshake.hear(header, decode_message(plain), session, retired, now)
        if payload is not None:
            self.on_control(header.sender, *payload)

    def start(self, now: float) -> None:
        """Queue a handshake `Hello` that asks all nodes to authenticate this one, after startup or reconfiguration."""
        self.send_message(None, Hello(), self._keys.sending.ident)

    def send_control(self, nodeid: NodeId, body: bytes) -> bool:
        """Encrypt `body` and queue it for one node, bypassing the ring. Used for corosync.conf downloads.

        Delivery is not guaranteed. `body` must not exceed CONTROL_SIZE_MAX bytes.

        Return False if the node has not authenticated or was rejected. As an exception, sending is allowed if the node
        was rejected only because of its corosync.conf version.
        """
        if len(body) > CONTROL_SIZE_MAX:
            raise ValueError(f"control message payload too large: {len(body)} bytes, at most {CONTROL_SIZE_MAX}")
        peer = self._handshake.peers.get(nodeid)
        session = _control_session(peer) if peer is not None else None
        if peer is None or session is None:
            return False
        # An admitted node has the sending key, whichever key admitted it. A node that is behind may have only an old
        # one.
        self.send_message(nodeid, Body(body), self.sending_key() if session is peer.full else session.key_ident)
        return True

    def send_message(self, target: NodeId | None, message: Message, key_ident: bytes) -> None:
        """Encrypt a control message with the key `key_ident`, and queue it for `target`, or for all nodes if None.

        If this node no longer has that key, it uses its current sending key.
        """
        if self.renewal is not None:
            self._check_for_clone()
        key = self._keys.find(key_ident) or self._keys.sending
        counter = self._counter = self._counter + 1
        kind = Kind.CONTROL if target is None else Kind.CONTROL_TO_ONE
        header = encode_prefix(kind, key.ident, self._nodeid, self._session)
        header += counter.to_bytes(_COUNTER_SIZE, "little")
        aead = self._own_aead(key, TO_ALL if target is None else target)
        self.outbox.append((target, header + aead.encrypt(header[NONCE_AT:], encode_message(message), header)))

    # Timers

    def next_deadline(self) -> float:
        """Return the time at which `handle_timer` is due, or inf."""
        return self._handshake.next_deadline()

    def handle_timer(self, now: float) -> None:
        """Run the handshake timers that are due."""
        self._handshake.handle_timer(now)

    # Changes

    def set_keys(self, keys: KeyRing) -> None:
        """Replace the encryption keys, without repeating handshakes or resetting packet counters."""
        self._take_keys(keys)

    def accept_key(self, key: Key) -> None:
        """Add `key` to the keys under which incoming datagrams are accepted. The sending key does not change."""
        self._take_keys(self._keys.accepting(key))

    @property
    def keys(self) -> KeyRing:
        """The set of cluster keys with which this node currently encrypts and decrypts."""
        return self._keys

    def renew(self, session: bytes) -> None:
        """Switch to a new session id, as if the daemon had restarted, and make all peers authenticate again."""
        # The old id is never used again. After a VM snapshot is restored, the replay windows no longer show which
        # packets were already received, so the peers' sessions cannot be kept either.
        self._session = session
        self._counter = 0
        self._will_counter = WILL_COUNTER
        self._handshake.renew(session)
        self._take_keys(self._keys)
        self.send_message(None, Hello(), self._keys.sending.ident)

    def _check_for_clone(self) -> None:
        assert self.renewal is not None
        session = self.renewal()
        if session is not None:
            self._log(
                "notice",
                "this host was cloned or restored from a memory snapshot; starting a new session "
                "with fresh encryption keys, so all peers will authenticate again",
            )
            self.renew(session)

    def recheck(self, activated: Collection[NodeId] = ()) -> None:
        """Recheck all authenticated peers after corosync.conf has changed, and reject those no longer allowed.

        `activated` lists the peers that have already switched to the new corosync.conf. These peers are not rejected
        for the outdated version that they reported in their handshakes.
        """
        # Those peers made the change at the same position in the total order as this node.
        self._handshake.recheck(activated)

    def forget(self, nodeid: NodeId) -> None:
        """Discard a node's authentication state, so that it must repeat the handshake."""
        self._handshake.forget(nodeid)

    def admitted(self, nodeid: NodeId) -> bool:
        """Return whether this node accepts Totem packets from `nodeid`, which requires a successful handshake."""
        peer = self._handshake.peers.get(nodeid)
        return peer is not None and peer.full is not None

    def shown_by(self, nodeid: NodeId) -> Credentials | None:
        """Return the credentials from the handshake of node `nodeid`, or None if that node has not been admitted."""
        peer = self._handshake.peers.get(nodeid)
        return None if peer is None or peer.full is None else peer.full.credentials

    @property
    def on_refused(self) -> Callable[[NodeId, Verdict], None]:
        """Callback for when another node has rejected this node."""
        return self._handshake.on_refused

    @on_refused.setter
    def on_refused(self, call: Callable[[NodeId, Verdict], None]) -> None:
        self._handshake.on_refused = call

    @property
    def on_judged(self) -> Callable[[NodeId, Credentials, Verdict], None]:
        """The callback that is told each decision to admit or reject a peer, before the decision takes effect.

        The node uses it to notice peers that have a newer corosync.conf.
        """
        return self._handshake.on_judged

    @on_judged.setter
    def on_judged(self, call: Callable[[NodeId, Credentials, Verdict], None]) -> None:
        self._handshake.on_judged = call

    def after_admission(self, call: Callable[[], None]) -> None:
        """Have `call` called whenever this node begins to accept the Totem packets of another daemon."""
        self._handshake.on_admitted = call

    def delay_admission(self, may_enter: Callable[[Credentials], bool]) -> None:
        """Admit an acceptable daemon only once `may_enter` agrees. By then its node has no other session."""
        self._handshake.may_enter = may_enter

    def sending_key(self) -> bytes:
        """Return the id of the cluster key with which this node currently encrypts Totem packets."""
        return self._keys.sending.ident

    def session_lost(self, session: Session) -> None:
        """Stop accepting Totem packets from another node's encryption `session`, which has ended."""
        for key_ident, to_one in session.openers:
            kind = Kind.RING_TO_ONE if to_one else Kind.RING
            self._openers.pop(encode_prefix(kind, key_ident, session.nodeid, session.ident), None)

    def _take_keys(self, keys: KeyRing) -> None:
        self._keys = keys
        self._in_use = frozenset(key.ident for key in (keys.sending, *keys.accepted))
        self._own = {}
        self._suite.keep(keys.all())
        self._prefix = encode_prefix(Kind.RING, keys.sending.ident, self._nodeid, self._session)
        self._prefix_to_one = encode_prefix(Kind.RING_TO_ONE, keys.sending.ident, self._nodeid, self._session)
        self._encrypt = self._own_aead(keys.sending, TO_ALL).encrypt
        self._encrypt_to = {}
        self._openers = {}
        self._handshake.forget_rejections()
        for peer in self._handshake.peers:
            for session in peer.sessions():
                session.openers = {}
        self.on_resealed()

    def _own_aead(self, key: Key, receiver: NodeId) -> Aead:
        aead = self._own.get((key.ident, receiver))
        if aead is None:
            if len(self._own) >= OWN_MAX:
                self._own.clear()
            aead = self._suite.session(key, self._nodeid, self._session, receiver)
            self._own[key.ident, receiver] = aead
        return aead


def _control_session(peer: Peer) -> Session | None:
    """Return the encryption session in which to send `peer` a control message; None if `peer` has no session.

    A peer that has restarted can have several sessions. The session that the peer used last is preferred.
    """
    sessions = peer.sessions()
    if peer.talking in sessions:
        return peer.talking
    return sessions[0] if sessions else None


def _ignore_session(nodeid: NodeId, session: bytes) -> None:
    pass


def _ignore_change() -> None:
    pass


def _ignore_body(nodeid: NodeId, body: bytes, credentials: Credentials) -> None:
    pass
