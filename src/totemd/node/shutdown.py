"""Node shutdown: either clean, with a leave announced to the ring and to clients, or immediate."""

from collections.abc import Callable
from typing import Final

from totemd.node.context import NodeContext
from totemd.node.dismissal import Dismissal
from totemd.node.effects import Exit
from totemd.services.cpg import Cpg
from totemd.services.votequorum.service import VoteQuorum
from totemd.totem.membership.state import State
from totemd.totem.ring import Ring
lazy from totemd.node.reporting.reporter import Reporter

LEAVE_TIMEOUT_S: Final = 0.5
"""How long a clean shutdown waits for the ring to deliver this node's votequorum and cpg leave messages."""

# Shutdown waits because corosync members exit if they receive a leave message during recovery.
FORMING_TIMEOUT_S: Final = 0.3
"""Maximum time for which a clean shutdown is postponed while a new ring is forming."""
POLL_INTERVAL_S: Final = 0.002


class NodeShutdown:
    """Shuts a node down exactly once, however often that is requested."""

    def __init__(
        self,
        context: NodeContext,
        ring: Ring,
        cpg: Cpg,
        votequorum: VoteQuorum | None,
        clients: Dismissal,
        reporter: Reporter | None,
    ) -> None:
        self._context = context
        self._ring = ring
        self._cpg = cpg
        self._votequorum = votequorum
        self._clients = clients
        self._reporter = reporter
        self._forming_until = 0.0
        self._processes_are_leaving = False
        self._is_taken_out = False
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
        elif not self._context.stopping:
            self._when(self._ring_allows_leave, lambda: self._dismiss_clients(reason, status))

    def taken_out(self) -> None:
        """Note that the cluster has removed this node, so the others will soon ignore its packets."""
        self._is_taken_out = True
        if self._context.stopping and self._clients.is_over():
            self._ring.renounce_grants(self._context.now)

    def _when(self, is_ready: Callable[[], bool], step: Callable[[], None]) -> None:
        """Take the shutdown's next step as soon as `is_ready()`, in place of any step that is still waiting."""
        context = self._context
        if is_ready():
            context.timers.cancel("leave")
            step()
        else:
            context.timers.set("leave", context.now + POLL_INTERVAL_S, lambda: self._when(is_ready, step))

    def _ring_allows_leave(self) -> bool:
        if not self._ring.corosync_may_be_recovering:
            self._forming_until = 0.0
            return True
        if not self._forming_until:
            self._forming_until = self._context.now + FORMING_TIMEOUT_S
        return self._context.now >= self._forming_until

    def _dismiss_clients(self, reason: str, status: int) -> None:
        """Begin a clean shutdown. The node stays in the ring until its clients know that it has no quorum."""
        self._clients.begin(reason)
        # Process groups should see their local processes leave rather than the node fail.
        self._processes_are_leaving = self._cpg.dismiss(self._processes_left)
        self._when(
            lambda: self._clients.is_over() and self._ring_allows_leave(), lambda: self._announce_leave(reason, status)
        )

    def _processes_left(self) -> None:
        self._processes_are_leaving = False
        if self._leave_now is not None:
            self._context.timers.set("leave", self._context.now, self._leave_now)

    def _announce_leave(self, reason: str, status: int) -> None:
        """Leave the ring, once it has delivered the cpg leave messages and, with allow_downscale, votequorum's."""
        context = self._context

        def leave_now() -> None:
            self.end(reason, status, leave=True)

        if self._is_taken_out:
            # The leave may come too late to be heard, and the others would wait for their grants to expire.
            self._ring.renounce_grants(context.now)
        if self._votequorum is not None and context.configuration.quorum.allow_downscale:
            # The other voters must be told first so that they can lower the quorum.
            self._votequorum.leaving()
        elif self._processes_are_leaving and not context.synchronizing and self._ring.state is State.OPERATIONAL:
            self._leave_now = leave_now
        else:
            leave_now()
            return
        context.timers.set("leave", context.now + LEAVE_TIMEOUT_S, leave_now)

    def leave_if_ring_changes(self) -> None:
        """Leave the ring at once if a membership change has begun while this node is shutting down.

        A shutdown normally waits until the local clients' cpg leave messages are delivered. Skipping that wait lets
        nodes that are stopped together leave in a single membership change.
        """
        if self._leave_now is not None and self._ring.state is not State.OPERATIONAL:
            self._leave_now()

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
        self._clients.begin(reason)
        self._ring.abandon()

        def exit_process() -> None:
            self._context.emit(Exit(status, reason))

        def send_leave() -> None:
            self._ring.leave(self._context.now, exit_process)

        self._when(self._clients.is_over, send_leave if leave else exit_process)
