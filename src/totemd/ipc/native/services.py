"""What all sessions of one node share: the services they call and who waits for room in the send queue."""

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
    """Where there are no files."""

    def open(self, path: bytes, size_bytes: int, owner: Credentials) -> SharedBuffer:
        raise ServiceError(Code.NOT_SUPPORTED, "this node reads no files of clients")


def _not_sealed() -> None:
    raise ServiceError(Code.NOT_SUPPORTED, "this ring is not sealed: there is no session to renew")


class Services:
    """One per node; `votequorum` is None without a quorum provider, `history` where nobody keeps one."""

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
        """The shell puts its own here."""
        self.cluster: ClusterPort | None = None
        """In a managed cluster the shell puts its own here."""
        self.replicated: ConfigurationPort | None = None
        """The same for the configuration."""
        self.renew_session: Callable[[], None] = _not_sealed
        """In a sealed ring the shell puts its own here."""
        self.backlog = Backlog(lambda: node.now)
        self.group_events = GroupEventEncoder()
        self.readers: dict[object, None] = {}
        """Sessions of both fronts whose users may only look."""
        self.waiting: dict[Session, None] = {}
        """Sessions that got try_again and no "ready" since, in the order of asking."""
        self.resumable: dict[Session, None] = {}
        """Sessions that were blocked, and are to be resumed: the shell takes them out of here."""
        self.with_output: dict[Session, None] = {}
        """Sessions that have had something to write since the shell looked: it takes them out of here."""

    def has_room_for(self, *, reader: bool) -> bool:
        """Whether one more may be let in, as far as it depends on how many readers there are."""
        return not reader or len(self.readers) < READERS_MAX

    def queue_became_ready(self) -> None:
        """Tell every waiting session, once.

        The node calls this after each visit of the token that finds room in the send queue and no synchronization in
        progress, and when synchronization has completed; not only when that changes, since a request may have got
        try_again for another reason (a leave that is still under way). It costs nothing while nobody waits.
        """
        waiting, self.waiting = self.waiting, {}
        for session in waiting:
            session.queue_became_ready()
