"""Updates this node's corosync.conf after it has missed changes, for example while it was down.

Nodes learn each other's config_version when they authenticate. If this node's is older, it downloads the newer file
from a ring member and applies it. This needs an encrypted ring, and a cluster that replicates its configuration.
"""

from collections.abc import Callable
from typing import Final, Protocol

from totemd.errors import BadPacket
from totemd.ids import NodeId
from totemd.managed.catchup import CatchUp
from totemd.managed.catchup_payload import Handover
from totemd.managed.identity import Identity
from totemd.node.context import NodeContext
from totemd.seal import Credentials, Reason, Verdict
from totemd.services.changes.api import Outcome
lazy from totemd.node.links.encryption import EncryptedEnvelope
lazy from totemd.services.changes.service import ReplicatedConfiguration

_TIMER: Final = "catching up"


class ManagedNode(Protocol):
    """The attributes of `Node` that this module uses to download a newer configuration from another node."""

    @property
    def context(self) -> NodeContext: ...

    @property
    def encrypted_envelope(self) -> EncryptedEnvelope | None: ...

    @property
    def changes(self) -> ReplicatedConfiguration | None: ...


class CatchingUp:
    """Downloads a newer configuration from a member when this node's is outdated.

    The ring must be encrypted, and the cluster must replicate its configuration.
    """

    def __init__(self, node: ManagedNode, identity: Identity | None, random_bytes: Callable[[int], bytes]) -> None:
        envelope, changes = node.encrypted_envelope, node.changes
        assert envelope is not None
        assert changes is not None
        self._context = node.context
        self._envelope = envelope
        self._changes = changes
        self.machine = CatchUp(
            self,
            cluster_id=envelope.admission.cluster_id,
            nodeid=node.context.nodeid,
            identity=identity,
            random_bytes=random_bytes,
        )
        self._refused = envelope.seal.on_refused
        self._judged = envelope.seal.on_judged
        envelope.seal.on_control = self._control_received
        envelope.seal.on_refused = self._was_refused
        envelope.seal.on_judged = self._on_handshake_verdict

    # Callbacks from the encryption layer

    def _control_received(self, nodeid: NodeId, body: bytes, credentials: Credentials) -> None:
        if self._envelope.networks.hear(nodeid, body):
            return
        try:
            self.machine.hear(nodeid, body, self._context.now)
        except BadPacket as problem:
            self._envelope.dropped[problem.reason] += 1
        self._schedule()

    def _was_refused(self, nodeid: NodeId, verdict: Verdict) -> None:
        self._refused(nodeid, verdict)
        if verdict.reason is Reason.STALE:
            # The peer will report its actual version itself.
            self.machine.behind(nodeid, self.version + 1, self._context.now)
            self._schedule()

    def _on_handshake_verdict(self, nodeid: NodeId, credentials: Credentials, verdict: Verdict) -> None:
        self._judged(nodeid, credentials, verdict)
        if verdict.reason is Reason.NEWER:
            self.machine.behind(nodeid, credentials.config_version, self._context.now)
            self._schedule()

    def _schedule(self) -> None:
        self._context.timers.set(_TIMER, self.machine.next_deadline(), self._handle_timer)

    def _handle_timer(self) -> None:
        self.machine.handle_timer(self._context.now)
        self._schedule()

    # managed.catchup.Environment

    @property
    def version(self) -> int:
        # Not the ledger's version: an adopted version is not announced until it is active.
        return self._context.configuration.config_version

    def send(self, nodeid: NodeId, body: bytes) -> None:
        self._envelope.send_control(nodeid, body)

    def public_key(self, nodeid: NodeId) -> bytes | None:
        entry = self._context.configuration.node(nodeid)
        return None if entry is None else entry.public_key

    def handover(self) -> Handover | None:
        return Handover(self._changes.record_for(0), self._envelope.keys.file_for_joiner())

    def take(self, nodeid: NodeId, handed: Handover) -> int:
        def done(outcome: Outcome) -> None:
            if not outcome.accepted:
                self.log("err", f"the configuration received from node {nodeid} was rejected: {outcome.why}")

        try:
            return self._changes.catch_up(handed.record, handed.key_ring, done)
        except BadPacket as problem:
            self.log("err", f"the configuration received from node {nodeid} cannot be used: {problem}")
            return 0

    def log(self, level: str, text: str) -> None:
        self._context.log(level, "CHANGES", text)
