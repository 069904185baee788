"""Tells the local totemd-files (the server for shared files and locks) when it may renew locks on its own.

Renewing a lock normally takes a multicast, which is impossible while the ring is stalled. The multicast is unnecessary
as long as no other node can have declared the process dead and expired its locks. This module tracks whether that still
holds (protocol/20-files.md, "Why two holders of a lock never overlap").
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial
from typing import Final

from totemd.config.model import WITNESS_EXPECTED_VOTES
from totemd.ids import NodeId
from totemd.ipc.native.access import FILES
from totemd.node.context import NodeContext
from totemd.services.cpg import Cpg
from totemd.services.cpg.events import CpgMember
from totemd.services.votequorum.electorate import configured_device_votes
from totemd.totem.ring import Ring

# However long the daemon itself stalls, only one step passes. So its own stall does not use up the timeout.
TICKS: Final = 4
"""The number of steps in a client's keepalive timeout. A stall of the daemon itself uses up only one step."""


def expect_keepalive(
    context: NodeContext, timer: str, timeout_s: float, expired: Callable[[], None], ticks: int = TICKS
) -> None:
    """Start or restart a client's keepalive timer, which calls `expired` after `timeout_s` seconds.

    The timeout is counted down in short steps, of which `ticks` remain. A stall of the daemon itself therefore costs
    the client only one step, however long the stall lasts.
    """
    action = expired if ticks == 1 else partial(expect_keepalive, context, timer, timeout_s, expired, ticks - 1)
    context.timers.set(timer, context.now + timeout_s / TICKS, action)


