"""How far the installed ring has got in changing its failure timeout ([LEASE-13])."""

from math import inf

from totemd.ids import NodeId


class Agreement:
    """A member's state in the rounds that `timeout_change.py` runs."""

    def __init__(self) -> None:
        self.round = 0
        """How often the longest of the members' timeouts has changed in this ring."""
        self.unready: set[NodeId] = set()
        """The members that have yet to say that they are ready in this round."""
        self.promised_s = 0.0
        """The failure timeout from which the length of this node's promises by token follows."""
        self.agreed_at = inf
        """When all members were ready for a longer timeout; inf unless that timeout is still to come into force."""
        self.longer_until = -inf
        """Until then, promises that this node has made under an earlier, longer timeout may last."""

    @property
    def is_open(self) -> bool:
        """Whether a change has begun and is not complete on this node."""
        return bool(self.unready) or self.agreed_at != inf

    def begin_ring(self) -> None:
        """Drop any open change. The commit token has brought every member's timeout."""
        self.round = 0
        self.unready = set()
        self.agreed_at = inf
