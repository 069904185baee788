"""The operations on running daemons. They work in managed and in manually configured clusters."""

from totemd.admin.errors import CommandError
from totemd.admin.operation import Declaration, NodeName, operation
from totemd.admin.session import Session, find_node
from totemd.client.errors import Refused
from totemd.diagnosis.detector_messages import exclusion_text
from totemd.diagnosis.names import names_of, node_label, with_names
from totemd.ids import NodeId
from totemd.record import record


@record
class Readmission:
    """The node that may leave quarantine."""

    nodeid: NodeId
    name: str

    def __str__(self) -> str:
        return (
            f"Node {node_label(self.nodeid, {self.nodeid: self.name})} may leave quarantine now. "
            "It rejoins if its links pass a test, which takes about a second."
        )


@operation(
    Declaration(
        "Readmit",
        "cluster readmit NODE",
        risk="The node is quarantined again if its network is still faulty.",
        route="POST /nodes/{nodeid}/readmit",
        right="readmit",
        no_content=True,
    )
)
def readmit_node(session: Session, node: NodeName) -> Readmission:
    """Let a node that was quarantined for unreliable links try to rejoin now. Repair its network first."""
    status, known = session.daemon.status(), session.daemon.nodes()
    found, names = find_node(known, node), names_of(known)
    label = node_label(found.nodeid, names)
    if status.excluded_by:
        raise CommandError(
            f"cannot run this command on a quarantined node ({with_names(exclusion_text(status), names)}): "
            "run totemctl cluster readmit on a node that imposed the quarantine"
        )
    if any(member.nodeid == found.nodeid for member in status.members):
        raise CommandError(f"node {label} is not quarantined: it is a member of this node's ring", "not_exist")
    try:
        session.daemon.readmit(found.nodeid)
    except Refused as refusal:
        text = {
            "not_exist": f"node {label} is not quarantined; run `totemctl why` to see why it is not in the ring",
            "bad_request": "cannot readmit the node: the running daemon is an older totemd, "
            "which never quarantines nodes",
        }
        raise CommandError(text.get(refusal.code, str(refusal)), refusal.code) from None
    return Readmission(found.nodeid, found.name)
