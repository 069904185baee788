"""The state of one two-phase commit of a configuration change. The attempt ends if a new ring forms."""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.managed.change import Change

# After the timeout the change is aborted, unless an earlier ring may already have committed it.
PREPARE_TIMEOUT_S: Final = 10.0
"""How long the members have to accept or reject a proposed configuration change."""

DISK_TIMEOUT_S: Final = 5.0
"""How long a member waits for its disk before it reports that it cannot store a configuration change."""


@dataclass(slots=True, eq=False)
class Attempt:
    """The state of one two-phase commit, in which the ring's members decide on a change to corosync.conf.

    - `firm`: true if the change must be accepted. It was interrupted by a ring change, and absent nodes may already
      have committed it.
    - `voters`: the members whose approval is required. Each saves its approval to disk before answering.
    - `unable`: the members whose disk write failed, with their errors.

    If the change is rejected, a second `Attempt` overwrites the saved approvals, so that no later ring resumes the
    change. In that attempt, `change` is None and `refused` holds the rejected change.
    """

    number: int
    change: Change | None
    firm: bool
    deadline: float
    voters: tuple[NodeId, ...]
    refused: Change | None = None
    why: str = ""
    reasons: dict[NodeId, str] = field(default_factory=dict)
    """The error text of each node that voted against the proposed change to corosync.conf, by node id.

    A rejection is stored on all members by a second two-phase commit. The texts are copied to that commit's `Attempt`.
    """
    unable: dict[NodeId, str] = field(default_factory=dict)
    # A later ring might contain no node that knows of the rejection. That ring could still commit the change, if one of
    # its members has kept a copy.
    forgettable: bool = False
    """Whether the members rejected a change to corosync.conf, but too few could write that decision to disk.

    Such a rejection is not final, because a later ring may not know of it.
    """
    remembered: bool = False
    """Whether a member may have the proposed corosync.conf change on disk, although it reported a failed or slow write.

    If so, a later ring could find the change there and resume it.
    """
    storing_since: float = inf
    """When this node began writing its vote on the corosync.conf change to disk; inf if no such write is pending."""
    prepared: set[NodeId] = field(default_factory=set)
    answered: bool = False
    """Whether this node has multicast its vote on the proposed change to corosync.conf, or is about to."""
    configuration: Configuration | None = None
    """The proposed configuration in parsed form. None if it is not parsed yet, or if it no longer lists this node."""
    removes_this_node: bool = False
    key_ring: bytes | None = None
    decision_sent: bool = False

    @property
    def subject(self) -> Change:
        """The configuration change that this two-phase commit accepts or rejects."""
        subject = self.change if self.change is not None else self.refused
        assert subject is not None
        return subject
