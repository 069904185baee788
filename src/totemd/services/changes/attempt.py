"""The state of one attempt, within one ring, to decide on the next configuration version."""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.managed.change import Change

PATIENCE_S: Final = 10.0
"""Timeout for the members' replies, after which a change is rejected unless it is firm."""

SLOW_S: Final = 5.0
"""A member whose disk has not completed the write within this time reports that it cannot store the change."""


@dataclass(slots=True, eq=False)
class Attempt:
    """One attempt to decide on a change.

    If `change` is None, the attempt decides that no change follows, after the attempt for `refused` failed. `firm`
    means that the change may already have been decided. `voters` are the nodes that must make it durable: the ring's
    members, except those `unable` to store it.
    """

    number: int
    change: Change | None
    firm: bool
    deadline: float
    voters: tuple[NodeId, ...]
    refused: Change | None = None
    why: str = ""
    reasons: dict[NodeId, str] = field(default_factory=dict)
    """The rejecting nodes' reasons: for `change`, or from the failed attempt before this one."""
    unable: dict[NodeId, str] = field(default_factory=dict)
    forgettable: bool = False
    """For a no-change attempt: too few nodes store the rejection, so the change could return in another ring if a node
    outside this ring, or a member's disk, still has it."""
    remembered: bool = False
    """Whether a member's disk may hold the change."""
    storing_since: float = inf
    """When this node started writing the attempt to disk; inf if no write is pending."""
    prepared: set[NodeId] = field(default_factory=set)
    answered: bool = False
    """Whether this node has replied, or is about to."""
    configuration: Configuration | None = None
    """The change's configuration as parsed on this node; also None if this node is no longer listed."""
    key_ring: bytes | None = None
    decision_sent: bool = False

    @property
    def subject(self) -> Change:
        """The change that is being accepted or rejected."""
        subject = self.change if self.change is not None else self.refused
        assert subject is not None
        return subject
