"""Refines network faults with the members' neighbour tables. Alone, an entry proves nothing: it outlasts its cause."""

from collections.abc import Mapping

from totemd.client.records import HostFacts, Status
from totemd.diagnosis.causes import is_running, path_to
from totemd.diagnosis.finding import Finding, found
from totemd.errors import printable
from totemd.ids import NodeId
from totemd.record import replace


def with_neighbours(fault: Finding, status: Status, hosts: Mapping[NodeId, HostFacts]) -> Finding:
    """Return `fault`, or a more precise finding with the same keywords for scripts."""
    entries = [(nodeid, each) for nodeid, host in hosts.items() for each in host.neighbours]
    if fault.cause == "multicast":
        code, entries = "multicast.crossed", [pair for pair in entries if pair[1].kind == "crossed"]
        # The miswired node sees all others on the wrong interface, and they see only that node there.
        suspects = tuple(one for one in sorted(hosts) if all(one in (seer, each.nodeid) for seer, each in entries))
    elif fault.facts.get("fault_kind") == "unicast" and is_running(path_to(fault.nodes[0], status)):
        code, suspects = "quarantined.unanswered", fault.nodes
        entries = [pair for pair in entries if pair[1].kind == "unanswered" and pair[1].nodeid in suspects]
    else:
        return fault
    if not entries or not set(suspects) & set(fault.nodes):
        return fault
    seer, entry = entries[0]
    facts = {**fault.facts, "seer": seer, "address": printable(entry.address), "interface": printable(entry.interface)}
    return replace(found(code, suspects, fault.evidence, **facts), cause=fault.cause, root_cause=fault.root_cause)
