"""The state of one two-phase commit of a configuration change. It lasts no longer than the ring in which it starts."""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.managed.change import Change

PREPARE_TIMEOUT_S: Final = 10.0
"""Timeout for the members' replies to a proposed configuration change. The change is then rejected, unless an earlier
ring may already have committed it."""

DISK_TIMEOUT_S: Final = 5.0
"""A member whose disk has not completed the write within this time reports that it cannot store the change."""


@dataclass(slots=True, eq=False)
class Attempt:
    """One two-phase commit of a proposed configuration change, or of its rejection.

    - `change`: the proposal; None if the members are committing the rejection of the proposal `refused`.
    - `firm`: whether an earlier ring may already have committed the change.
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
    """The nodes that rejected the configuration change, each with its reason. Kept while the rejection is committed."""
    unable: dict[NodeId, str] = field(default_factory=dict)
    forgettable: bool = False
    """Whether too few nodes could write the rejection of a configuration change to disk to make it final.

    A later ring may then still commit the change, if any node has kept it.
    """
    remembered: bool = False
    """Whether a member that reported a failed or slow write may nevertheless have the proposed change on its disk."""
    storing_since: float = inf
    """When this node started writing its vote on the configuration change to disk; inf if no write is pending."""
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
