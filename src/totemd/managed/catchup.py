"""Catch-up: how a node that was offline fetches the current configuration (protocol/, chapter "Replicated
configuration", section "Catching up").

    stale node                                   member
    FETCH(nonce, version, 0)        ---->
                                    <----    PIECE(nonce, 0..7 of n)
    FETCH(nonce, version, 8)        ---->
                                    <----    PIECE(nonce, 8..n-1 of n)

The downloaded data is called a parcel (`totemd.managed.catchup_payload`). It is encrypted with the two nodes' own key
pairs, so the shared cluster key is not enough to forge or read it. The nonce prevents the replay of an old reply.

The messages travel outside the ring, in the encryption layer's control datagrams. The two nodes must have
authenticated each other, and may differ only in their configuration version.
"""

from collections.abc import Callable
from math import inf
from struct import Struct
from typing import Final, Protocol

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.managed.catchup_payload import PARCEL_SIZE_MAX, Handover, unwrap, wrap
from totemd.managed.identity import Identity
from totemd.seal.limiter import Limiter

FETCH: Final = 1
PIECE: Final = 2
NOTHING: Final = 3

NONCE_SIZE: Final = 16
PIECE_SIZE: Final = 1100
"""Size in bytes of the chunks in which the configuration is sent to an outdated node."""

WINDOW_PIECES: Final = 8
"""Maximum number of configuration chunks that a member sends in reply to one request."""

REPLY_TIMEOUT_S: Final = 0.3
"""How long an outdated node waits for a reply before it repeats its request for the current configuration."""

TRIES_MAX: Final = 10
"""Maximum number of retries of an unanswered configuration download request before another member is asked."""

FETCH_MAX_S: Final = 30.0
"""Seconds from the start of a download of corosync.conf after which an outdated node may give up on its sender.

Until then, each chunk that arrives resets the count of retries. Afterwards it does not, so a slow download can run out
of retries even if chunks are still arriving.
"""

PAUSE_S: Final = 2.0
"""Delay before asking the members again when none of them has supplied the current configuration."""

CANDIDATES_MAX: Final = 64
SERVED_MAX: Final = 16
"""Maximum number of nodes to which a member sends the configuration at the same time."""

# This limits the sender's CPU use: a request is cheap, but compressing and encrypting the reply is not.
NEW_PARCEL_S: Final = 0.5
"""Minimum interval between two configuration downloads by the same node."""

PARCELS_PER_S: Final = 10
"""Maximum number of transfers of corosync.conf to outdated nodes that this node starts per second.

The rate applies to all those nodes together. A burst of up to SERVED_MAX transfers is allowed.
"""

PIECES_PER_S: Final = 200.0
"""Maximum number of configuration chunks sent to one node per second, so that downloads cannot flood the network."""
BURST_PIECES: Final = 64
"""Maximum number of configuration chunks sent to one node in a burst, before rate limiting starts."""

_HEAD: Final = Struct("<B16s")
_FETCH: Final = Struct("<B16sQI")
_PIECE: Final = Struct("<B16sII")

_CONTEXT: Final = b"totemd catching up"


class Environment(Protocol):
    """The interface through which `CatchUp` sends messages, and reads and updates this node's configuration."""

    @property
    def version(self) -> int:
        """The config_version of the corosync.conf that this node is running with."""

    def send(self, nodeid: NodeId, body: bytes) -> None:
        """Send a request or reply of the configuration download protocol to a node. The message may be lost."""

    def public_key(self, nodeid: NodeId) -> bytes | None:
        """Return a node's public key from this node's configuration."""

    def handover(self) -> Handover | None:
        """Return the latest committed corosync.conf and encryption keys, for sending to an outdated node.

        Return None if the cluster has not committed a configuration yet.
        """

    def take(self, nodeid: NodeId, handed: Handover) -> int:
        """Install the corosync.conf and cluster keys that were downloaded from member `nodeid`.

        The sender is authenticated, but the content has not been validated. Return the config_version that will take
        effect, or 0 if none will.
        """

    def log(self, level: str, text: str) -> None: ...


