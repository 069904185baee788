"""The layer that encrypts and decrypts a node's datagrams on udp and udpu.

Datagrams are decrypted when read, and encrypted just before they are sent. Encrypting that late keeps the replay
protection counters in sending order: a ring packet may wait for a disk write, while handshake messages and rejections
go out at once.

Dropped datagrams are counted and periodically summarized in one log line.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from hashlib import sha256
from typing import Final, Protocol

from totemd.config.model import Configuration
from totemd.groups.layer import Groups
from totemd.ids import NodeId
from totemd.node.context import NodeContext
from totemd.node.effects import SendNow
from totemd.node.links.admission import Admission
from totemd.node.links.cluster_keys import EncryptionKeys
from totemd.node.links.envelope import Datagram, Envelope, MonitoredLinks
from totemd.node.links.link_messages import LinkChanged
from totemd.node.links.networks import Networks
from totemd.node.links.unlisted_peers import OTHER_KEY, OTHER_PROTECTION, UnlistedPeers
from totemd.node.paths.sightings import Anomaly
from totemd.seal.datagram import MAGIC, OVERHEAD_BYTES, is_control
from totemd.seal.messages import Credentials
from totemd.seal.seal import Seal
from totemd.seal.verdict import Verdict
from totemd.services.cfg import Cfg
from totemd.totem.ring import Ring
from totemd.wire.packets import PLAIN_TOKEN_HEAD

FIRST_REPORT_S: Final = 5.0
"""Delay between the first dropped datagram and the first log summary of such drops."""
REPORT_INTERVAL_S: Final = 60.0
"""Minimum interval between log summaries of the datagrams that the encryption layer dropped."""
REPEAT_REPORT_S: Final = 3600.0
"""Interval between log summaries of dropped datagrams, as long as no new drop reason occurs."""

REFUSALS_MAX: Final = 64
# The addresses are needed to tell those nodes why they are rejected.
REPLY_ADDRESSES_MAX: Final = 64
"""Maximum number of senders outside the nodelist whose addresses are kept for replying."""

UNLISTED: Final = "sealed by a node that is not in the nodelist"

UNKNOWN_KEY: Final = "unknown key"
NOT_SEALED: Final = "not sealed"
# These also occur in a healthy ring.
NOT_DROPPED: Final = frozenset(("own packet", "unknown session"))
"""The reasons for discarding a datagram that are harmless, and so are not logged."""

# On such a ring it is normal for a datagram to arrive twice, and the copy is dropped for one of these reasons.
COPIED: Final = ("replayed", "answer to no challenge", "ruling on something else")
"""The drop reasons that a duplicate datagram can cause. They are not logged if the ring has redundant networks."""

_TIMER: Final = "seal"
_TOTEM_MAGIC: Final = PLAIN_TOKEN_HEAD[:2]


class SealMaker(Protocol):
    """A factory for `Seal`, the object that encrypts a node's datagrams and authenticates other nodes."""

    # The daemon's IO layer supplies the factory, and so chooses the keys, cipher suite and session id.

    def __call__(
        self,
        *,
        cluster_id: bytes,
        nodeid: NodeId,
        credentials: Callable[[], Credentials],
        judge: Callable[[Credentials], Verdict],
        log: Callable[[str, str], None],
    ) -> Seal: ...


def cluster_id_of(configuration: Configuration) -> bytes:
    """Return the cluster's id: totem.cluster_id if set, otherwise a hash of the cluster name.

    The id distinguishes clusters that use the same encryption key.
    """
    if configuration.cluster_id is not None:
        return configuration.cluster_id
    return sha256(b"totemd cluster " + configuration.cluster_name.encode()).digest()[:16]


