"""The state of one two-phase commit of a configuration change. It lasts no longer than the ring in which it starts."""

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
    """One run of the two-phase commit for a change to the cluster configuration.

    A rejection is committed too, in a run of its own. In that run, `change` is None and `refused` holds the proposal.

    - `firm`: the change cannot be rejected, because an earlier ring may already have committed it.
    - `voters`: the members that must write the decision to disk.
    - `unable`: the members whose disk write failed, with their errors.
    """

    number: int
    change: Change | None
    firm: bool
    deadline: float
    voters: tuple[NodeId, ...]
    refused: Change | None = None
    why: str = ""
    reasons: dict[NodeId, str] = field(default_factory=dict)
    """The error text from each node that rejected the configuration change, by node id.

    An attempt that commits a rejection inherits these from the failed attempt before it.
    """
    unable: dict[NodeId, str] = field(default_factory=dict)
    # A later ring might contain no node that knows of the rejection. That ring could still commit the change, if one of
    # its members has kept a copy.
    forgettable: bool = False
    """Whether the change's rejection could be forgotten, because too few members managed to write it to disk."""
    remembered: bool = False
    """Whether a copy of the proposal may remain on the disk of a member that reported a failed or slow write."""
    storing_since: float = inf
    """The start time of this node's pending disk write for this attempt; inf if there is none."""
    prepared: set[NodeId] = field(default_factory=set)
    answered: bool = False
    """Whether this node's reply to the proposal has been sent, or is about to be."""
    configuration: Configuration | None = None
    """The proposed configuration in parsed form. None if it is not parsed yet, or if it no longer lists this node."""
    key_ring: bytes | None = None
    decision_sent: bool = False

    @property
    def subject(self) -> Change:
        """The configuration change that this two-phase commit accepts or rejects."""
        subject = self.change if self.change is not None else self.refused
        assert subject is not None
        return subject
