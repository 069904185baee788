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
        return f"{label} was removed from the cluster earlier, so its stored voting state is out of date; {fix}"
    return ""


def _retirement_objection(node: Node, proposed: Configuration) -> str:
    """Return why a new third node cannot replace the witness of a two-node cluster yet, or "" if it can.

    While this node has the witness's tie-breaking vote, its replica of the shared files may be the only current one.
    Without the witness, one replica is not a majority, so the files would become read-only.
    """
    if len(proposed.voter_keys) > 2 and node.witness is not None and node.witness.exchange.holds:
        return (
            "a third node cannot replace the witness until both replicas of the shared files are up to date; "
            "start totemd-files on both existing nodes"
        )
    return ""
