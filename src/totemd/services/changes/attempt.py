"""The state of one attempt, within one ring, to decide on the next configuration version."""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.managed.change import Change

PATIENCE_S: Final = 10.0
"""Timeout for the members' replies to a proposed configuration change. The change is then rejected, unless an earlier
ring may already have committed it."""

SLOW_S: Final = 5.0
"""A member whose disk has not completed the write within this time reports that it cannot store the change."""


@dataclass(slots=True, eq=False)
class Attempt:
    """One round of voting on a proposed configuration change.

    If `change` is None, the members are agreeing to keep the current version, after the vote on the change `refused`
    failed. `firm` means that an earlier ring may already have committed the change. `voters` are the nodes that must
    store it on disk: the ring's members, except those `unable` to.
    """

    number: int
    change: Change | None
    firm: bool
    deadline: float
    voters: tuple[NodeId, ...]
    refused: Change | None = None
    why: str = ""
    reasons: dict[NodeId, str] = field(default_factory=dict)
    """Each rejecting node's reason for rejecting the change. When the members agree to keep the current version, these
    come from the failed vote before."""
    unable: dict[NodeId, str] = field(default_factory=dict)
    forgettable: bool = False
    """Whether too few nodes can store the rejection of a change for it to be final. The change could then come back in
    another ring, if a node outside this ring, or a member's disk, still has it."""
    remembered: bool = False
    """Whether a member that reported a failed or slow write may nevertheless have the proposed change on its disk."""
    storing_since: float = inf
    """When this node started writing the attempt to disk; inf if no write is pending."""
    prepared: set[NodeId] = field(default_factory=set)
    answered: bool = False
    """Whether this node has sent its vote on the change, or is about to."""
    configuration: Configuration | None = None
    """The proposed configuration as parsed on this node; None before it is parsed, or if it no longer lists this
    node."""
    key_ring: bytes | None = None
    decision_sent: bool = False

    @property
    def subject(self) -> Change:
        """The change that is being accepted or rejected."""
        subject = self.change if self.change is not None else self.refused
        assert subject is not None
        return subject
