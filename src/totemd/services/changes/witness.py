"""The rules for configuration changes that add, keep or remove a witness (protocol/, chapter "Witness")."""

from collections.abc import Collection
from functools import lru_cache

from totemd.config.document import Document
from totemd.config.model import Configuration
from totemd.config.witness import SECTION
from totemd.ids import NodeId
from totemd.services.changes.ledger import Accepted


def witness_problem(old: Configuration, new: Configuration, members: Collection[NodeId]) -> str | None:
    """Return why the configuration change from `old` to `new` is unsafe for a cluster with a witness, or None.

    `members` are the nodes in the current ring.
    """
    before, after = old.quorum.witness, new.quorum.witness
    voters = old.voter_keys
    present = {nodeid: key for nodeid, key in voters.items() if nodeid in members}
    absent = ", ".join(str(nodeid) for nodeid in voters if nodeid not in members)
    if after is None:
        if before is not None and absent and new.voter_keys != present:
            return (
                f"removing the witness needs both nodes, but node {absent} is not in the ring; "
                "start that node, or remove that node from the cluster"
            )
    elif before is None:
        if len(voters) != 2 or sum(old.votes.values()) != 2 or new.voter_keys != voters:
            return (
                "adding a witness needs exactly two voting nodes with one vote each; "
                "the same change must not add, remove or replace a voting node"
            )
        if absent:
            return f"adding a witness needs both nodes, but node {absent} is not in the ring; start it first"
    elif before.ident != after.ident:
        return "quorum.witness.id cannot change; run `totemctl cluster witness remove`, then add the new witness"
    elif dropped := [nodeid for nodeid, key in present.items() if new.voter_keys.get(nodeid) != key]:
        # That node could become the holder before it learns of the commit, and would then never release the vote.
        return (
            f"node {dropped[0]} must keep its vote and public key while it is running, or it could acquire the "
            "witness's vote and never release it; stop that node first, or run `totemctl cluster witness remove`"
        )
    return None


def witness_terms(configuration: Configuration) -> tuple[bytes, dict[NodeId, bytes]] | None:
    """Return the witness server's id and the voting nodes' public keys, or None if there is no witness.

    An automatic rollback of corosync.conf must not change these values.
    """
    witness = configuration.quorum.witness
    return None if witness is None else (witness.ident, configuration.voter_keys)


def suspends_witness(accepted: Accepted | None, peer: NodeId) -> bool:
    """Return whether this node must stop using the witness because a change that removes it is pending.

    The other node, `peer`, may already have committed that change. `accepted` holds the pending corosync.conf change
    that this node has agreed to, if any.
    """
    if accepted is None or accepted.change is None or peer not in accepted.members:
        return False
    return not _has_witness(accepted.change.text)


@lru_cache(maxsize=2)
def _has_witness(text: str) -> bool:
    return bool(Document(text, "configuration").table(SECTION).values)
