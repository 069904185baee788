"""Assures the local file store (totemd-files) that the other nodes have not declared it failed.

With that assurance the store can safely extend its clients' locks, even while the ring is stalled (docs/locks.md, "Why
two holders never overlap").
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Final

from totemd.ids import NodeId
from totemd.ipc.native.access import FILES, LOCKS
from totemd.node.context import NodeContext
from totemd.services.cpg import Cpg
from totemd.services.cpg.events import CpgMember
from totemd.services.votequorum.electorate import configured_device_votes
from totemd.totem.core import State
from totemd.totem.ring import Ring

TICKS: Final = 4
"""Number of steps in which the daemon counts down the timeout for an unresponsive totemd-files process. If the
daemon itself stalls, only one step passes, so totemd-files is not blamed for the stall.
"""


class Presence:
    """Assures the local file store (totemd-files) that the other nodes have not declared it failed, so that it can
    extend its clients' locks.

    Each assurance carries a *term* number, which changes whenever the store may have been declared failed in between.
    """

    def __init__(self, context: NodeContext, ring: Ring, cpg: Cpg, votes: Callable[[], Mapping[NodeId, int]]) -> None:
        self._context = context
        self._ring = ring
        self._cpg = cpg
        self._votes = votes
        self._granted: tuple[NodeId, ...] = ()
        """The nodes that currently promise not to form a quorum without this node. Empty if their votes are not a
        majority.
        """
        self._last_term = 0
        self._terms: dict[int, int] = {}
        """A generation number ("term") for each local totemd-files process, by pid. It changes whenever the other
        nodes may have declared that process failed.
        """
        self._evict: dict[int, Callable[[], None]] = {}

    def grants_changed(self, granted: Collection[NodeId] | None) -> None:
        """Record which nodes promise not to form a quorum without this node; None means all members.

        If their votes are not a majority, the local file stores may be declared failed. Each then gets a new generation
        number (term), which tells it of the interruption.
        """
        leased = self._ring.core.detector.lease.members
        nodes = tuple(nodeid for nodeid in leased if granted is None or nodeid in granted)
        votes = self._votes()
        # The vote of a quorum device has no lease, so it may count for the other side.
        total = sum(votes.values()) + configured_device_votes(self._context.configuration.quorum)
        self._granted = nodes if 2 * sum(votes.get(nodeid, 0) for nodeid in nodes) > total else ()
        if not self._granted:
            self._terms = {pid: self._new_term() for pid in self._terms}

    def _new_term(self) -> int:
        self._last_term += 1
        return self._last_term

    def watch(self, pid: int, timeout_s: float, evict: Callable[[], None]) -> bool:
        """Start monitoring the file store with this process id: call `evict` if it does not call `confirm` within
        `timeout_s`. Return False if that process is already monitored."""
        if pid in self._terms:
            return False
        self._terms[pid], self._evict[pid] = self._new_term(), evict
        self._tick(pid, timeout_s, TICKS)
        return True

    def unwatch(self, pid: int) -> None:
        """Stop monitoring the liveness of a file store (totemd-files) whose connection has closed."""
        if self._terms.pop(pid, None) is not None:
            del self._evict[pid]
            self._context.timers.cancel(f"presence {pid}")

    def _tick(self, pid: int, timeout_s: float, left: int) -> None:
        context = self._context
        if left:
            again = partial(self._tick, pid, timeout_s, left - 1)
            context.timers.set(f"presence {pid}", context.now + timeout_s / TICKS, again)
            return
        context.log(
            "warning", "MAIN", f"totemd-files (pid {pid}) was unresponsive for {timeout_s:g} s; disconnecting it"
        )
        evict = self._evict[pid]
        self.unwatch(pid)
        evict()

    def confirm(self, pid: int, timeout_s: float) -> tuple[int, tuple[NodeId, ...]]:
        """Answer a keepalive from the local file store (totemd-files), and restart its liveness timeout.

        If the store cannot have been declared failed, return its generation number (term) and the nodes that promise
        not to form a quorum without this node. Otherwise return (0, ()).
        """
        if pid not in self._terms:
            return 0, ()
        self._tick(pid, timeout_s, TICKS)
        if not self._granted or self._context.stopping or not self._all_stores_defer(pid) or self._lacks_messages():
            return 0, ()
        return self._terms[pid], self._granted

    def _all_stores_defer(self, pid: int) -> bool:
        """Return whether every totemd-files process in the cluster, including `pid`, respects extended locks.

        Such a process lets no lock expire while the holder's own totemd-files is still a member. Older versions ignore
        that rule.
        """
        cpg = self._cpg
        stores = set(cpg.members(FILES))
        return CpgMember(self._context.nodeid, pid) in stores and stores.issubset(cpg.members(LOCKS))

    def _lacks_messages(self) -> bool:
        """Return whether this node has yet to receive messages that, according to the token, were sent.

        Locks must not be extended then: a missing message could announce an old version of totemd-files that ignores
        lock extensions.
        """
        core = self._ring.core
        recovering = core.membership.state is State.RECOVERY
        return (core.ordering.old_aru if recovering else core.ordering.aru) < core.detector.token_seq
