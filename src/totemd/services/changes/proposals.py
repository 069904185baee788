"""The queue of configuration changes that local clients have requested and the cluster has not decided yet."""

from collections import deque
from dataclasses import dataclass, replace
from typing import Final

from totemd.managed.change import Change
from totemd.services.changes.api import Outcome, OutcomeDone

PROPOSALS_MAX: Final = 16
WAIT_S: Final = 10.0
"""How long a client's configuration change may wait to be proposed to the ring before the request fails."""

DECIDE_S: Final = 40.0
"""How long to wait for the decision on a proposed configuration change before reporting the outcome as unknown."""

CLIENT_DISCONNECTED: Final = "the requesting client has disconnected"


@dataclass(slots=True, eq=False)
class Proposal:
    """A configuration change that a local client has requested and that is not decided yet.

    - `on_its_way`: multicast, but not delivered yet.
    - `uncertain`: some node may have stored the change, so it can no longer be modified.
    - `elsewhere`: a node outside this ring may have stored it.
    """

    change: Change
    done: OutcomeDone
    deadline: float
    on_its_way: bool = False
    uncertain: bool = False
    elsewhere: bool = False
    # If true, this node does not propose the change again, and votes against it if it was already multicast.
    abandoned: bool = False
    """Whether the client that requested this configuration change has disconnected."""


class Proposals:
    """The queue of configuration changes requested by local clients. They are proposed to the ring one at a time."""

    def __init__(self) -> None:
        self._queue: deque[Proposal] = deque()

    def __bool__(self) -> bool:
        return bool(self._queue)

    @property
    def first(self) -> Proposal | None:
        """The oldest configuration change in the queue."""
        return self._queue[0] if self._queue else None

    def add(self, change: Change, done: OutcomeDone, now: float) -> None:
        """Queue a proposal, or reject it immediately if it is a duplicate or the queue is full."""
        if len(self._queue) >= PROPOSALS_MAX:
            done(Outcome(False, why="too many configuration changes are waiting; try again"))
        elif any(known.change.ident == change.ident for known in self._queue):
            done(Outcome(False, why="this change is already being decided"))
        else:
            self._queue.append(Proposal(change, done, now + WAIT_S))

    def drop(self, ident: bytes) -> None:
        """Cancel the configuration change with the id `ident`, because the requesting client has disconnected.

        An unsent change is removed from the queue at once; one that was already multicast is marked for rejection.
        """
        for proposal in list(self._queue):
            if proposal.change.ident == ident:
                proposal.abandoned = True
                if not (proposal.on_its_way or proposal.uncertain):
                    self.finish(proposal, Outcome(False, why=CLIENT_DISCONNECTED))

    def ring_changed(self) -> None:
        """Mark the outcome of all configuration changes in flight as unknown, because the membership has changed."""
        # The new ring recovers such a change only if some node has stored it.
        for proposal in self._queue:
            proposal.uncertain |= proposal.on_its_way
            proposal.on_its_way = False
            proposal.elsewhere = proposal.uncertain

    def finish(self, proposal: Proposal, outcome: Outcome) -> None:
        """Remove a configuration change from the queue, and report its outcome to the requesting client."""
        self._queue.remove(proposal)
        proposal.done(outcome)

    def settle(self, change: Change, outcome: Outcome, *, forgettable: bool = False, remembered: bool = False) -> None:
        """Tell the local client that requested a configuration change whether the cluster accepted it.

        Set `forgettable` if the change was rejected but too few nodes could write the rejection to disk. Set
        `remembered` if a member may still have the change on disk. With both, the outcome is reported as unknown.
        """
        for proposal in list(self._queue):
            if proposal.change.ident == change.ident:
                # If the rejection is lost, a later ring could commit a surviving copy of the change. So the outcome is
                # reported as unknown if a copy may exist, either on a member's disk or on a node of an earlier ring.
                undecided = forgettable and (remembered or proposal.elsewhere)
                self.finish(proposal, replace(outcome, undecided=undecided))

    def all(self) -> list[Proposal]:
        """Return all queued configuration changes, oldest first."""
        return list(self._queue)
