"""Checks, after a simulation has settled, that the failure timeout which the nodes report is in force."""

from typing import Any, Final, cast

from simulator.cluster import Cluster
from simulator.incarnation import Incarnation
from totemd.ids import NodeId

AGREE_S: Final = 3.0
"""How long a changed timeout may take to come into force in a ring without faults."""
SURVIVED_SHARE: Final = 0.6
"""The part of the reported timeout for which the short outage lasts. The rest allows for a slow network."""
BLAME_TIMEOUTS: Final = 15
"""For this many failure timeouts, a stall counts against the node that was blamed for it."""
NOTICE_S: Final = 0.5
"""The time beyond the reported failover time, by which the members must have given up a node that is cut off."""


def check_agreed(world: Cluster) -> None:
    """Check that all members use the longest of the timeouts that they report as their own."""

    def agree() -> bool:
        reports = [_report(life) for life in world.living]
        own = [report["seconds"] for report in reports]
        expected = max(own, default=0) if all(own) else None
        return all(report["ring_seconds"] == expected and not report["pending"] for report in reports)

    if not agree() and not world.run_until(world.now + AGREE_S, agree):
        reports = {life.nodeid: _report(life) for life in world.living}
        _violated(world, f"the ring does not use the longest of its members' failure timeouts: {reports}")


def check_by_outages(world: Cluster, nodeid: NodeId) -> None:
    """Cut a node off twice. The ring must outlast the short outage, and end the long one in the reported time."""
    others = [life for life in world.living if life.nodeid != nodeid]
    if len(others) in (0, len(world.living)) or not (timeout_s := _report(others[0])["ring_seconds"]):
        return
    if any(life.node.ring.core.detector.marks.get(nodeid) for life in others):
        # Only a single outage is harmless: a node that has stalled the ring before may be evicted for one more.
        world.run_until(world.now + BLAME_TIMEOUTS * timeout_s)
    # A node may still wait for a withheld vote, so only a loss of quorum counts.
    quorate = [life for life in world.living if life.node.has_quorum]
    before = _standing(world, quorate)
    _cut_off(world, nodeid)
    world.run_until(world.now + SURVIVED_SHARE * timeout_s)
    during = _standing(world, quorate)
    _reconnect(world)
    world.run_until(world.now + timeout_s)
    if not before == during == _standing(world, quorate):
        _violated(world, f"a failure timeout of {timeout_s:g} s is reported, but a shorter outage had an effect")
        return
    rings = [life.node.ring.ring for life in others]
    failover_s = max(_report(life)["failover_seconds"] for life in others)
    _cut_off(world, nodeid)

    def has_failed_over() -> bool:
        return rings != [life.node.ring.ring for life in others]

    if not world.run_until(world.now + failover_s + timeout_s / 2 + NOTICE_S, has_failed_over):
        _violated(world, f"a failover time of {failover_s:g} s is reported, but node {nodeid} was waited for longer")
    _reconnect(world)


def _report(life: Incarnation) -> dict[str, Any]:
    return cast(dict[str, Any], life.node.status()["failure_timeout"])


def _standing(world: Cluster, quorate: list[Incarnation]) -> list[object]:
    rings = [(life.node.ring.ring, life.node.ring.state) for life in world.living]
    return [*rings, all(life.node.has_quorum for life in quorate)]


def _cut_off(world: Cluster, nodeid: NodeId) -> None:
    pairs = frozenset(pair for other in world.hosts if other != nodeid for pair in ((nodeid, other), (other, nodeid)))
    _block(world, pairs)


def _reconnect(world: Cluster) -> None:
    _block(world, frozenset())


def _block(world: Cluster, pairs: frozenset[tuple[NodeId, NodeId]]) -> None:
    for network in world.networks:
        network.blocked = pairs
    if world.links is not None:
        world.links.changed()


def _violated(world: Cluster, text: str) -> None:
    world.violated("reported timeout", "LATE-29", text)