class CatchUp:
    """Downloads the cluster configuration when this node's copy is outdated, and serves such downloads to others.

    `identity` holds this node's key pair. It is None in a cluster whose nodes have no key pairs.
    """

    # Without key pairs, senders are authenticated only by the ring's encryption, and the cluster keys are not
    # transferred.

    def __init__(
        self,
        environment: Environment,
        *,
        cluster_id: bytes,
        nodeid: NodeId,
        identity: Identity | None,
        random_bytes: Callable[[int], bytes],
    ) -> None:
        self._environment = environment
        self._cluster_id = cluster_id
        self._nodeid = nodeid
        self._identity = identity
        self._random_bytes = random_bytes
        self._server = _Server(self)
        self._turns: dict[NodeId, int] = {}
        """For each listed node, the index of the private key that seals the next parcel for it."""
        self._candidates: dict[NodeId, int] = {}
        """The members known to have a newer configuration than this node, each with its configuration version."""
        self._asked: set[NodeId] = set()
        self._last_logged: tuple[NodeId, int] | None = None
        self._fetch: _Fetch | None = None
        self._deadline = inf

    def use_identity(self, identity: Identity) -> None:
        """Take over this node's keys after a step of their renewal."""
        self._identity = identity

    @property
    def fetching_from(self) -> NodeId | None:
        """The member from which this node is currently fetching the configuration, or None."""
        return None if self._fetch is None else self._fetch.source

    def behind(self, nodeid: NodeId, version: int, now: float) -> None:
        """Record that node `nodeid` has a newer corosync.conf than this node, and start downloading the file."""
        if not self._can_trust(nodeid):
            return
        if nodeid not in self._candidates and len(self._candidates) >= CANDIDATES_MAX:
            return
        self._candidates[nodeid] = max(version, self._candidates.get(nodeid, 0))
        if self._fetch is None and self._deadline == inf:
            self._deadline = now

    def next_deadline(self) -> float:
        """Return the time at which `handle_timer` must next be called."""
        return self._deadline

    def handle_timer(self, now: float) -> None:
        """Send or repeat the request for the configuration when due. After too many retries, ask another member."""
        if now < self._deadline:
            return
        fetch = self._fetch
        if fetch is not None and fetch.tries < TRIES_MAX:
            fetch.tries += 1
            self._request_pieces(fetch, now)
            return
        self._begin(now)

    def hear(self, nodeid: NodeId, body: bytes, now: float) -> None:
        """Handle another node's configuration download request or reply. Raise BadPacket if it is malformed."""
        if len(body) < _HEAD.size:
            raise BadPacket("catch-up message truncated", f"{len(body)} bytes")
        kind, nonce = _HEAD.unpack_from(body)
        if kind == FETCH:
            _, _, version, offset = _fields(_FETCH, body)
            self._server.answer(nodeid, nonce, version, offset, now)
        elif kind == PIECE:
            _, _, total, offset = _fields(_PIECE, body)
            self._handle_piece(nodeid, nonce, total, offset, body[_PIECE.size :], now)
        elif kind == NOTHING:
            if self._fetch is not None and (self._fetch.source, self._fetch.nonce) == (nodeid, nonce):
                self._candidates.pop(nodeid, None)
                self._begin(now)
        else:
            raise BadPacket("catch-up message unknown", str(kind))

    # Client side

    def _begin(self, now: float) -> None:
        """Choose a member that has a newer corosync.conf than this node, and start downloading the file from it.

        Members are tried one at a time, highest config_version first. When all have been tried, start over after a
        pause.
        """
        own_version = self._environment.version
        self._fetch = None
        self._candidates = {nodeid: version for nodeid, version in self._candidates.items() if version > own_version}
        left = [nodeid for nodeid in self._candidates if nodeid not in self._asked and self._can_trust(nodeid)]
        if not left:
            self._asked.clear()
            self._deadline = now + PAUSE_S if self._candidates else inf
            return
        source = max(left, key=lambda nodeid: (self._candidates[nodeid], -nodeid))
        self._asked.add(source)
        self._fetch = _Fetch(source, self._random_bytes(NONCE_SIZE), now + FETCH_MAX_S)
        if self._last_logged != (source, own_version):
            self._last_logged = (source, own_version)
            self._environment.log(
                "notice",
                f"this node's configuration version {own_version} is out of date; "
                f"requesting the current one from node {source}",
            )
        self._request_pieces(self._fetch, now)

    def _can_trust(self, nodeid: NodeId) -> bool:
        """Return whether this node could verify that a downloaded corosync.conf really comes from the node `nodeid`.

        That requires knowing the node's public key, unless the cluster's nodes have no key pairs.
        """
        # In a cluster without per-node key pairs, the ring's encryption is the only authentication.
        return self._identity is None or self._environment.public_key(nodeid) is not None

    def _request_pieces(self, fetch: _Fetch, now: float) -> None:
        self._deadline = now + REPLY_TIMEOUT_S
        body = _FETCH.pack(FETCH, fetch.nonce, self._environment.version, fetch.first_missing())
        self._environment.send(fetch.source, body)

    def _handle_piece(self, nodeid: NodeId, nonce: bytes, total: int, offset: int, data: bytes, now: float) -> None:
        fetch = self._fetch
        if fetch is None or (nodeid, nonce) != (fetch.source, fetch.nonce) or not fetch.take(total, offset, data):
            return
        if now < fetch.until:
            fetch.tries = 0
        if fetch.first_missing() < total:
            if fetch.window_done():
                self._request_pieces(fetch, now)
            return
        self._fetch = None
        self._deadline = now + PAUSE_S
        try:
            context = self._context(nonce, self._nodeid)
            handed = unwrap(fetch.whole(), self._identity, self._environment.public_key(nodeid), context)
        except BadPacket as problem:
            self._environment.log("warning", f"cannot use the configuration received from node {nodeid}: {problem}")
            self._begin(now)
            return
        # If that version is not active after the pause, it is fetched again.
        self._candidates[nodeid] = self._environment.take(nodeid, handed)

    # Server side

    def parcel(self, nodeid: NodeId, nonce: bytes, version: int) -> bytes | None:
        """Pack corosync.conf and the cluster keys for download by the outdated node `nodeid`.

        `nonce` identifies that node's request, and `version` is that node's config_version. Return None if the request
        cannot be served.
        """
        handed = self._environment.handover()
        # A node that asks with the current version was still told that it is stale, so it lacks the keys.
        if handed is None or self._environment.version < version:
            return None
        public_key = self._environment.public_key(nodeid)
        if self._identity is not None and public_key is None:
            # Never send an unboxed parcel in a cluster whose nodes have their own keys.
            return None
        try:
            return wrap(handed, self._sender_for(nodeid), public_key, self._context(nonce, nodeid), self._random_bytes)
        except (BadPacket, ValueError) as problem:
            self._environment.log("err", f"cannot send the configuration to node {nodeid}: {problem}")
            return None

    def _sender_for(self, nodeid: NodeId) -> Identity | None:
        """Return each of this node's keys in turn: a node that has missed a renewal knows only an earlier one."""
        if self._identity is None:
            return None
        keys = self._identity.private_keys
        turn = self._turns.get(nodeid, 0) % len(keys)
        self._turns[nodeid] = turn + 1
        return Identity(self._identity.uuid, keys[turn])

    def _context(self, nonce: bytes, asker: NodeId) -> bytes:
        return _CONTEXT + self._cluster_id + nonce + asker.to_bytes(4, "little")

    def send(self, nodeid: NodeId, body: bytes) -> None:
        """Send a reply to a node that is downloading corosync.conf from this node."""
        self._environment.send(nodeid, body)