class Presence:
    """Monitors the local file store (totemd-files), and tells it whether the cluster still counts it as alive."""

    # The store needs this to extend its clients' locks. Each confirmation carries a term number, which changes whenever
    # the store may have been declared failed since the previous one.

    def __init__(self, context: NodeContext, ring: Ring, cpg: Cpg, votes: Callable[[], Mapping[NodeId, int]]) -> None:
        self._context = context
        self._ring = ring
        self._cpg = cpg
        self._votes = votes
        # Left empty if their votes are not a majority, because the remaining nodes might then reach quorum anyway.
        self._granted: tuple[NodeId, ...] = ()
        """The members that currently grant this node a quorum lease.

        A lease is a member's time-limited promise not to help form a quorum that excludes this node.
        """
        self.lapses = 0
        """A counter that increases whenever this node cannot rule out that the others form a quorum without it."""
        self._witness_holder: NodeId = 0
        self._members: Collection[NodeId] = ()
        self._last_term = 0
        self._terms: dict[int, int] = {}
        """A generation number (term) for each local file system daemon (totemd-files), by pid.

        It changes whenever other nodes might have declared the process dead, as after a loss of quorum. An unchanged
        number proves to the process that this has not happened.
        """
        self._evict: dict[int, Callable[[], None]] = {}

    def witness_changed(self, holder: NodeId, granted: Collection[NodeId] | None) -> None:
        """Record that node `holder` now has the witness's tie-breaking vote (0 for no node), and recheck quorum.

        The check counts the votes of `granted`: the members that have recently confirmed being in this node's ring.
        None means all members.
        """
        self._witness_holder = holder
        self.grants_changed(granted)

    def grants_changed(self, granted: Collection[NodeId] | None) -> None:
        """Record which members currently promise not to form a quorum without this node.

        `granted` holds their ids. None means all members.
        """
        # Without promises from a majority, the other nodes may declare the local file stores failed. Each store then
        # gets a new term number, from which it learns of that risk.
        leased = self._ring.core.detector.lease.members
        nodes = tuple(nodeid for nodeid in leased if granted is None or nodeid in granted)
        self._granted = nodes if self._is_majority(nodes, self._witness_holder) and not self._context.barred else ()
        if not self._granted:
            self._lapse()

    def ring_formed(self, members: Collection[NodeId], joined: Collection[NodeId]) -> None:
        """Begin new terms unless a majority has stayed with this node. A clock that stood still hides a lapse."""
        # A member that has had a ring without this node may have taken the witness's vote there.
        has_returned = any(nodeid in self._members for nodeid in joined)
        self._members = members
        stayed = [nodeid for nodeid in members if nodeid not in joined]
        if not self._is_majority(stayed, 0 if has_returned else self._witness_holder):
            self._lapse()

    def _is_majority(self, nodes: Collection[NodeId], witness_holder: NodeId) -> bool:
        votes = self._votes()
        # The vote of a quorum device has no lease, so it may count for the other side.
        total = sum(votes.values()) + configured_device_votes(self._context.configuration.quorum)
        present = sum(votes.get(nodeid, 0) for nodeid in nodes)
        if self._context.configuration.quorum.witness is not None:
            present, total = present + (witness_holder in nodes), WITNESS_EXPECTED_VOTES
        return 2 * present > total

    def _lapse(self) -> None:
        self.lapses += 1
        self._terms = {pid: self._new_term() for pid in self._terms}

    def holds_lease(self) -> bool:
        """Return whether this node is sure that the other nodes cannot currently form a quorum without it.

        A member can promise, for a limited time, not to form such a quorum. That promise is called a lease. This node
        is sure if it holds leases from members that together have a majority of the votes.
        """
        # The configured votes may have changed since the last change of the leases.
        self.grants_changed(self._ring.core.detector.counted)
        return bool(self._granted)

    def paused(self) -> dict[NodeId, float]:
        """Return the nodes that have left the ring during an announced pause, with its remaining seconds."""
        left = self._ring.core.detector.paused(self._context.now)
        return {nodeid: left_s for nodeid, left_s in left.items() if nodeid not in self._members}

    def stepping_out(self) -> list[NodeId]:
        """Return the nodes in an announced pause that lets the ring go on without them."""
        detector = self._ring.core.detector
        return [nodeid for nodeid in detector.paused(self._context.now) if not detector.announced[nodeid][1]]

    def _new_term(self) -> int:
        self._last_term += 1
        return self._last_term

    def watch(self, pid: int, timeout_s: float, evict: Callable[[], None]) -> bool:
        """Start monitoring the totemd-files process `pid`. Return False if it is already being monitored.

        If the process sends no keepalive for `timeout_s`, call `evict` to disconnect it.
        """
        if pid in self._terms:
            return False
        self._terms[pid], self._evict[pid] = self._new_term(), evict
        self._expect_keepalive(pid, timeout_s)
        return True

    def unwatch(self, pid: int) -> None:
        """Stop expecting keepalives from the totemd-files process `pid`, whose connection has closed."""
        if self._terms.pop(pid, None) is not None:
            del self._evict[pid]
            self._context.timers.cancel(f"presence {pid}")

    def _expect_keepalive(self, pid: int, timeout_s: float) -> None:
        expect_keepalive(self._context, f"presence {pid}", timeout_s, partial(self._expired, pid, timeout_s))

    def _expired(self, pid: int, timeout_s: float) -> None:
        self._context.log(
            "warning", "MAIN", f"totemd-files (pid {pid}) was unresponsive for {timeout_s:g} s; disconnecting it"
        )
        evict = self._evict[pid]
        self.unwatch(pid)
        evict()

    def confirm(self, pid: int, timeout_s: float) -> tuple[int, tuple[NodeId, ...]]:
        """Handle a keepalive from totemd-files, and tell that process whether it may renew locks on its own.

        It may do so while other nodes cannot declare it dead and expire its locks. In that case, return (term, nodes):

        - term: a number that changes whenever this guarantee was interrupted.
        - nodes: the members that provide the guarantee, by promising not to form a quorum without this node.

        Otherwise return (0, ()); the process must then send its renewals through the ring.
        """
        # The keepalive also restarts the process's liveness timeout.
        if pid not in self._terms:
            return 0, ()
        self._expect_keepalive(pid, timeout_s)
        # The other stores let no lock expire while the holder's own store is a member of their group.
        is_member = CpgMember(self._context.nodeid, pid) in self._cpg.members(FILES)
        if not self._granted or self._context.stopping or not is_member:
            return 0, ()
        return self._terms[pid], self._granted
