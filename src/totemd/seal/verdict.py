"""The result of checking a peer's credentials: admitted, or rejected with a reason.

See protocol/, chapter "Sealed datagrams", section "Admission".
"""

from enum import StrEnum
from typing import Final

from totemd.record import record


class Reason(StrEnum):
    """The reason why a node is rejected. The values appear in logs, status and counters."""

    UNLISTED = "unlisted"
    """The nodelist has no such node."""
    REMOVED = "removed"
    """The node was permanently removed from the cluster."""
    WRONG_IDENTITY = "wrong-identity"
    """The node uses an id that the nodelist assigns to another host."""
    DUPLICATE = "duplicate"
    """A live node with this id is already admitted."""
    STALE = "stale"
    """The node's configuration is older than ours."""
    NEWER = "newer"
    """The node's configuration is newer than ours."""
    CONFLICT = "conflict"
    """The node's configuration has the same version as ours but different content."""
    OTHER_CLUSTER = "other-cluster"
    FEATURES = "features"
    """The node lacks a feature that the cluster uses, or vice versa."""

    @property
    def code(self) -> int:
        """The code for this reason on the wire."""
        return _CODES[self]

    @property
    def may_catch_up(self) -> bool:
        """Whether the peer was rejected for a config_version mismatch, which a configuration download can fix."""
        # Such a peer may still exchange configuration updates with this node.
        return self in (Reason.STALE, Reason.NEWER)


_CODES: Final[dict[Reason, int]] = {reason: number for number, reason in enumerate(Reason, 1)}
REASON_OF_CODE: Final[dict[int, Reason]] = {number: reason for reason, number in _CODES.items()}


@record
class Verdict:
    """The decision to admit or reject a peer. `reason` is None if the peer is admitted.

    For a rejection, `text` briefly states the problem, and `remedy` says what to do. `text` describes the rejected
    node and starts with a verb, as in "is not in the nodelist".
    """

    reason: Reason | None
    text: str = ""
    remedy: str = ""
    evidence: bytes = b""
    """What the rejected node needs in order to check the verdict and act on it. The format depends on `reason`."""

    @property
    def admitted(self) -> bool:
        """Whether the node may take part in the ring."""
        return self.reason is None


ADMITTED: Final = Verdict(None)


def refused(reason: Reason, text: str, remedy: str, evidence: bytes = b"") -> Verdict:
    """Return the result of a failed check of a peer's credentials.

    `text` describes the problem, and `remedy` tells the operator how to fix it.
    """
    return Verdict(reason, text, remedy, evidence)
