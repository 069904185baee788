"""The forecast: runs the runners' own placement on the present state without one node."""

from collections.abc import Collection
from copy import copy
from typing import Final

from totemd.errors import printable
from totemd.ha.core.model.signals import Signals
from totemd.ha.core.placing.layout import Layout
from totemd.ha.core.placing.placement import Placement
from totemd.ha.forecast import takeover
from totemd.ha.forecast.cluster import Cluster
from totemd.ha.forecast.memory import overcommitments
from totemd.ha.forecast.order import stranded
from totemd.ha.forecast.results import Event, Fate, FilesForecast, Forecast, Obstacle, ServiceForecast
from totemd.ids import NodeId

NO_NODE: Final = Obstacle("node", "no other node can run the service")
_INVALID: Final = Obstacle("", "its definition is invalid")
_SUSPENDED: Final = Obstacle("safety", "the service would be suspended, as it has failed to stop and has never run")
_STARTS: Final = (Fate.MOVES, Fate.FOLLOWS_CHECK)


def forecast(cluster: Cluster, nodeid: NodeId, event: Event) -> Forecast:
    """Return what happens to quorum, the shared files and the services if a node fails or is drained now."""
    lost = [nodeid] if event is Event.FAILURE else []
    quorum = cluster.voters.quorum_without(lost)
    files = cluster.voters.files_without(lost)
    future = _Future(cluster, nodeid, event, files)
    future.place_leaving()
    if cluster.ring.quorate and not quorum.kept:
        future.stop_others()
    future.check_order()
    if quorum.kept and files.writable:
        future.move_others()
    future.drop_vain_plans()
    memory = overcommitments(cluster, future.layout.used_mib)
    return Forecast(nodeid, cluster.label(nodeid), event, quorum, files, future.services(), memory)


def obstacle_without(cluster: Cluster, owner: NodeId | None, able: Collection[NodeId]) -> Obstacle | None:
    """Like the forecast, for a service that has yet to run. Without an `owner`, any `able` node may become that."""
    if obstacle := cluster.voters.present_obstacle():
        return obstacle
    usable = cluster.members.intersection(able) - cluster.absent_stores
    for nodeid in [owner] if owner else able or [cluster.ring.nodeid]:
        if usable <= {nodeid}:
            return NO_NODE
        if obstacle := cluster.voters.obstacle_without(nodeid):
            return obstacle
    return None


def _placements_after(cluster: Cluster, nodeid: NodeId, event: Event) -> dict[str, Placement]:
    """Return the placements as the runners would see them. Those that do not involve the node stay as they are."""
    snapshot = cluster.snapshot
    present = cluster.present
    announced = cluster.announced
    if event is Event.FAILURE:
        present = {instance: host for instance, host in present.items() if host != nodeid}
        announced = Signals(present, cluster.entries)
    else:
        policy = snapshot.policy
        snapshot = copy(snapshot)
        snapshot.policy = policy.with_drains(policy.drains() | {nodeid: policy.manner_of(nodeid)})
    placements = dict(cluster.placements)
    for name in cluster.involving(nodeid):
        placements[name] = Placement(snapshot, present, name, snapshot.definitions[name], announced)
    return placements


