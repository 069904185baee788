"""Records the destinations that a drain announces, so that the runners keep to them."""

from collections.abc import Mapping

from totemd.ha.admin.access import Writes
from totemd.ha.core.model.definitions import Definition, Route
from totemd.ha.core.model.paths import DEFINITIONS
from totemd.ha.core.placing.layout import Destination
from totemd.ha.status import View
from totemd.ids import NodeId


def routes_after_drain(
    view: View, source: NodeId, destinations: Mapping[str, Destination], requests: Writes
) -> tuple[Route, ...]:
    """Return the routes to `destinations`, and the earlier ones that still apply. `requests` are written with them."""
    routes = {}
    for route in view.snapshot.policy.routes:
        if route.name in view.placements and view.placements[route.name].drain_target:
            routes[route.name] = route
    for name, destination in destinations.items():
        definition = requests.get(f"{DEFINITIONS}/{name}", view.snapshot.definitions[name])
        assert isinstance(definition, Definition)
        routes[name] = Route(name, definition.request, source, destination.nodeid)
    return tuple(routes.values())
