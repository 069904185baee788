"""Confirms to the local file store (totemd-files) that the cluster cannot have declared it failed (docs/locks.md,
"Why two holders never overlap"). The store extends its clients' locks on that basis, also while the ring is stalled.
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
"""Number of consecutive timers into which the liveness timeout of totemd-files is split. A stall of the daemon itself
then uses up only one of them, not the whole timeout."""


class Presence:
    """Confirms to the local file store (totemd-files) that the cluster still counts it as present, so that it can
    extend its clients' locks. Implements `PresencePort`.

    A *term* is a numbered period in which a store has been present without a break.
    """

    def __init__(self, context: NodeContext, ring: Ring, cpg: Cpg, votes: Callable[[], Mapping[NodeId, int]]) -> None:
        self._context = context
        self._ring = ring
        self._cpg = cpg
        self._votes = votes
        self._granted: tuple[NodeId, ...] = ()
        """The nodes that currently grant this node a quorum lease; empty unless they hold a majority of all votes."""
        self._last_term = 0
        self._terms: dict[int, int] = {}
        """The current term (number of the period of unbroken presence) of each watched file store, by process id."""
        self._evict: dict[int, Callable[[], None]] = {}

    def grants_changed(self, granted: Collection[NodeId] | None) -> None:
        """Record which nodes grant this node a quorum lease; None means all members. If they lack a majority of the
        votes, every local file store's period of unbroken presence (its term) ends."""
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
        """Confirm that the cluster still counts a file store as present, and restart the store's liveness timeout.

        Return its term (the number of its period of unbroken presence) and the nodes that grant this node a quorum
        lease. Return 0 and no nodes if its presence cannot be confirmed now.
        """
        if pid not in self._terms:
            return 0, ()
        self._tick(pid, timeout_s, TICKS)
        if not self._granted or self._context.stopping or not self._all_stores_defer(pid) or self._lacks_messages():
            return 0, ()
        return self._terms[pid], self._granted

    def _all_stores_defer(self, pid: int) -> bool:
        """Return whether all file stores in the cluster, including the one with `pid`, support lock extension: they
        let no lock expire while its holder's store is still a member. Older versions do not.
        """
        cpg = self._cpg
        stores = set(cpg.members(FILES))
        return CpgMember(self._context.nodeid, pid) in stores and stores.issubset(cpg.members(LOCKS))

    def _lacks_messages(self) -> bool:
        """Return whether messages that the token has announced are still missing here. A missing one could be the group
        join of an older file store that does not respect extended locks."""
        core = self._ring.core
        recovering = core.membership.state is State.RECOVERY
        return (core.ordering.old_aru if recovering else core.ordering.aru) < core.detector.token_seq
