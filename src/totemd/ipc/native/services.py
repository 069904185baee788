"""State shared by all client connections of a node.

This includes the services (cpg, cmap and others) and the list of clients waiting for room in the send queue.
"""

from collections.abc import Callable
from typing import Final, Protocol

from totemd.errors import Code, ServiceError
from totemd.ipc.native.access import AccessPolicy, Level
from totemd.ipc.native.backlog import Backlog
from totemd.ipc.native.client import Client
from totemd.ipc.native.events import GroupEventEncoder
from totemd.ipc.native.ports import (
    ClusterPort,
    ConfigurationPort,
    ContendersPort,
    Credentials,
    NodePort,
    PresencePort,
    SharedBuffer,
    SharedBuffers,
    WitnessPort,
)
from totemd.limits import APPLICATIONS_MAX, READERS_MAX
from totemd.services.api_tokens import ApiTokens
from totemd.services.cfg import Cfg
from totemd.services.client_entries import ClientEntries
from totemd.services.cmap import Cmap
from totemd.services.cpg import Cpg
from totemd.services.history.service import History
from totemd.services.keepalives import Keepalives
from totemd.services.pauses import Pauses
from totemd.services.questions.programs import Programs
from totemd.services.questions.service import Questions
from totemd.services.quorum import Quorum
from totemd.services.readmissions import Readmissions
from totemd.services.tasks import Tasks
from totemd.services.votequorum.service import VoteQuorum

CONNECTIONS_MAX: Final = {Level.READER: READERS_MAX, Level.APPLICATION: APPLICATIONS_MAX}


class QueueWaiter(Protocol):
    """A client session that waits for the send queue to accept messages again."""

    def queue_became_ready(self) -> None: ...


class NoSharedBuffers:
    """A stub that rejects clients' requests for zero-copy buffers.

    It is used by nodes that have no file system, such as simulated ones.
    """

    def open(self, path: bytes, size_bytes: int, owner: Credentials) -> SharedBuffer:
        raise ServiceError(
            Code.NOT_SUPPORTED, "this node does not support shared-memory buffers for zero-copy multicasts"
        )


def _reject_unencrypted() -> None:
    raise ServiceError(
        Code.NOT_SUPPORTED,
        "this ring is unencrypted or uses knet: only encrypted udp and udpu rings have session keys to renew",
    )


class Services:
    """The node's services (cpg, cmap, quorum and others) and the state that all its client connections share.

    `votequorum` is None if no quorum provider is configured. `history` is None if the node records no cluster events.
    """

    def __init__(
        self,
        *,
        node: NodePort,
        access: AccessPolicy,
        cpg: Cpg,
        cmap: Cmap,
        cfg: Cfg,
        quorum: Quorum,
        votequorum: VoteQuorum | None,
        pauses: Pauses,
        history: History | None = None,
        readmissions: Readmissions | None = None,
        presence: PresencePort | None = None,
        keepalives: Keepalives | None = None,
    ) -> None:
        self.node = node
        self.access = access
        self.cpg = cpg
        self.cmap = cmap
        self.cfg = cfg
        self.quorum = quorum
        self.votequorum = votequorum
        self.pauses = pauses
        self.readmissions = readmissions
        self.presence = presence
        self.quorum_left_s: Callable[[], float] | None = None
        """Returns the time until the quorum lease ends."""
        self.contenders: ContendersPort | None = None
        self.keepalives = keepalives
        self.history = history
        self.tasks: Tasks | None = None
        self.tokens: ApiTokens | None = None
        self.entries: ClientEntries | None = None
        self.questions: Questions | None = None
        self.programs: Programs | None = None
        self.witness: WitnessPort | None = None
        # This default rejects every file. The daemon replaces it with a real implementation.
        self.shared_buffers: SharedBuffers = NoSharedBuffers()
        """The object that opens clients' shared-memory files for zero-copy multicasts."""
        self.cluster: ClusterPort | None = None
        """The handler for requests that add or remove nodes and links. None if corosync.conf is maintained by hand."""
        self.replicated: ConfigurationPort | None = None
        """The handler for requests about the replicated configuration. None if corosync.conf is maintained by hand."""
        self.renew_session: Callable[[], None] = _reject_unencrypted
        """A callback that starts a new encryption session on this node.

        The default raises ServiceError (NOT_SUPPORTED). The daemon replaces it if the ring uses totemd's own
        encryption.
        """
        self.backlog = Backlog(lambda: node.now)
        self.group_events = GroupEventEncoder()
        self.connections: dict[Level, set[object]] = {level: set() for level in Level}
        """The connections of each level of access, on both the native and the libqb sockets."""
        self.waiting: dict[QueueWaiter, None] = {}
        """The clients to notify when the daemon's send queue has room again, in the order in which they began
        waiting.
        """
        # The daemon's socket code removes the entries.
        self.resumable: dict[Client, None] = {}
        """The clients with a request that the daemon held back while its send queue was full, and should now retry."""
        # The daemon's socket code removes the entries.
        self.with_output: dict[Client, None] = {}
        """The clients that have new output to be written to their sockets."""

    def has_room_for(self, level: Level) -> bool:
        """Return whether the limit on the connections of this level allows another."""
        return level is Level.FULL or len(self.connections[level]) < CONNECTIONS_MAX[level]

    def queue_became_ready(self) -> None:
        """Tell the clients that wait after a try_again error that they may retry, and clear the waiting list."""
        # The node calls this when synchronization completes, and then after each token visit that finds room in the
        # send queue. It does so even if the queue was never full, because try_again has other causes too, such as a
        # process group leave in progress. The call costs nothing while no client waits.
        waiting, self.waiting = self.waiting, {}
        for session in waiting:
            session.queue_became_ready()
