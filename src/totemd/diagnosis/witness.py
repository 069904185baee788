"""Explains the state of the witness, the tie-breaker of a two-node cluster, for `totemctl status`, `health` and `why`.

`Status.votes` includes the witness's vote only while one of the nodes is using that vote. A healthy cluster therefore
shows two of three votes, and still survives the failure of either node.
"""

from typing import Final

from totemd.client.records import Status, WitnessStatus

_ADD_AGAIN: Final = "with both nodes running, run `totemctl cluster witness remove` and add the witness again"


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


def witness_fault(witness: WitnessStatus) -> tuple[str, str] | None:
    """Return the reason why the witness cannot give its vote to any node, and the remedy; None if there is no fault."""
    if witness.error:
        remedy = f"on the witness, check `systemctl status totemd-witness` and that TCP port {witness.port} is open"
        return f"the witness at {witness.address} is unreachable ({witness.error})", remedy
    return {
        "unknown": (f"the witness at {witness.address} has no record of this node", _ADD_AGAIN),
        "refused": (witness.message.partition("; ")[0], "see `totemctl why`"),
        "enrolling": (
            f"the witness at {witness.address} is still being added to the cluster",
            "keep both nodes running until the witness is ready",
        ),
        "retiring": (
            f"the witness at {witness.address} is being removed",
            "keep both nodes running until the cluster has finished removing the witness",
        ),
    }.get(witness.state)


def missing_vote(status: Status) -> tuple[str, str] | None:
    """Explain why the witness (a two-node cluster's tie-breaker) does not vote for this node.

    Return (reason, remedy), or None if there is no witness or no obstacle.
    """
    witness = status.witness
    if witness is None:
        return None
    if witness.state != "stale":
        return witness_fault(witness)
    reason = "the witness has recorded changes to the shared files that this node lacks"
    if witness.holder not in (None, status.nodeid):
        reason = f"node {witness.holder} continued alone with the witness's vote, and may have newer data"
    remedy = (
        "only if the other node is powered off and lost for good, `totemctl cluster recover` shows how to continue "
        "without it and its latest writes. To keep that node listed for a replacement, use a witness takeover instead"
    )
    return f"the witness refuses to vote for this node, whose shared files may be stale: {reason}", remedy