class _Fetch:
    """One download of the configuration from one member, with the pieces received so far."""

    def __init__(self, source: NodeId, nonce: bytes, until: float) -> None:
        self.source = source
        self.until = until
        """The time after which this configuration download may be abandoned as too slow, even if chunks still
        arrive.
        """
        self.nonce = nonce
        self.tries = 0
        self._total = 0
        self._pieces: dict[int, bytes] = {}
        self._asked_from = 0

    def take(self, total: int, offset: int, data: bytes) -> bool:
        """Store a received piece of the configuration. Return False if it is a duplicate or does not fit this
        download."""
        if not 0 < total <= PARCEL_SIZE_MAX or (self._total and total != self._total):
            return False
        if offset % PIECE_SIZE or offset in self._pieces or len(data) != min(PIECE_SIZE, total - offset):
            return False
        self._total = total
        self._pieces[offset] = data
        return True

    def first_missing(self) -> int:
        """Return the byte offset of the first piece not yet received, or the total size if the download is complete."""
        offset = 0
        while offset in self._pieces:
            offset += len(self._pieces[offset])
        return offset

    def window_done(self) -> bool:
        """Return whether the current batch of corosync.conf chunks has arrived. If so, advance to the next batch.

        The file is downloaded from another node in batches of WINDOW_PIECES chunks.
        """
        if self.first_missing() < min(self._asked_from + WINDOW_PIECES * PIECE_SIZE, self._total):
            return False
        self._asked_from = self.first_missing()
        return True

    def whole(self) -> bytes:
        return b"".join(self._pieces[offset] for offset in sorted(self._pieces))


