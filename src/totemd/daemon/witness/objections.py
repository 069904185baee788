"""Checks whether a proposed corosync.conf may add, move or remove the cluster's witness now."""

from totemd.config.model import Configuration
from totemd.daemon.witness.client import WitnessClient, node_name_of
from totemd.node import Node


async def witness_objection(node: Node, client: WitnessClient, proposed: Configuration) -> str:
    """Return why this node rejects the witness settings in the `proposed` corosync.conf; "" if it accepts them."""
    old, new = node.configuration.quorum.witness, proposed.quorum.witness
    if new == old or not proposed.local.quorum_votes:
        return ""
    if new is None:
        return _retirement_objection(node, proposed)
    label = f"the witness at {new.address} TCP port {new.port}"
    if node.sync_in_progress:
        # A new ring must not wait for the witness.
        return f"cannot test the connection to {label} during a membership change; try again"
    reply = await client.probe(new, node_name_of(proposed))
    fix = "add the witness with totemctl cluster invite --witness"
    if isinstance(reply, str):
        return f"cannot reach {label}: {reply}; check its address and the firewall"
    if reply.record is None:
        return f"{label} has no record of this node; {fix}"
    if reply.record.config_version and (old is None or old.ident != new.ident):
        return (
            f"the witness at {new.address} was removed from the cluster earlier, "
            f"so it no longer knows which node may safely receive its vote; {fix}"
        )
    return ""


def _retirement_objection(node: Node, proposed: Configuration) -> str:
    """Check whether a two-node cluster may drop its witness, as happens when a third node joins.

    Return an error message while this node holds the witness's tie-breaking vote, and otherwise "". A node with that
    vote may have the only current replica of the shared files, so dropping the witness would make the files read-only.
    """
    if len(proposed.voter_keys) > 2 and node.witness is not None and node.witness.exchange.holds:
        return (
            "a third node cannot replace the witness until both replicas of the shared files are up to date; "
            "start totemd-files on both existing nodes"
        )
    return ""
