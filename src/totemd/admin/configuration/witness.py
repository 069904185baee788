"""The operations on the witness of a two-node cluster. A witness is added with a ticket: see `invite`."""

from typing import Final

from totemd.admin.operation import Declaration, Timeout, operation
from totemd.admin.session import Session
from totemd.client import requests
from totemd.client.records import WitnessStatus
from totemd.record import record

TAKEOVER_RISK: Final = (
    "A takeover discards every change that the other node made while it ran alone. That node must be powered off: "
    "if it is still running, both nodes have quorum (split brain)."
)
_ON_WITNESS: Final = "It runs on the witness's host, which has no API."

LOCAL: Final = (
    Declaration(
        "Take over",
        "cluster witness takeover",
        TAKEOVER_RISK,
        local="It can cause a split brain, so it is reserved for root on the surviving node.",
        summary="Force the witness to vote for this node, even if this node's data is stale.",
    ),
    Declaration("Join as witness", "witness join", local=_ON_WITNESS, summary="Make this host a cluster's witness."),
    Declaration("Run a witness", "witness serve", local=_ON_WITNESS, summary="Run the witness server."),
    Declaration("Forget a cluster", "witness forget CLUSTER", local=_ON_WITNESS, summary="Delete a cluster's record."),
)


@record
class WitnessReport:
    """This node's view of the witness, which is null if the cluster has none."""

    witness: WitnessStatus | None


@record
class RemovedWitness:
    """The witness that the configuration `version` removed. `advice` says how to delete its record."""

    id: str
    address: str
    version: int
    advice: str


@operation(Declaration("Witness", "cluster witness status", route="GET /witness", right="status"))
def get_witness(session: Session) -> WitnessReport:
    """Get the witness's address and state, and the node that holds its vote."""
    return WitnessReport(session.daemon.status().witness)


@operation(
    Declaration(
        "Remove the witness",
        "cluster witness remove",
        "Afterwards, quorum and writes to the shared files need both nodes.",
        route="DELETE /witness",
        right="cluster_remove_witness",
        destructive=True,
    )
)
def remove_witness(session: Session, timeout: Timeout = 60.0) -> RemovedWitness:
    """Remove the witness from the configuration. Both nodes must be running; the witness may be down."""
    session.progress(f"removing the witness from the configuration, waiting up to {timeout:g} s")
    found = session.ask(requests.cluster_remove_witness(), timeout)
    advice = (
        f"The witness still has a record of this cluster. To delete it, run on {found['address']}:\n"
        f"  totemctl witness forget {found['id']}"
    )
    return RemovedWitness(found["id"], found["address"], found["version"], advice)
