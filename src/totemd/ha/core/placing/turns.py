"""Decides how long a runner leaves a free service to other nodes: to the planned one, and to its former owner."""

from math import inf
from typing import Final

from totemd.ids import NodeId
from totemd.ownership.rules import LeaseState

PATIENCE_S: Final = 5.0
"""A planned node is passed over once no service at all has been claimed for this long."""
STALLED_PATIENCE_S: Final = 30.0
"""The same while this runner's own claims do not get through, so that the others are probably not to blame."""
RETURN_S: Final = 10.0
"""A cold start is over when no further node or runner has appeared for this long."""
RETURN_MAX_S: Final = 60.0


class Turns:
    """Only the planned node claims a service. This finds the nodes that the plan must do without."""

    def __init__(self, nodeid: NodeId) -> None:
        self._nodeid = nodeid
        self.claimable: dict[str, NodeId] = {}
        """The services that this node could claim now, each with its planned node."""
        self.passed_over = frozenset[NodeId]()
        self.due_at = inf
        self._late = set[NodeId]()
        self._awaited_since: dict[NodeId, float] = {}
        self._claimed = set[str]()
        """What has counted as progress, so that a service that keeps moving cannot hold up the others."""
        self._has_new_service = False

    def offer(self, name: str, chosen: NodeId, *, is_planned: bool) -> None:
        """Take note that this node could claim a service. `is_planned` is False if the files do not show it as free."""
        self._has_new_service |= not is_planned and name not in self.claimable
        self.claimable[name] = chosen

    def withdraw(self, name: str) -> None:
        """Take note that it cannot, usually because a claim has succeeded."""
        was_claimable = self.claimable.pop(name, None) is not None
        if was_claimable and name not in self._claimed:
            self._claimed.add(name)
            self._awaited_since.clear()

    def step(self, lease: LeaseState, now: float) -> bool:
        """Update `passed_over` and `due_at`. Return whether a new plan is needed."""
        planned = set(self.claimable.values()) if lease.quorate else set()
        if not planned:
            self._late.clear()
            self._claimed.clear()
        patience_s = STALLED_PATIENCE_S if self._nodeid in planned else PATIENCE_S
        awaited = planned - self._late - {self._nodeid}
        self._awaited_since = {nodeid: self._awaited_since.get(nodeid, now) for nodeid in awaited}
        self.due_at = inf
        for nodeid, since in self._awaited_since.items():
            if now >= since + patience_s:
                self._late.add(nodeid)
            else:
                self.due_at = min(self.due_at, since + patience_s)
        passed_over = frozenset(self._late.union(lease.without_store) - {self._nodeid})
        needs_plan = self._has_new_service or passed_over != self.passed_over
        self.passed_over = passed_over
        self._has_new_service = False
        return needs_plan


class ColdStart:
    """The time after a runner's start in which other hosts may still be booting.

    It is counted from the last arrival, so it ends at about the same moment on all nodes.
    """

    def __init__(self) -> None:
        self._lease = LeaseState()
        self._members = set[NodeId]()
        self._runners = set[NodeId]()
        self._quiet_at = inf
        self._limit_at = inf

    def step(self, lease: LeaseState, now: float) -> None:
        self._lease = lease
        if lease.present is None or now >= self._quiet_at:
            return
        if not (self._members.issuperset(lease.members) and self._runners.issuperset(lease.present.values())):
            self._members.update(lease.members)
            self._runners.update(lease.present.values())
            self._limit_at = min(self._limit_at, now + RETURN_MAX_S)
            self._quiet_at = min(self._limit_at, now + RETURN_S)

    def awaits_until(self, nodeid: NodeId) -> float:
        """Return until when to wait for the report of a former owner."""
        present = self._lease.present
        has_runner = nodeid in (self._runners if present is None else present.values())
        is_examining = has_runner and nodeid not in self._lease.without_store
        return self._limit_at if is_examining else self._quiet_at
