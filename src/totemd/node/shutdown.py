"""Node shutdown: either clean, with a leave announced to the ring and to clients, or immediate."""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from totemd.ipc.native.session import Session
from totemd.node.context import NodeContext
from totemd.node.effects import Exit
from totemd.services.cpg import Cpg
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem.core import State
from totemd.totem.ring import Ring

if TYPE_CHECKING:
    from totemd.node.reporting.reporter import Reporter

LEAVE_TIMEOUT_S: Final = 0.5
"""How long a clean shutdown waits for the ring to deliver this node's votequorum and cpg leave messages."""

# Shutdown waits because corosync members exit if they receive a leave message during recovery.
FORMING_TIMEOUT_S: Final = 0.3
"""Maximum time for which a clean shutdown is postponed while a new ring is forming."""
POLL_INTERVAL_S: Final = 0.01


class NodeShutdown:
    """Shuts a node down exactly once, however often that is requested."""

    def __init__(
        self,
        context: NodeContext,
        ring: Ring,
        cpg: Cpg,
        votequorum: VoteQuorum | None,
        sessions: Iterable[Session],
        reporter: "Reporter | None",
    ) -> None:
        self._context = context
        self._ring = ring
        self._cpg = cpg
        self._votequorum = votequorum
        self._sessions = sessions
        self._reporter = reporter
        self._forming_until = 0.0
        # None until shutdown starts waiting for its cpg leave messages to be delivered.
        self._leave_now: Callable[[], None] | None = None
        """A callback that cuts a clean shutdown short by leaving the ring at once.

        Normally the node first waits for the delivery of the messages by which its clients leave their cpg groups.
        """

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        """Start a clean shutdown, in which this node tells the others that it is leaving the ring.

        With `at_once`, exit immediately without telling them.
        """
        if self._context.ended:
            return
        if at_once:
            self.end(reason, status, leave=False)
        elif self._waits_for_ring():
            now = self._context.now
            self._context.timers.set("leave", now + POLL_INTERVAL_S, lambda: self.shut_down(reason, status=status))
        elif self._context.stopping or not self._announce_leave(reason, status):
            self.end(reason, status, leave=True)

    def _waits_for_ring(self) -> bool:
        if self._context.stopping or not self._ring.corosync_may_be_recovering:
            return False
        if not self._forming_until:
            self._forming_until = self._context.now + FORMING_TIMEOUT_S
        return self._context.now < self._forming_until

    def _announce_leave(self, reason: str, status: int) -> bool:
        """Begin a clean shutdown: disconnect the local clients, and multicast their cpg leave messages.

        With allow_downscale, also multicast a votequorum leave message.

        Return True if the node must stay in the ring until these messages are delivered. In that case, this method sets
        a timer for leaving the ring.
        """
        context = self._context

        def leave_now() -> None:
            self.end(reason, status, leave=True)

        def leave_at(time: float) -> None:
            context.timers.set("leave", time, leave_now)

        self._dismiss_clients(reason)
        votes = self._votequorum is not None and context.configuration.quorum.allow_downscale
        # Process groups should see their local processes leave rather than the node fail.
        processes = self._cpg.dismiss(lambda: None if votes else leave_at(context.now))
        if context.synchronizing or self._ring.state is not State.OPERATIONAL:
            # The processes' leaves cannot be multicast now.
            processes = False
        if votes:
            # With allow_downscale, the other voters must be told first so that they can lower the quorum.
            assert self._votequorum is not None
            self._votequorum.leaving()
        elif processes:
            self._leave_now = leave_now
        if votes or processes:
            leave_at(context.now + LEAVE_TIMEOUT_S)
        return votes or processes

    def leave_if_ring_changes(self) -> None:
        """Leave the ring at once if a membership change has begun while this node is shutting down.

        A shutdown normally waits until the local clients' cpg leave messages are delivered. Skipping that wait lets
        nodes that are stopped together leave in a single membership change.
        """
        if self._leave_now is not None and self._ring.state is not State.OPERATIONAL:
            self._leave_now()

    def _dismiss_clients(self, reason: str) -> None:
        self._context.stopping = True
        self._context.serving = False
        for session in self._sessions:
            session.close(f"the daemon is stopping: {reason}")

    def end(self, reason: str, status: int, *, leave: bool) -> None:
        """Take the last step of a shutdown: disconnect the clients, and make the process exit with `status`.

        If `leave` is true, send Totem's leave message, and exit only when the other nodes have received it.
        """
        if self._context.ended:
            return
        self._context.ended = True
        self._context.log("notice" if status == 0 else "err", "MAIN", f"stopping: {reason}")
        if self._reporter is not None:
            self._reporter.stops(reason, status)
        self._dismiss_clients(reason)
        if leave:
            self._ring.leave(self._context.now, lambda: self._exit(status, reason))
        else:
            self._ring.abandon()
            self._exit(status, reason)

    def _exit(self, status: int, reason: str) -> None:
        self._context.emit(Exit(status, reason))
