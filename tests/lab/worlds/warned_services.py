"""Two services on three nodes, with drawn warnings and acknowledgements, as health gets to see them."""

from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition, Resources
from totemd.ha.core.model.entries import as_caveats
from totemd.ha.status import NodeFitness, ServiceStatus, shown_conditions, shown_warnings

SERVICES = ("web", "db")
NODES = (1, 2, 3)


def some(draw, things):
    """Return none, one or two of them."""
    return draw.sample(list(things), min(len(things), draw.choice((0, 1, 2, 2))))


def warning(kind, subject, **fields):
    return Condition(kind, subject, f"{kind} at {subject}", **fields)


def service_with(name, conditions, acknowledged, state="running", **settings):
    """Return a service of node 1. `conditions` has a list for each node."""
    definition = Definition(Resources((f"{name}.service",)), acknowledged=tuple(acknowledged), **settings)
    nodes = []
    for nodeid, own in conditions.items():
        warnings = shown_warnings(as_caveats(own), definition)
        shown = shown_conditions(own, acknowledged)
        nodes.append(NodeFitness(nodeid, f"n{nodeid}", "", warnings=warnings, conditions=shown))
    return ServiceStatus(name, state, "the reason", 1, "n1", 7, "", definition, tuple(nodes))
