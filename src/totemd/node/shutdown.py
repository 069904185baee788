"""How a node's life ends: with a farewell to the ring and to clients, or at once."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from totemd.node.effects import Exit
from totemd.totem.core import State

if TYPE_CHECKING:
    from totemd.node.node import Node

LEAVE_PATIENCE_S: Final = 0.5
"""How long a clean shutdown waits for its farewell to voters and process groups to be ordered."""

FORMING_PATIENCE_S: Final = 0.3
"""And how long it waits for a ring to be there whose real members end when they hear a leave while they recover."""
LOOK_S: Final = 0.01


class Ending:
    """Ends a node once, however many ask for it."""

    def __init__(self, node: "Node") -> None:
        self._node = node
        self.begun = False
        """Whether clients have been told."""
        self.ended = False
        self._forming_until = 0.0
        self._go: Callable[[], None] | None = None
        """Takes leave at once, while only the processes' leaves are waited for."""

    def shut_down(self, reason: str, *, status: int = 0, at_once: bool = False) -> None:
        """End: cleanly, with a leave, or `at_once` without a word to the ring."""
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
        """Begin to tell others what they must hear before the leave, which follows; False: there is nothing."""
        node = self._node

        def go() -> None:
            self.end(reason, status, leave=True)

        def leave_at(time: float) -> None:
            node.timers.set("leave", time, go)

        self._dismiss_clients(reason)
        votes = node.votequorum is not None and node.configuration.quorum.allow_downscale
        # Their groups hear that the processes have gone, and not that the node is lost.
        processes = node.cpg.dismiss(lambda: None if votes else leave_at(node.now))
        if node.synchronizing or node.ring.state is not State.OPERATIONAL:
            # Nobody can be told of them now.
            processes = False
        if votes:
            # Voters who may lower the quorum when we go must hear it from us first.
            assert node.votequorum is not None
            node.votequorum.leaving()
        elif processes:
            self._go = go
        if votes or processes:
            leave_at(node.now + LEAVE_PATIENCE_S)
        return votes or processes

    def look(self) -> None:
        """To be called when the ring may have ended: nodes that are stopped together go together. One that waited for
        the next ring to hear of its processes would cost the others one more."""
        if self._go is not None and self._node.ring.state is not State.OPERATIONAL:
            self._go()

    def _dismiss_clients(self, reason: str) -> None:
        self.begun = True
        self._node.served = False
        for session in self._node.sessions:
            session.close(f"the daemon stops: {reason}")

    def end(self, reason: str, status: int, *, leave: bool) -> None:
        """It is over: clients are told, and an Exit effect follows, after a leave when the others have heard it."""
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
