"""Takes out of a history what a disaster is allowed to undo, so that the checkers stay strict for everything else."""

from totemd.ids import NodeId
from totemd.sim.history import ChangeAnswered, Configured, Ended, History, QuorumChanged, VersionInForce
from totemd.sim.host import Host


class Omissions:
    """The events of `history` that the checkers do not get."""

    def __init__(self, history: History) -> None:
        self._history = history
        self._positions: set[int] = set()
        self._restarts: list[tuple[NodeId, int, int]] = []
        """For each lost ring number: the node, the length of the history at the time, and the number."""

    def give_up_versions_above(self, version: int) -> None:
        """Omit the configuration versions that only lost hosts have had."""
        for position, event in enumerate(self._history):
            if (isinstance(event, VersionInForce) and event.committed > version) or (
                isinstance(event, ChangeAnswered) and event.word == "accepted" and event.version > version
            ):
                self._positions.add(position)

    def forget_ring_number(self, host: Host) -> None:
        """Before a node's disk is replaced: omit the rings whose ids it will reuse, unless it has quorum there."""
        self._restarts.append((host.nodeid, len(self._history), host.ring_seq or 0))

    def apply(self) -> None:
        """Delete the events, at the end of the simulation."""
        history = self._history
        for nodeid, begin, ring_seq in self._restarts:
            for position, event in enumerate(history[begin:], begin):
                if getattr(event, "node", 0) != nodeid or isinstance(event, Ended):
                    continue
                is_new = isinstance(event, Configured) and event.ring.seq > ring_seq and len(event.members) > 1
                if is_new or (isinstance(event, QuorumChanged) and event.quorate):
                    break
                self._positions.add(position)
        history[:] = [event for position, event in enumerate(history) if position not in self._positions]
