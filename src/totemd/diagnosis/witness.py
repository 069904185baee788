"""Explains the state of the witness, the tie-breaker of a two-node cluster, for `totemctl status`, `health` and `why`.

`Status.votes` includes the witness's vote only while one of the nodes is using that vote. A healthy cluster therefore
shows two of three votes, and still survives the failure of either node.
"""

from totemd.client.records import Status
from totemd.diagnosis.finding import Finding, found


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
    return found(
        "witness.unreachable" if witness.error else f"witness.{witness.state}", (status.nodeid,), witness=witness
    )


def missing_vote(status: Status) -> Finding | None:
    """Return why the witness does not vote for this node, or None if there is no witness or no obstacle."""
    witness = status.witness
    if witness is None or witness.state != "stale":
        return witness_fault(status)
    is_other = witness.holder not in (None, status.nodeid)
    return found("witness.stale", reason=found("step.went_on" if is_other else "step.missed", holder=witness.holder))
