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
    """A local client's request to change corosync.conf, which the cluster has yet to accept or reject.

    - `on_its_way`: this node has multicast the change, and the ring has not delivered it yet.
    - `uncertain`: some node may have saved the change, so this node can no longer alter or simply discard it.
    - `elsewhere`: a stronger form of `uncertain`. The ring has changed since the multicast, so even a node that is now
      unreachable may have saved the change.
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
        """Queue a change to corosync.conf. The callback `done` gets the outcome.

        The change is rejected at once if it is a duplicate or the queue is full.
        """
        if len(self._queue) >= PROPOSALS_MAX:
            done(Outcome(False, why="too many configuration changes are waiting; try again"))
        elif any(known.change.ident == change.ident for known in self._queue):
            done(Outcome(False, why="this configuration change was already submitted and is still pending"))
        else:
            self._queue.append(Proposal(change, done, now + WAIT_S))

    def drop(self, ident: bytes) -> None:
        """Cancel the proposed corosync.conf change `ident`, because the client that requested it has disconnected.

        A change that has not been multicast yet is removed from the queue. If it has been multicast, this node will
        vote against it.
        """
        for proposal in list(self._queue):
            if proposal.change.ident == ident:
                proposal.abandoned = True
                if not (proposal.on_its_way or proposal.uncertain):
                    self.finish(proposal, Outcome(False, why=CLIENT_DISCONNECTED))

    def ring_changed(self) -> None:
        """After a membership change, mark the outcome of each corosync.conf change already sent as unknown.

        Such a change could still be committed, because a node that has left the ring may have saved it.
        """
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
        """Report the outcome of a corosync.conf change to the local client that requested it, if any.

        A rejected change is reported as "undecided" if a later ring could still commit it. That requires both of the
        following:

        - Too few nodes have saved the rejection. The caller indicates this with `forgettable`.
        - The change may still be on some node's disk. The caller sets `remembered` if that applies to a current member;
          this method checks for former members.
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