class EncryptedEnvelope(Envelope):
    """Decrypts and encrypts a node's datagrams, and sends the encryption layer's control messages."""

    def __init__(
        self, context: NodeContext, unlisted_peers: UnlistedPeers, link_changed: LinkChanged, make: SealMaker
    ) -> None:
        super().__init__()
        self.overhead_bytes = OVERHEAD_BYTES
        self._context = context
        self._unlisted_peers = unlisted_peers
        configuration = context.configuration
        self.admission = Admission(configuration, cluster_id_of(configuration))
        self.seal = make(
            cluster_id=self.admission.cluster_id,
            nodeid=context.nodeid,
            credentials=self.admission.credentials,
            judge=self.admission.judge,
            log=lambda level, text: context.log(level, "SEAL", text),
        )
        self.wrap_will = self.seal.seal_will
        self.keys = EncryptionKeys(self.seal)
        self.networks = Networks(context, link_changed, self.seal)
        self.dropped: Counter[str] = Counter()
        self.opened_at = context.now
        """The time at which the latest datagram was read."""
        self.on_unencrypted: Callable[[bytes, str], object] = _ignore
        """Called with (datagram, source address) when a datagram arrives unencrypted.

        If the callback returns true, the datagram counts as handled instead of dropped.
        """
        self.on_twin_heard: Callable[[str], None] = _ignore_source
        """Called with the source address of an authentic datagram that has this node's id."""
        self.is_deaf = False
        """Whether all datagrams are ignored, so that this daemon answers no challenge and rejects no node."""
        self._twins_heard = 0
        self._source = ""
        self.seal.twins.share_address = self._is_from_own_address
        self.seal.on_refused = self._was_refused
        self.seal.on_second_session = self._saw_second_session
        self._reply_addresses: dict[NodeId, str] = {}
        self._reported: Counter[str] = Counter()
        self._reported_at: dict[str, float] = {}
        self._unknown_keys = 0
        # These have an unknown key and a source outside the nodelist. They are logged separately from other drops.
        self._foreign_datagrams = 0
        """Number of datagrams received from other clusters."""
        self._watching = False
        self._configure(configuration)

    def attach(self, ring: Ring, groups: Groups, cfg: Cfg) -> None:
        self._ring = ring
        self.networks.spread_pings(ring.core.budget.first_s(1.0))
        self.seal.on_resealed = self._renew_last_will
        self.seal.after_admission(self._announce_ring)

    def start(self, now: float) -> None:
        """Start the encryption handshake by announcing this node to the others."""
        self.seal.start(now)
        self._send(None)

    def greet(self, address: str) -> None:
        """Send a hello to an address outside the nodelist."""
        self.seal.start(self._context.now)
        self._context.emit(SendNow(address, self.seal.outbox.pop()[1]))

    def renew(self, session: bytes) -> None:
        """Start a new encryption session with the other nodes. `session` is its id, 16 random bytes."""
        self.seal.renew(session)
        self._send(None)

    def set_configuration_digest(self, digest: bytes) -> None:
        self.admission.digest = digest

    def ring_formed(self) -> None:
        """Forget earlier handshake rejections from nodes that are now ring members."""
        # Otherwise a rejection would be reported again when its node leaves.
        for nodeid in self._context.members:
            self.refusals.pop(nodeid, None)

    def version_changed(self) -> None:
        """Retry the encryption handshake after a change of corosync.conf, if a peer had rejected this node."""
        # They may accept the new version, but would otherwise ignore this node until their next retry.
        if self.refusals:
            self.refusals.clear()
            self.start(self._context.now)

    def open(self, data: bytes, source: str, now: float) -> Datagram | None:
        """Decrypt a datagram and return the packet and its sender; None if it is dropped or is a control message."""
        # The sender is authenticated, so the source address is not checked. A check would do harm if a copy arrived
        # first from another address: the copy would fail the check, and the original would be dropped as a replay.
        if self.is_deaf:
            return None
        self.opened_at, self._source = now, source
        several = self.networks.several
        if several and self.networks.is_copy(data, now):
            return None
        dropped = self.seal.counters.total() if several and is_control(data) else None
        opened = self.seal.open(data, now)
        if several and (opened is not None or dropped == self.seal.counters.total()):
            self.networks.opened(data)
        if opened is not None:
            nodeid, plain = opened
            if nodeid in self._addresses:
                return plain, nodeid
            self.dropped[UNLISTED] += 1
        self._handle_non_ring_datagram(data, source, now)
        return None

    def open_from_side_port(self, data: bytes, source: str, now: float) -> Datagram | None:
        opened = self.seal.open_admitted(data, now)
        return None if opened is None else (opened[1], opened[0])

    def wrap(self, data: bytes, nodeid: NodeId | None = None) -> bytes:
        """Encrypt a packet for node `nodeid`, or for all nodes."""
        return self.seal.seal(data, nodeid)

    def next_deadline(self) -> float:
        """Return when the encryption layer's next timer is due."""
        deadline, other = self.seal.next_deadline(), self.networks.next_deadline
        return deadline if deadline < other else other

    def handle_timer(self, now: float) -> None:
        """Run expired timers."""
        if self.seal.next_deadline() <= now:
            self.seal.handle_timer(now)
            self._send(None)
        self.networks.handle_timer(now)

    def configure(self, configuration: Configuration) -> None:
        """Apply a new nodelist, and check that the already authenticated nodes are still allowed in the ring."""
        self._configure(configuration)
        self.networks.configure(configuration)
        # In a managed cluster the members activated it together; other nodes must present their version again.
        self.seal.recheck(self._context.latest_members)
        self._send(None)

    def left(self, nodeid: NodeId) -> None:
        """Discard the encryption session of a node that has left the ring cleanly."""
        # If that node restarts, it then need not wait for its old session to time out.
        self.seal.forget(nodeid)

    def send_control(self, nodeid: NodeId, body: bytes) -> bool:
        """Encrypt `body` and send it directly to node `nodeid`, bypassing the ring. Return whether it was sent.

        The recipient must have authenticated itself. It must also have been admitted, or refused only because one of
        the two nodes has an outdated configuration.
        """
        sent = self.seal.send_control(nodeid, body)
        self._send(None)
        return sent

    def monitored_links(self) -> MonitoredLinks | None:
        return self.networks if self.networks.several else None

    def reaches(self, nodeid: NodeId, link_numbers: Collection[int]) -> bool:
        return self.networks.reaches(nodeid, link_numbers)

    def statistics(self) -> Mapping[str, int]:
        """Return datagram counts, keyed by outcome: accepted, or the reason for dropping or rejecting them."""
        return {**self.seal.counters, **self.dropped}

    def _is_from_own_address(self) -> bool:
        local = self._context.configuration.local
        return self._source == local.address or self._source in dict(local.links).values()

    def _renew_last_will(self) -> None:
        # Defer this, because encryption or decryption of a datagram may be in progress.
        self._context.timers.set("last will", self._context.now, self._ring.reissue_last_will)

    def _announce_ring(self) -> None:
        # The admitted daemon's joins were dropped, and it may have stopped sending them. The timer lets the ruling go
        # out first, and makes one packet serve a batch of admissions.
        self._context.timers.set("admission", self._context.now, self._ring.show)

    def _saw_second_session(self, nodeid: NodeId, session: bytes) -> None:
        self._unlisted_peers.sightings.note(nodeid, Anomaly.OTHER_SESSION, session.hex())

    def _was_refused(self, nodeid: NodeId, verdict: Verdict) -> None:
        if nodeid in self.refusals or len(self.refusals) < REFUSALS_MAX:
            self.refusals[nodeid] = verdict

    def _configure(self, configuration: Configuration) -> None:
        self.admission.configuration = configuration
        self._addresses = {node.nodeid: node.address for node in configuration.nodes}
        self._listed = {each for node in configuration.nodes for each in (node.address, *dict(node.links).values())}

    def _handle_non_ring_datagram(self, data: bytes, source: str, now: float) -> None:
        if self.seal.outbox:
            self._send(source)
        if self.seal.twins.heard != self._twins_heard:
            self._twins_heard = self.seal.twins.heard
            self.on_twin_heard(source)
        if data[: len(MAGIC)] != MAGIC and self.on_unencrypted(data, source):
            self.seal.counters[NOT_SEALED] -= 1
            return
        if data.startswith(_TOTEM_MAGIC):
            self._unlisted_peers.sightings.note_source(source, Anomaly.UNENCRYPTED)
        if self.seal.counters[UNKNOWN_KEY] != self._unknown_keys:
            self._unknown_keys = self.seal.counters[UNKNOWN_KEY]
            if source not in self._listed:
                self._foreign_datagrams += 1
                self._unlisted_peers.dropped(source, OTHER_KEY)
                return
            self._unlisted_peers.dropped(source, OTHER_PROTECTION)
        if not self._watching:
            self._watching = True
            self._context.timers.set(_TIMER, now + FIRST_REPORT_S, self._report_drops)

    def _send(self, source: str | None) -> None:
        """Send the encryption layer's queued handshake and control datagrams.

        When replying to a received datagram, pass its sender's address as `source`.
        """
        outbox = self.seal.outbox
        emit = self._context.emit
        while outbox:
            nodeid, data = outbox.pop(0)
            if nodeid == self._context.nodeid:
                # A reply to another daemon with this node's id.
                if source is not None:
                    emit(SendNow(source, data))
                continue
            address = None if nodeid is None else self._addresses.get(nodeid)
            if self.networks.several and (nodeid is None or address is not None):
                self.networks.say(nodeid, data)
            elif nodeid is None or address is not None:
                emit(SendNow(address, data))
            if nodeid is None:
                continue
            if source is not None and source != address:
                # The node is unlisted or at another address. Reply there, so that it learns why it is rejected.
                self._save_reply_address(nodeid, source)
                if source not in self._listed:
                    self._unlisted_peers.sightings.note(nodeid, Anomaly.OTHER_ADDRESS, source)
                emit(SendNow(source, data))
            elif source is not None:
                self._reply_addresses.pop(nodeid, None)
            elif nodeid in self._reply_addresses and not (self.seal.admitted(nodeid) and self._context.in_ring(nodeid)):
                # One of the two nodes may have missed a change of address, and must still be able to download it.
                emit(SendNow(self._reply_addresses[nodeid], data))

    def _save_reply_address(self, nodeid: NodeId, source: str) -> None:
        self._reply_addresses.pop(nodeid, None)
        self._reply_addresses[nodeid] = source
        if len(self._reply_addresses) > REPLY_ADDRESSES_MAX:
            del self._reply_addresses[next(iter(self._reply_addresses))]

    # Logging

    def _report_drops(self) -> None:
        """Log a one-line summary of recently dropped datagrams. Repeat periodically for as long as drops continue."""
        dropped, now = self._dropped(), self._context.now
        new_drops = dropped - self._reported
        self._watching = bool(new_drops)
        if not new_drops:
            return
        self._context.timers.set(_TIMER, now + REPORT_INTERVAL_S, self._report_drops)
        if all(now - self._reported_at.get(kind, -REPEAT_REPORT_S) < REPEAT_REPORT_S for kind in new_drops):
            # No new kind of drop: the ongoing ones are reported later, with their counts.
            return
        self._reported = dropped
        self._reported_at |= dict.fromkeys(new_drops, now)
        self._context.log("warning", "SEAL", self._drop_summary(new_drops))

    def _dropped(self) -> Counter[str]:
        found = Counter(
            {
                reason: count
                for reason, count in self.statistics().items()
                if reason not in NOT_DROPPED and not reason.startswith("refused: ")
            }
        )
        found[UNKNOWN_KEY] -= self._foreign_datagrams
        if self.networks.several:
            for kind in COPIED:
                del found[kind]
        return found

    def _drop_summary(self, new_drops: Counter[str]) -> str:
        others = [node for node in self._addresses if node != self._context.nodeid]
        # A removed node lacks the key on purpose.
        if not any(map(self.seal.admitted, others)) and self.admission.notice is None:
            if count := new_drops[UNKNOWN_KEY]:
                settings = self._context.configuration.seal
                file = "the key file" if settings is None else settings.keyfile
                return (
                    f"cannot join a ring: {count} datagrams used a key that this node does not have; "
                    f"copy {file} from a node of the ring, and restart"
                )
            if count := new_drops[NOT_SEALED]:
                return (
                    f"cannot join a ring: {count} datagrams were unencrypted, but this node encrypts; "
                    "set the same secauth or crypto_cipher in the corosync.conf of all nodes"
                )
        words = ", ".join(f"{count} {reason}" for reason, count in sorted(new_drops.items()))
        return f"datagrams dropped: {words}"


def _ignore_source(source: str) -> None:
    pass


def _ignore(data: bytes, source: str) -> None:
    """Ignore an unencrypted datagram. Used until a handler for such datagrams is set."""
