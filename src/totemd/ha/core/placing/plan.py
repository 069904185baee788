"""Places all services together. Every node computes the same plan.

Only `plan` changes anything. `destinations` answers what would happen.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping

from totemd.ha.core.placing.layout import Destination, Layout
from totemd.ha.core.placing.placement import Placement
from totemd.ids import NodeId


def _link(placements: Mapping[str, Placement]) -> list[str]:
    """Set `awaited` and `dependents`, and return the services for which they have changed."""
    dependents = defaultdict[str, set[NodeId]](set)
    changed = []
    for placement in placements.values():
        for other in placement.definition.after if placement.standing.can_stop else ():
            dependents[other].add(placement.standing.host)
    for name, placement in placements.items():
        if not (placement.definition.after or placement.dependents or name in dependents):
            continue
        awaited = [
            other for other in placement.definition.after if other in placements and not placements[other].standing.runs
        ]
        if (awaited, dependents[name]) != (placement.awaited, placement.dependents):
            placement.awaited = awaited
            placement.dependents = dependents[name]
            changed.append(name)
    return changed


def plan(
    placements: Mapping[str, Placement],
    claims: Mapping[str, NodeId],
    passed_over: Collection[NodeId] = (),
    claimable: Collection[str] = (),
) -> list[str]:
    """Set the planned attributes of all `placements`, and return the services for which they have changed.

    The other arguments are what only the caller knows: its `claims`, which the files may not show yet, the nodes that
    it no longer waits for, and the services that it may claim whatever their owners' state.
    """
    changed = _link(placements)
    layout = Layout(placements, passed_over)
    settled = layout.fill(claims, claimable)
    moves = layout.moves(name for name in settled if name in claims or not placements[name].heir)
    for name, placement in placements.items():
        chosen, reason = moves.get(name) or (layout.nodes.get(name, 0), "")
        if chosen != placement.chosen or reason != placement.reason_to_move:
            placement.chosen = chosen
            placement.reason_to_move = reason
            changed.append(name)
    return changed


def _other_nodes(placement: Placement, nodeid: NodeId) -> list[NodeId]:
    return [other for other in placement.eligibility.candidates if other != nodeid]


def destinations(
    placements: Mapping[str, Placement], names: Collection[str], target: NodeId = 0
) -> dict[str, Destination]:
    """Return where services would go if they left their nodes together, as in a move or a drain.

    A `target` is the only node to consider. A service that has nowhere to go is left out.
    """
    layout = Layout(placements)
    layout.fill({}, ())
    options = {}
    for name in names:
        others = _other_nodes(placements[name], placements[name].standing.owner)
        if nodes := [nodeid for nodeid in others if target in (0, nodeid)]:
            options[name] = nodes
    layout.take(options)
    layout.place(options)
    return {name: layout.destination(name) for name in options}


def live_destination(placements: Mapping[str, Placement], name: str, target: NodeId) -> Destination | None:
    """Like `destinations`, for a guest that needs its room at once. A guest under way takes room on both nodes."""
    planned = destinations(placements, [name], target).get(name)
    if planned is None or planned.fits is None:
        return planned
    nodeid = planned.nodeid
    others = (placement for other, placement in placements.items() if other != name)
    used_mib = sum(placement.memory_mib for placement in others if nodeid in (placement.standing.host, placement.heir))
    return Destination(nodeid, fits=bool(placements[name].with_room([nodeid], {nodeid: used_mib})))
