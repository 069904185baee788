"""Checks that no default read succeeds on a node whose quorum lease has ended.

The node itself may be frozen, so the others give the evidence: while a node has quorum in a ring, no node outside that
ring holds a lease. That also shows without leases if a node's own ring has too few votes.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass


@dataclass(frozen=True)
class Standing:
    """What the daemon of `node` said at some time between `began` and `ended`."""

    node: int
    began: float
    ended: float
    ring: object
    members: frozenset[int]
    quorate: bool
    has_votes: bool


@dataclass(frozen=True)
class DefaultRead:
    """A read without `stale` or `consistent`."""

    how: str
    node: int
    began: float
    ended: float
    succeeded: bool


@dataclass(frozen=True)
class Absence:
    """A period in which `node` certainly had no quorum."""

    node: int
    began: float
    ended: float
    evidence: str

    def covers(self, read: DefaultRead) -> bool:
        """Return whether all of `read` lies in this period."""
        return read.node == self.node and self.began < read.began and read.ended < self.ended


def absences(standings: Iterable[Standing], nodes: Collection[int], *, has_leases: bool) -> Iterator[Absence]:
    """Yield the periods between two equal reports of one node about one ring."""
    reports = defaultdict(list)
    for one in standings:
        if (one.quorate and has_leases) or not one.has_votes:
            reports[one.node, one.ring, one.quorate].append(one)
    for (reporter, ring, quorate), found in reports.items():
        began, ended = min(one.ended for one in found), max(one.began for one in found)
        if quorate:
            for node in set(nodes) - found[0].members:
                yield Absence(node, began, ended, f"node {reporter} had quorum without it in ring {ring}")
        else:
            yield Absence(reporter, began, ended, f"its ring {ring} had too few votes")


def judged(reads: Iterable[DefaultRead], periods: Collection[Absence]) -> Iterator[tuple[DefaultRead, Absence]]:
    """Yield each read that took place without quorum, with the evidence."""
    for read in reads:
        if period := next((period for period in periods if period.covers(read)), None):
            yield read, period


def violations(found: Iterable[tuple[DefaultRead, Absence]]) -> Iterator[str]:
    """Describe the first successful read of each node."""
    told = set()
    for read, period in found:
        if read.succeeded and read.node not in told:
            told.add(read.node)
            yield (
                f"reads need the lease: {read.how} succeeded on node {read.node} at {read.began:.6f}, "
                f"but from {period.began:.6f} to {period.ended:.6f} {period.evidence}"
            )
