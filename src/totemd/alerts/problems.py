"""Selects the failed health checks to alert on, leaving out failures that are only symptoms of another failure."""

from collections.abc import Collection, Sequence
from typing import Final

from totemd.client.records import Node, Status
from totemd.diagnosis.absences import absent_nodes
from totemd.diagnosis.explanation import Positions, is_consequence
from totemd.diagnosis.finding import Finding, Severity
from totemd.diagnosis.health.registry import concerns
from totemd.ids import NodeId
from totemd.record import record, replace

type Key = tuple[str, NodeId]
"""Identifies a problem as (kind, id of the affected node). Node id 0 means the whole cluster.

The kind is usually the id of the failed health check, with two exceptions:

- For the checks listed in `DIAGNOSED`, it is the diagnosed cause.
- For a problem of the highly available service NAME, it is "CHECK/NAME".

Keys are stored across restarts and upgrades.
"""

# A missing node has the kind "absent" whatever the cause, so that a revised diagnosis does not count as a new problem.
ABSENT: Final = "absent"
QUORUM: Final = ("quorum", 0)

LOCAL: Final = "local:"
"""The name prefix for problems that other nodes may not see. The affected node sends such alerts itself."""

DIAGNOSED: Final = (
    "quorum",
    "members",
    "state_disk",
    "configuration_file",
    "links",
    "daemon_warnings",
    "ring_stability",
)
"""The health checks that report problems diagnosed by the daemon itself.

Their problems are tracked by cause, because one node can fail such a check for several independent reasons.
"""

_LOCAL_CHECKS: Final = ("daemon", "files_store", "slow_clients", "witness")
_CLUSTER_CHECKS: Final = ("ring_progress", "files_writable")
"""The health checks whose failure counts as one cluster-wide problem, regardless of which nodes are suspected."""


@record
class Problem:
    """A diagnosed problem to alert on.

    `keys` identifies the problem, to avoid duplicate alerts. It has one (kind of problem, node id) pair for each
    affected node.
    """

    what: Finding
    keys: frozenset[Key]


def is_local(keys: Collection[Key]) -> bool:
    """Return whether any of the problems that `keys` identify may be visible only on this node.

    This node must send the alert for such a problem itself.
    """
    return any(kind.startswith(LOCAL) for kind, _ in keys)


def check_of(key: Key) -> str:
    """Return the kind of problem, such as "quorum" or "absent", from an alert's deduplication key."""
    return key[0].removeprefix(LOCAL).partition("/")[0]


def inhibited(results: Sequence[Finding], *, is_paused: bool) -> list[Finding]:
    """Return the failures that raise no alert, because another alert or `totemctl node pause` accounts for them."""
    failed = [each for each in results if each.failed]
    expected = {"files_writable", "files_replicas"} if is_paused else set()
    if is_paused or any(each.check == "quorum" for each in failed):
        expected |= {"ring_progress", "quorum_device", "witness"}
    places = Positions(failed)
    return [each for each in failed if each.check in expected or _is_covered(each, places)]


def _is_covered(finding: Finding, failed: Positions) -> bool:
    # The alert for a mere warning may come late, and must not stand in for a critical consequence.
    cause = finding.caused_by
    if cause is None or cause not in failed:
        return False
    is_minor = finding.severity is Severity.WARNING
    return is_consequence(finding) and (is_minor or cause.severity is Severity.CRITICAL)


def problems(
    status: Status, nodes: Sequence[Node], results: Sequence[Finding], paused: Collection[NodeId]
) -> list[Problem]:
    """Convert failed health checks to problems to alert on, ignoring nodes that have announced a pause."""
    me, absent, found = status.nodeid, absent_nodes(status, nodes), list[Problem]()
    for result in (each for each in concerns(results) if each.failed):
        if result.check in ("slow_clients", "witness") and result.nodes and me not in result.nodes:
            # That node raises the alert itself.
            continue
        what = replace(result, nodes=(me,)) if result.check in _LOCAL_CHECKS else result
        kind = f"{what.check}/{what.service}" if what.service else what.check
        if keys := frozenset(key for key in _keys(kind, what, me, absent) if key[1] not in paused):
            found.append(Problem(what, keys))
    return found


def _keys(check: str, what: Finding, me: NodeId, absent: Collection[NodeId]) -> set[Key]:
    if check in _LOCAL_CHECKS:
        return {(LOCAL + check, me)}
    if check == "daemon_warnings" and what.nodes == (me,):
        return {(LOCAL + what.cause, me)}
    if check in _CLUSTER_CHECKS:
        return {(check, 0)}
    if check not in DIAGNOSED:
        # The alert for a node's absence covers its replica too.
        return {(check, nodeid) for nodeid in what.nodes or (0,) if nodeid not in absent}
    # The explanation for an isolated node names that node, but the absent nodes are all the others.
    about = absent if me in what.nodes and what.cause in ("isolated", "key", "excluded") else what.nodes
    keys = {(ABSENT if nodeid in absent else what.cause, nodeid) for nodeid in about or (0,)}
    return keys | {QUORUM} if check == "quorum" else keys
