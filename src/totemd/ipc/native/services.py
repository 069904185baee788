"""State shared by all of a node's sessions: the services, and the sessions that wait for the send queue."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from totemd.errors import Code, ServiceError
from totemd.ipc.native.access import AccessPolicy
from totemd.ipc.native.backlog import Backlog
from totemd.ipc.native.cluster_requests import ClusterPort
from totemd.ipc.native.config_requests import ConfigurationPort
from totemd.ipc.native.events import GroupEventEncoder
from totemd.ipc.native.ports import Credentials, NodePort, PresencePort, SharedBuffer, SharedBuffers
from totemd.limits import READERS_MAX
from totemd.services.cfg import Cfg
from totemd.services.cmap import Cmap
from totemd.services.cpg import Cpg
from totemd.services.history.service import History
from totemd.services.pauses import Pauses
from totemd.services.quorum import Quorum
from totemd.services.readmissions import Readmissions
from totemd.services.votequorum.service import VoteQuorum

if TYPE_CHECKING:
    from totemd.ipc.native.session import Session


class NoSharedBuffers:
    """A `SharedBuffers` that rejects every file, for nodes without a file system."""

    def open(self, path: bytes, size_bytes: int, owner: Credentials) -> SharedBuffer:
        raise ServiceError(Code.NOT_SUPPORTED, "this node does not support buffers shared with clients")


def _not_sealed() -> None:
    raise ServiceError(Code.NOT_SUPPORTED, "this ring is unencrypted: there is no session to renew")


class Services:
    """One node's services. `votequorum` is None without a quorum provider, and `history` if none is kept."""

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
        self.history = history
        self.shared_buffers: SharedBuffers = NoSharedBuffers()
        """Access to clients' shared-memory files; replaced by the shell."""
        self.cluster: ClusterPort | None = None
        """Handler of cluster membership requests; set by the shell in a managed cluster."""
        self.replicated: ConfigurationPort | None = None
        """Handler of replicated configuration requests; set by the shell in a managed cluster."""
        self.renew_session: Callable[[], None] = _not_sealed
        """Starts a new encryption session; replaced by the shell in an encrypted ring."""
        self.backlog = Backlog(lambda: node.now)
        self.group_events = GroupEventEncoder()
        self.readers: dict[object, None] = {}
        """The read-only sessions of both front ends."""
        self.waiting: dict[Session, None] = {}
        """Sessions that got try_again and no "ready" event since, in request order."""
        self.resumable: dict[Session, None] = {}
        """Blocked sessions that can be resumed. The shell removes them from here."""
        self.with_output: dict[Session, None] = {}
        """Sessions with new output. The shell removes them from here."""

    def has_room_for(self, *, reader: bool) -> bool:
        """Return whether the limit on read-only connections allows another client."""
        return not reader or len(self.readers) < READERS_MAX

    def queue_became_ready(self) -> None:
        """Notify every waiting session, once.

        The node calls this after each token visit that finds room in the send queue and no synchronization in progress,
        and when synchronization has completed. It does so even if nothing has changed, because a request may have got
        try_again for another reason, such as a leave in progress. The call costs nothing while no session waits.
        """
        waiting, self.waiting = self.waiting, {}
        for session in waiting:
            session.queue_became_ready()
