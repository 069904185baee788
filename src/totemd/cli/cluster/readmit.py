"""`totemctl cluster readmit`: end the waiting period of a node that is quarantined for unreliable links."""

from argparse import Namespace

from totemd.client.errors import Refused
from totemd.diagnosis.detector_messages import exclusion_text
from totemd.diagnosis.names import names_of, node_label, with_names
from totemd.presentation.terminal.command import CommandError, connect, find_node, print_result
from totemd.presentation.terminal.command_line import EXIT_OK


def readmit(arguments: Namespace) -> int:
    """Run `totemctl cluster readmit NODE`."""
    with connect(arguments) as client:
        status, known = client.status(), client.nodes()
        node, names = find_node(known, arguments.node), names_of(known)
        label = node_label(node.nodeid, names)
        if status.excluded_by:
            raise CommandError(
                f"cannot run this command on a quarantined node ({with_names(exclusion_text(status), names)}): "
                "run totemctl cluster readmit on a node that imposed the quarantine"
            )
        if any(member.nodeid == node.nodeid for member in status.members):
            raise CommandError(f"node {label} is not quarantined: it is a member of this node's ring")
        try:
            client.readmit(node.nodeid)
        except Refused as refusal:
            if refusal.code == "not_exist":
                raise CommandError(
                    f"node {label} is not quarantined; run `totemctl why` to see why it is not in the ring"
                ) from None
            if refusal.code == "bad_request":
                raise CommandError(
                    "cannot readmit the node: the running daemon is an older totemd, which never quarantines nodes"
                ) from None
            raise
    text = f"Node {label} may leave quarantine now. It rejoins if its links pass a test, which takes about a second."
    print_result(arguments, text, nodeid=node.nodeid, name=node.name, changed=True)
    return EXIT_OK