class _Future:
    """The cluster after the event. The methods are the steps of `forecast`, in that order."""

    def __init__(self, cluster: Cluster, nodeid: NodeId, event: Event, files: FilesForecast) -> None:
        self._cluster = cluster
        self._nodeid = nodeid
        self._event = event
        self._files = files
        self._placements = _placements_after(cluster, nodeid, event)
        self._owned = [name for name in cluster.involving(nodeid) if self._source(name) == nodeid]
        self._is_off = False
        """Whether the others would fence the node."""
        if event is Event.FAILURE:
            self._is_off = takeover.is_powered_off(cluster, nodeid, [self._placements[name] for name in self._owned])
        self._fates: dict[str, Fate] = {}
        """The services whose lot changes."""
        self._obstacles: dict[str, Obstacle] = {}
        """Why some of these do not run on another node."""
        self.layout = Layout(self._placements, cluster.absent_stores, without=nodeid)
        self._settled: Collection[str] = ()
        """The services that need no new node."""

    def _source(self, name: str) -> NodeId:
        return self._cluster.placements[name].standing.owner

    def _decide(self, name: str, fate: Fate, obstacle: Obstacle | None = None) -> None:
        assert (obstacle is None) == (fate in _STARTS)
        self._fates[name] = fate
        if obstacle is not None:
            self._obstacles[name] = obstacle

    # The node's own services

    def place_leaving(self) -> None:
        leaving = [name for name in self._owned if self._placements[name].definition.started]
        freed = set()
        if self._is_off:
            freed = {name for name in leaving if not takeover.why_not_freed(self._cluster, name, is_off=True)}
        self._settled = self.layout.fill({}, freed)
        for name in leaving:
            self._decide(name, *self._fate_of(name))
        for name in self._cluster.involving(self._nodeid):
            waits_for_node = self._placements[name].is_unplaced and self._is_held_back_by_node(name)
            if waits_for_node and name not in self._fates and self._fate_of(name)[0] is Fate.MOVES:
                self._decide(name, Fate.MOVES)

    def _is_held_back_by_node(self, name: str) -> bool:
        """Return whether a possible copy on the node now keeps the others from taking a service (OWN-33)."""
        sightings = self._cluster.placements[name].sightings
        return self._nodeid in sightings.strays or self._nodeid in sightings.unobserved

    def _fate_of(self, name: str) -> tuple[Fate, Obstacle | None]:
        cluster = self._cluster
        placement = self._placements[name]
        if placement.standing.host:
            # A drained node stops the service itself, so no takeover is needed.
            if cause := self._why_stays(name):
                return Fate.STAYS, Obstacle("safety", cause)
        elif obstacle := self._obstacle_to_takeover(name):
            return Fate.DOWN, obstacle

        fate = self._fate_by_nodes(name)
        obstacle = None
        if self._event is Event.FAILURE:
            obstacle = cluster.voters.obstacle_without(self._nodeid)
        if fate in _STARTS:
            return (Fate.DOWN, obstacle) if obstacle else (fate, None)
        return (Fate.DOWN if obstacle else fate), NO_NODE

    def _why_stays(self, name: str) -> str:
        cluster = self._cluster
        placement = self._placements[name]
        if cluster.in_maintenance(name):
            return takeover.MAINTENANCE
        if not self._files.writable:
            return self._files.text
        if self._nodeid in cluster.absent_stores:
            return "its node cannot learn of the drain while its replica of the shared files is offline"
        if placement.standing.is_held and not placement.standing.can_stop:
            return "the service cannot be stopped"
        return cluster.why_held_back(name, placement)

    def _obstacle_to_takeover(self, name: str) -> Obstacle | None:
        cluster = self._cluster
        placement = self._placements[name]
        cause = takeover.why_not_freed(cluster, name, is_off=self._is_off)
        if cause:
            return Obstacle("safety", cause)
        if obstacle := cluster.voters.present_obstacle():
            return obstacle
        if placement.standing.is_suspended:
            return _SUSPENDED
        if copies := cluster.why_held_back(name, placement):
            return Obstacle("safety", copies)
        return None

    def _fate_by_nodes(self, name: str) -> Fate:
        """Return what becomes of a service that is free, if the other nodes can write."""
        cluster = self._cluster
        placement = self._placements[name]
        chosen = self.layout.nodes.get(name, 0)
        can_claim = chosen not in (0, self._nodeid) and chosen not in cluster.absent_stores
        if can_claim and not cluster.why_unready(placement, chosen):
            return Fate.MOVES
        # A check that follows a role passes elsewhere only once the node that has the role is gone.
        followers = (nodeid for nodeid in placement.sightings.fitness if cluster.awaits_only_check(placement, nodeid))
        if self._event is Event.FAILURE and any(followers):
            return Fate.FOLLOWS_CHECK
        return Fate.LAST_RESORT if can_claim else Fate.DOWN

    # The other services

    def stop_others(self) -> None:
        """Without quorum, every owner stops its services, except in maintenance."""
        obstacle = self._cluster.voters.obstacle_without(self._nodeid)
        for name, placement in self._placements.items():
            if placement.standing.can_stop and placement.definition.started and name not in self._fates:
                self._decide(name, Fate.DOWN, obstacle)

    def check_order(self) -> None:
        """Let those services stay down that start after one that would not run."""
        starting = {name: True for name in self._cluster.starting if name not in self._fates}
        for name, fate in self._fates.items():
            if fate in _STARTS or fate is Fate.LAST_RESORT:
                starting[name] = fate in _STARTS
        for name, needed in stranded(self._placements, starting, self._keeps_running).items():
            if name not in self._fates:
                continue
            lot = "cannot fail over" if needed in self._fates else "does not run"
            self._decide(name, Fate.DOWN, Obstacle("service", f"the service starts after {needed}, which {lot}"))

    def _keeps_running(self, name: str) -> bool:
        return self._fates.get(name, Fate.STAYS) is Fate.STAYS and self._cluster.placements[name].standing.runs

    def move_others(self) -> None:
        """Follow the moves that the new neighbours cause, for failback or to be apart."""
        if self._cluster.snapshot.policy.maintenance or not self._fates:
            return
        others = (name for name in self._settled if name not in self._fates and not self._placements[name].heir)
        for name, (better, _) in self.layout.moves(others).items():
            placement = self._placements[name]
            is_new = better != self._cluster.placements[name].chosen or self._is_held_back_by_node(name)
            would_leave = placement.standing.runs and placement.standing.host not in self._cluster.absent_stores
            if is_new and would_leave and self._could_start(placement):
                self._count_on(name, better)
                self._decide(name, Fate.MOVES)

    def _could_start(self, placement: Placement) -> bool:
        """Return whether neither a possible copy nor another service would keep a new owner waiting."""
        if placement.sightings.strays or placement.sightings.unobserved:
            return False
        needed = self._placements.keys() & placement.definition.after
        return all(self._keeps_running(name) or self._fates.get(name) in _STARTS for name in needed)

    def drop_vain_plans(self) -> None:
        """The plan also has a node for services that never get there. Those take up no memory on it."""
        waiting = self.layout.nodes.keys() - self._settled - self._fates.keys()
        for name in waiting:
            placement = self._placements[name]
            if not self._could_start(placement):
                self._count_on(name, placement.standing.host)
        for name, fate in self._fates.items():
            if fate is Fate.STAYS:
                self._count_on(name, self._nodeid)
            elif fate not in (Fate.MOVES, Fate.LAST_RESORT):
                self._count_on(name, 0)

    def _count_on(self, name: str, nodeid: NodeId) -> None:
        self.layout.take([name])
        if nodeid:
            self.layout.put({name: nodeid})

    # The result

    def services(self) -> tuple[ServiceForecast, ...]:
        rows = {name: self._row(name) for name in self._fates}
        for name in self._cluster.owned_by(self._nodeid):
            if name not in self._placements:
                text = f"{name} may or may not move, because {_INVALID.text}"
                rows[name] = ServiceForecast(name, self._nodeid, Fate.UNKNOWN, None, None, "", _INVALID.text, text)
        return tuple(rows[name] for name in sorted(rows))

    def _row(self, name: str) -> ServiceForecast:
        fate = self._fates[name]
        obstacle = self._obstacles.get(name) or Obstacle("", "")
        nodeid = None
        fits = None
        if fate in (Fate.MOVES, Fate.LAST_RESORT):
            destination = self.layout.destination(name)
            nodeid = destination.nodeid
            fits = destination.fits
        text = self._sentence(name, fate, nodeid or 0, obstacle)
        return ServiceForecast(name, self._source(name) or None, fate, nodeid, fits, obstacle.lack, obstacle.text, text)

    def _sentence(self, name: str, fate: Fate, nodeid: NodeId, obstacle: Obstacle) -> str:
        cluster = self._cluster
        match fate:
            case Fate.MOVES if self._source(name) in (0, self._nodeid):
                return f"{name} starts on {cluster.label(nodeid)}"
            case Fate.MOVES:
                return f"{name} then moves from {cluster.label(self._source(name))} to {cluster.label(nodeid)}"
            case Fate.LAST_RESORT:
                doubt = printable(cluster.why_unready(self._placements[name], nodeid))
                return f"{name} is tried on {cluster.label(nodeid)}, but is not expected to work there: {doubt}"
            case Fate.FOLLOWS_CHECK:
                return f"{name} goes to the node on which its followed check passes next"
            case Fate.STAYS:
                return f"{name} stays, because {obstacle.text}"
            case _:
                return f"{name} runs nowhere, because {obstacle.text}"
