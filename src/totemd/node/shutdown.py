"""Node shutdown: either clean, with a leave announced to the ring and to clients, or immediate."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from totemd.node.effects import Exit
from totemd.totem.core import State

if TYPE_CHECKING:
    from totemd.node.node import Node

LEAVE_PATIENCE_S: Final = 0.5
"""How long a clean shutdown waits for its leave messages to votequorum and process groups to be ordered."""

FORMING_PATIENCE_S: Final = 0.3
"""How long a clean shutdown waits for a ring to form: corosync members exit if they get a leave during recovery."""
LOOK_S: Final = 0.01


class Ending:
    """Shuts a node down exactly once, however often that is requested."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self.begun = False
        """Whether shutdown has begun and clients have been told that the daemon is stopping."""
        self.ended = False
        self._forming_until = 0.0
        self._go: Callable[[], None] | None = None
        """Callback that leaves the ring immediately. It is not None only while shutdown is waiting for local processes
        to leave their groups."""

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        """Shut down cleanly with a leave, or `at_once` without notifying the ring."""
        if self.ended:
            return
        if at_once:
            self.end(reason, status, leave=False)
        elif self._waits_for_ring():
            now = self._node.now
            self._node.timers.set("leave", now + LOOK_S, lambda: self.shut_down(reason, status=status))
        elif self.begun or not self._say_more(reason, status):
            self.end(reason, status, leave=True)

    def _waits_for_ring(self) -> bool:
        node = self._node
        if self.begun or not node.ring.recovers_with_real_nodes:
            return False
        if not self._forming_until:
            self._forming_until = node.now + FORMING_PATIENCE_S
        return node.now < self._forming_until

    def _say_more(self, reason: str, status: int) -> bool:
        """Notify clients, multicast the votequorum and process group leave messages, and schedule leaving the ring
        after them. Return False if there are no such messages to wait for."""
        node = self._node

        def go() -> None:
            self.end(reason, status, leave=True)

        def leave_at(time: float) -> None:
            node.timers.set("leave", time, go)

        self._dismiss_clients(reason)
        votes = node.votequorum is not None and node.configuration.quorum.allow_downscale
        # Process groups should see their local processes leave rather than the node fail.
        processes = node.cpg.dismiss(lambda: None if votes else leave_at(node.now))
        if node.synchronizing or node.ring.state is not State.OPERATIONAL:
            # The processes' leaves cannot be multicast now.
            processes = False
        if votes:
            # With allow_downscale, the other voters must be told first so that they can lower the quorum.
            assert node.votequorum is not None
            node.votequorum.leaving()
        elif processes:
            self._go = go
        if votes or processes:
            leave_at(node.now + LEAVE_PATIENCE_S)
        return votes or processes

    def look(self) -> None:
        """Stop waiting for process group leaves and leave the ring now, if it is no longer operational. Nodes that are
        stopped together then leave together; waiting for the next ring would cost the others another membership change.
        """
        if self._go is not None and self._node.ring.state is not State.OPERATIONAL:
            self._go()

    def _dismiss_clients(self, reason: str) -> None:
        self.begun = True
        self._node.served = False
        for session in self._node.sessions:
            session.close(f"the daemon is stopping: {reason}")

    def end(self, reason: str, status: int, *, leave: bool) -> None:
        """Disconnect clients and tell the daemon to exit. With `leave`, first announce the leave to the ring and wait
        until the other nodes have received it."""
        node = self._node
        if self.ended:
            return
        self.ended = True
        node.log("notice" if status == 0 else "err", "MAIN", f"stopping: {reason}")
        if node.reporter is not None:
            node.reporter.stops(reason, status)
        self._dismiss_clients(reason)
        if leave:
            node.ring.leave(node.now, lambda: _exit(node, status, reason))
        else:
            node.ring.abandon()
            _exit(node, status, reason)


def _exit(node: "Node", status: int, reason: str) -> None:
    node.emit(Exit(status, reason))
