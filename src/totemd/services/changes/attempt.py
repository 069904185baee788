"""One attempt in a ring to decide on the successor of the committed version, and what the members say of it."""

from dataclasses import dataclass, field
from math import inf
from typing import Final

from totemd.config.model import Configuration
from totemd.ids import NodeId
from totemd.managed.change import Change

PATIENCE_S: Final = 10.0
"""After so long without all answers a change that can still be refused is."""

SLOW_S: Final = 5.0
"""A disk that has not answered for so long cannot store it, as far as the others are concerned."""


@dataclass(slots=True, eq=False)
class Attempt:
    """`change` None: that nothing follows, after the attempt of `refused` failed. `firm`: it may be decided already.
    `voters` are those who have to make it durable: the ring's members but for those who are `unable` to."""

    number: int
    change: Change | None
    firm: bool
    deadline: float
    voters: tuple[NodeId, ...]
    refused: Change | None = None
    why: str = ""
    reasons: dict[NodeId, str] = field(default_factory=dict)
    """Of those who refused: for `change`, or of the attempt that failed before."""
    unable: dict[NodeId, str] = field(default_factory=dict)
    forgettable: bool = False
    """Of an attempt of nothing: too few know of it to exclude that the change comes back in another ring, if somebody
    outside this one, or a member's disk, may have it."""
    remembered: bool = False
    """A member's disk may have it."""
    storing_since: float = inf
    """Since when this node's disk has been asked to store it."""
    prepared: set[NodeId] = field(default_factory=set)
    answered: bool = False
    """This node has said what it thinks, or is about to."""
    configuration: Configuration | None = None
    """What the change means here; None as well if this node is no longer in the nodelist."""
    key_ring: bytes | None = None
    decision_sent: bool = False

    @property
    def subject(self) -> Change:
        """The change that this is about."""
        subject = self.change if self.change is not None else self.refused
        assert subject is not None
        return subject
