"""Tells the clients of a stopping node that it has no quorum, and finds out when they know.

The node's leave frees the others to have quorum without it, so it waits for that (protocol/, [LEASE-12]).
"""

from collections.abc import Iterable
from math import inf
from typing import Final

from totemd.ipc.libqb.session import QbSession
from totemd.ipc.native.session import Session
from totemd.ipc.native.track import TrackSubscription
from totemd.node.context import NodeContext
from totemd.services.base import ServiceId
from totemd.services.cpg import Cpg
from totemd.services.quorum import Quorum
from totemd.services.votequorum.service import VoteQuorum

READ_TIMEOUT_S: Final = 0.5
"""How long a libqb client may take to read the event before it is disconnected."""
CLOSE_TIMEOUT_S: Final = 2.5
"""The limit of the whole wait. The daemon disconnects a native client earlier if it cannot write to it."""

PACEMAKER_GROUP: Final = b"crmd\0"
"""The process group that pacemaker's controller joins."""


class Dismissal:
    """The end of a node's service to its clients."""

    def __init__(
        self,
        context: NodeContext,
        cpg: Cpg,
        quorum: Quorum,
        votequorum: VoteQuorum | None,
        sessions: Iterable[Session],
        qb_sessions: Iterable[QbSession],
    ) -> None:
        self._context = context
        self._cpg = cpg
        self._quorum = quorum
        self._votequorum = votequorum
        self._sessions = sessions
        self._qb_sessions = qb_sessions
        self._began_at = inf

    def begin(self, reason: str) -> None:
        """Report the loss of quorum, and close the native sessions. Later calls do nothing."""
        context = self._context
        if context.stopping:
            return
        context.stopping, context.serving, self._began_at = True, False, context.now
        # With sbd and no-quorum-policy=suicide, pacemaker answers the event by resetting the host. So it only loses
        # its connection, as it does when corosync stops.
        controllers = {each.pid for each in self._cpg.members(PACEMAKER_GROUP) if each.nodeid == context.nodeid}
        for client in self._quorum_clients():
            if client.credentials.pid in controllers:
                client.cut("")
        self._quorum.withdraw()
        if self._votequorum is not None:
            self._votequorum.withdraw()
        for session in self._sessions:
            session.close(f"the daemon is stopping: {reason}")

    def is_over(self) -> bool:
        """Return whether each client that follows quorum has the event or is gone. Disconnect those that are late."""
        waited_s = self._context.now - self._began_at
        # libqb discards unread events when the connection ends, so it is not enough to have written them.
        behind = [client for client in self._quorum_clients() if client.closing is not None or client.has_unread]
        if waited_s >= READ_TIMEOUT_S:
            for client in behind:
                client.cut("the daemon is stopping, and the client has not read that quorum is lost")
        return waited_s >= CLOSE_TIMEOUT_S or not (behind or any(map(_awaits_quorum_event, self._sessions)))

    def _quorum_clients(self) -> list[QbSession]:
        services = ServiceId.QUORUM, ServiceId.VOTEQUORUM
        return [client for client in self._qb_sessions if client.service.service_id in services]


def _awaits_quorum_event(session: Session) -> bool:
    tracks = any(isinstance(each, TrackSubscription) for each in session.subscriptions.values())
    return tracks and session.backlog_bytes > 0
