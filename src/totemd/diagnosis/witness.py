"""Explains the state of the witness, the tie-breaker of a two-node cluster, for `totemctl status`, `health` and `why`.

`Status.votes` includes the witness's vote only while one of the nodes is using that vote. A healthy cluster therefore
shows two of three votes, and still survives the failure of either node.
"""

from collections.abc import Mapping

from totemd.client.records import HostFacts, Status, WitnessStatus
from totemd.diagnosis.finding import Finding, found
from totemd.errors import printable
from totemd.ids import NodeId


def spare_votes(status: Status) -> int:
    """Return how many more votes the cluster can lose without losing quorum, no matter which nodes fail."""
    if status.witness is None:
        return status.votes.total - status.votes.quorum
    return int(status.witness.state == "ready")


def standby_note(status: Status) -> str:
    """Return the text to append to a vote count if the witness is ready to break a tie; otherwise ""."""
    return (
        "; the witness adds its vote only if a node fails or is cut off"
        if status.witness and status.witness.state == "ready"
        else ""
    )


def witness_fault(status: Status) -> Finding | None:
    """Return why the witness cannot give its vote to any node, or None."""
    witness = status.witness
    if witness is None or not (witness.error or witness.state in ("unknown", "refused", "enrolling", "retiring")):
        return None
    if witness.storage_fault:
        return _storage_fault(status.nodeid, witness)
    return found(
        "witness.unreachable" if witness.error else f"witness.{witness.state}", (status.nodeid,), witness=witness
    )


def _storage_fault(nodeid: NodeId, witness: WitnessStatus) -> Finding:
    fault = witness.storage_fault
    assert fault is not None
    code = f"witness.{fault.kind if fault.kind in ('read_only', 'full') else 'unwritable'}"
    return found(code, (nodeid,), witness=witness, path=printable(fault.path), error=printable(fault.error))


def members_witness_fault(status: Status, hosts: Mapping[NodeId, HostFacts]) -> Finding | None:
    """Return why this node, or else another member, could not get the witness's vote. None if there is no obstacle."""
    mine = status.witness
    if mine is None:
        return None
    views = {nodeid: host.witness for nodeid, host in hosts.items() if host.witness and host.witness.id == mine.id}
    views = {status.nodeid: mine} | {nodeid: view for nodeid, view in views.items() if nodeid != status.nodeid}
    cut_off = tuple(nodeid for nodeid, view in views.items() if view.error and not view.storage_fault)
    others = tuple(nodeid for nodeid, view in views.items() if view.reachable)
    own = witness_fault(status)
    if cut_off and others and (own is None or status.nodeid in cut_off):
        error = printable(views[cut_off[0]].error)
        return found("witness.one_sided", cut_off, witness=mine, error=error, others=others)
    if own is not None:
        return own
    for nodeid, view in views.items():
        if view.storage_fault:
            return _storage_fault(nodeid, view)
        if view.error or view.state in ("unknown", "refused"):
            return found("witness.peer", (nodeid,), witness=mine, message=printable(view.message))
    return None


def missing_vote(status: Status) -> Finding | None:
    """Return why the witness does not vote for this node, or None if there is no witness or no obstacle."""
    witness = status.witness
    if witness is None or witness.state != "stale":
        return witness_fault(status)
    is_other = witness.holder not in (None, status.nodeid)
    reason = found("step.went_on" if is_other else "step.missed", holder=witness.holder)
    return found("witness.peer_runs" if witness.sees_peer else "witness.stale", reason=reason)