class _Upload:
    """One transfer of the cluster configuration to an outdated node: the data to send, and its rate limiter."""

    def __init__(self, nonce: bytes, parcel: bytes | None, now: float) -> None:
        self.nonce = nonce
        self.parcel = parcel
        self.made_at = now
        self.credit = float(BURST_PIECES)
        self.credit_at = now


class _Server:
    """Serves the current configuration to outdated nodes, with a rate limit for each node."""

    def __init__(self, catch_up: CatchUp) -> None:
        self._catch_up = catch_up
        self._uploads: dict[NodeId, _Upload] = {}
        self._parcels = Limiter(PARCELS_PER_S, SERVED_MAX)

    def answer(self, nodeid: NodeId, nonce: bytes, version: int, offset: int, now: float) -> None:
        upload = self._uploads.get(nodeid)
        if upload is None or upload.nonce != nonce:
            if upload is not None and now - upload.made_at < NEW_PARCEL_S:
                return
            if not self._parcels.allow(now):
                return
            upload = _Upload(nonce, self._catch_up.parcel(nodeid, nonce, version), now)
            self._uploads.pop(nodeid, None)
            self._uploads[nodeid] = upload
            if len(self._uploads) > SERVED_MAX:
                del self._uploads[next(iter(self._uploads))]
        if upload.parcel is None:
            if _charge_rate_limit(upload, now):
                self._catch_up.send(nodeid, _HEAD.pack(NOTHING, nonce))
            return
        start = offset - offset % PIECE_SIZE
        for at in range(start, min(start + WINDOW_PIECES * PIECE_SIZE, len(upload.parcel)), PIECE_SIZE):
            if not _charge_rate_limit(upload, now):
                return
            head = _PIECE.pack(PIECE, nonce, len(upload.parcel), at)
            self._catch_up.send(nodeid, head + upload.parcel[at : at + PIECE_SIZE])


def _charge_rate_limit(upload: _Upload, now: float) -> bool:
    """Count one chunk against the rate limit of `upload`, a transfer of corosync.conf to another node.

    Return False, and count nothing, if sending the chunk now would exceed the limit.
    """
    earned = (now - upload.credit_at) * PIECES_PER_S
    upload.credit = min(float(BURST_PIECES), upload.credit + earned)
    upload.credit_at = now
    if upload.credit < 1.0:
        return False
    upload.credit -= 1.0
    return True


def _fields(struct: Struct, body: bytes) -> tuple[int, bytes, int, int]:
    if len(body) < struct.size:
        raise BadPacket("catch-up message truncated", f"{len(body)} bytes")
    kind, nonce, one, two = struct.unpack_from(body)
    return kind, nonce, one, two
