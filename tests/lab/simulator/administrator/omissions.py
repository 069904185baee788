"""Takes out of a history what a disaster is allowed to undo, so that the checkers stay strict for everything else."""

from simulator.history import (
    Accepted,
    Calm,
    ChangeAnswered,
    Configured,
    Delivered,
    Ended,
    History,
    LifeId,
    LinksChanged,
    LinksStay,
    QuorumChanged,
    Stopping,
    VersionInForce,
    Watched,
)
from totemd.ids import NodeId


class Omissions:
    """The events of `history` that the checkers do not get."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._positions: set[int] = set()
        self._restarts: list[tuple[NodeId, int]] = []
        """For each lost ring number: the node, and the length of the history at the time."""

    def give_up_versions_above(self, version: int) -> None:
        """Omit the configuration versions that only lost hosts have had."""
        for position, event in enumerate(self._history):
            if (isinstance(event, VersionInForce) and event.committed > version) or (
                isinstance(event, ChangeAnswered) and event.word == "accepted" and event.version > version
            ):
                self._positions.add(position)

    def forget_ring_number(self, nodeid: NodeId) -> None:
        """Before a node's disk is replaced: omit its rings of one, which reuse ids, unless it has quorum there."""
        self._restarts.append((nodeid, len(self._history)))

    def apply(self) -> frozenset[LifeId]:
        """Delete the events, at the end of the simulation. Return the daemons that ran with a lost ring number."""
        history, lives = self._history, set()
        for nodeid, begin in self._restarts:
            for position, event in enumerate(history[begin:], begin):
                if (
                    isinstance(event, Ended | Calm | Stopping | Watched | LinksChanged | LinksStay)
                    or event.node != nodeid
                ):
                    continue
                lives.add(event.life)
                has_met_others = isinstance(event, Configured) and len(event.members) > 1
                if has_met_others or (isinstance(event, QuorumChanged) and event.quorate):
                    break
                self._positions.add(position)
        kept = [event for position, event in enumerate(history) if position not in self._positions]
        delivered = {event.message for event in kept if isinstance(event, Delivered)}
        history[:] = [
            event
            for position, event in enumerate(history)
            if position not in self._positions or (isinstance(event, Accepted) and event.message in delivered)
        ]
        return frozenset(lives)
