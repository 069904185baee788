"""The health check of the cluster-wide firewall."""

from totemd.diagnosis.finding import Finding, found, not_applicable, passed, unknown
from totemd.diagnosis.health.file_checks import without_store
from totemd.diagnosis.health.model import Measured
from totemd.ids import NodeId


def firewall(state: Measured) -> list[Finding]:
    """Check that every member has followed the last change of the firewall."""
    if state.store is None:
        return [without_store(state)]
    if state.firewall is None:
        return [unknown("cannot read the state of the firewall")]
    faults: dict[str, list[NodeId]] = {}
    for node in map(state.firewall.of_node, state.nodes):
        # Without writable files a node cannot report, and other checks say why.
        if node.state == "failed" or (node.state == "behind" and state.store.writable):
            faults.setdefault(node.error, []).append(node.nodeid)
    results = [
        found("firewall_rules" if error else "firewall_rules.behind", tuple(nodeids), error=error)
        for error, nodeids in faults.items()
    ]
    if not (results or state.firewall.is_enabled):
        return [not_applicable("the firewall is disabled")]
    return results or [passed("no member has failed to apply the ruleset")]
