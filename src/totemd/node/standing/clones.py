"""Decides which of two daemons with the same identity gives up."""

from collections.abc import Iterator
from math import inf
from typing import Final

from totemd.managed.witness_daemons import IN_CONTACT_S, MOVED_S
from totemd.naming import mention, say
from totemd.node.context import NodeContext
from totemd.node.nodelist.report import RingWarning
from totemd.node.standing.removal import GONE_S, RETIRE_HOST
from totemd.seal.messages import Run
from totemd.wire.witness import Result

TIE_MS: Final = 250
"""Smaller differences between two daemons' ages may come from the network's delay."""
PROOF_S: Final = 2 * IN_CONTACT_S
"""If the witness names another daemon for this long, that one runs. A dead one would have been forgotten."""
LASTING_S: Final = 3.0
"""How long another daemon with this node's id must be heard before it is reported."""

_DOUBT_S: Final = {Result.DUPLICATE: IN_CONTACT_S, Result.MOVED: MOVED_S}


def yields_to(own: Run, other: Run) -> bool:
    """Return whether `own` must give up.

    The disk that has come further wins. Between equal disks: the longer quorum, the longer uptime, the higher id.
    """
    if own.progress is not None and other.progress is not None:
        if own.progress.version != other.progress.version:
            return own.progress.version < other.progress.version
        if abs(own.progress.served_ms - other.progress.served_ms) > TIE_MS:
            return own.progress.served_ms < other.progress.served_ms
    if bool(own.quorate_ms) != bool(other.quorate_ms):
        return not own.quorate_ms
    for mine, theirs in ((own.quorate_ms, other.quorate_ms), (own.uptime_ms, other.uptime_ms)):
        if abs(mine - theirs) > TIE_MS:
            return mine < theirs
    return own.daemon < other.daemon


class Clones:
    """What this daemon knows about other daemons with its identity."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self.evidence = ""
        """How this daemon learned that it is the copy; empty if it has not. This lasts until the daemon ends."""
        self.doubted_until = -inf
        """The time until which the witness's word keeps this daemon out, although it may only have restarted."""
        self._doubted_since = inf
        self._twin = "", -inf, -inf
        """The address of another daemon with this node's id, and when it was first and last heard."""

    def compare(self, own: Run, other: Run, evidence: str) -> None:
        """Handle proof that the daemon `other` runs with this node's identity."""
        if own.daemon != other.daemon and yields_to(own, other):
            self.evidence = self.evidence or evidence

    def witness_says(self, result: Result | None) -> None:
        """Record the result of a request to the witness. None means no answer."""
        now = self._context.now
        self._doubted_since = min(self._doubted_since, now) if result is Result.DUPLICATE else inf
        if result is not None:
            self.doubted_until = now + _DOUBT_S.get(result, -inf)
        if now - self._doubted_since >= PROOF_S:
            self.evidence = self.evidence or "as the witness has reported"

    def heard(self, source: str, now: float) -> None:
        """Record an authentic datagram with this node's id from another daemon."""
        _, first, last = self._twin
        self._twin = source, first if now - last < GONE_S else now, now

    def warning(self) -> RingWarning:
        """Describe why this daemon has given up."""
        me = self._context.nodeid
        text = say(
            "another daemon already runs as {}, {}, so this host is a copy and stays out of the cluster until its"
            " daemon is restarted",
            mention(me),
            self.evidence,
        )
        return RingWarning("clone", (me,), text, f"on this host, {RETIRE_HOST}")

    def doubt(self) -> RingWarning:
        """Describe why this daemon waits."""
        me = self._context.nodeid
        text = say(
            "another daemon of {} was recently in contact with the witness, so this one waits, for up to {:g} s "
            "after that contact",
            mention(me),
            MOVED_S,
        )
        return RingWarning("clone", (me,), text, f"if this host is a copy, {RETIRE_HOST}")

    def warnings(self) -> Iterator[RingWarning]:
        """Yield a warning while a copy of this node is heard."""
        source, first, last = self._twin
        if last - first >= LASTING_S and self._context.now - last < GONE_S:
            text = f"a copy of this node runs at {source}"
            yield RingWarning("duplicate id", (self._context.nodeid,), text, f"on the copy, {RETIRE_HOST}")
