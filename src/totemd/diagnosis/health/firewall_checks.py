"""The health check of the cluster-wide firewall."""

from totemd.diagnosis.finding import Finding, found, not_applicable, passed, unknown
from totemd.diagnosis.health.file_checks import without_store
from totemd.diagnosis.health.model import Measured
from totemd.errors import printable
from totemd.ids import NodeId


def closed(state: Measured, check: str) -> list[Finding]:
    """Return the findings of `check` about closed ports. A service with an address is certain to have clients."""
    services = state.services.services if state.services else ()
    public = {one.name for one in services if one.definition and one.definition.resources.addresses}
    same: dict[tuple[str, str, str, str], list[NodeId]] = {}
    for one in state.cut_off:
        if not one.resource and (one.service in public) == (check == "services"):
            same.setdefault((one.service, ", ".join(map(str, one.ports)), one.rule, one.hook), []).append(one.nodeid)
    return [
        found(f"{check}.{'closed' if name else 'web'}", tuple(nodeids), (), name, ports=ports, rule=rule, hook=hook)
        for (name, ports, rule, hook), nodeids in same.items()
    ]


def _closed_mirrors(state: Measured) -> list[Finding]:
    nodes: dict[tuple[str, str, str, str], list[NodeId]] = {}
    for cut in state.cut_off:
        if cut.resource:
            nodes.setdefault((cut.service, cut.resource, cut.rule, cut.hook), []).append(cut.nodeid)
    return [
        found("firewall_rules.mirror", tuple(nodeids), (), service, what=printable(resource), rule=rule, hook=hook)
        for (service, resource, rule, hook), nodeids in nodes.items()
    ]


def firewall(state: Measured) -> list[Finding]:
    """Check that every member has followed the last change of the firewall, and that it shuts out no clients."""
    if state.store is None:
        return [without_store(state)]
    if state.firewall is None:
        return [unknown("cannot read the state of the firewall")]
    faults: dict[str, list[NodeId]] = {}
    nodes = list(map(state.firewall.of_node, state.nodes))
    for node in nodes:
        # Without writable files a node cannot report, and other checks say why.
        if node.state == "failed" or (node.state == "behind" and state.store.writable):
            faults.setdefault(node.error, []).append(node.nodeid)
    results = [
        found("firewall_rules" if error else "firewall_rules.behind", tuple(nodeids), error=error)
        for error, nodeids in faults.items()
    ]
    results += closed(state, "firewall_rules")
    results += _closed_mirrors(state)
    if not (results or state.firewall.is_enabled):
        return [not_applicable("the firewall is disabled")]
    if not results and any(node.state == "behind" for node in nodes):
        return [unknown("the members cannot report on the ruleset while the shared files are read-only")]
    return results or [passed("no member has failed to apply the ruleset")]
