"""A simulated quorum device: an arbiter (like corosync-qnetd) and a client per host (like corosync-qdevice).

All hosts can reach the arbiter, which votes for one ring at a time. The vote moves to a new ring only when no daemon
outside that ring still counts it. A real arbiter ensures this with timeouts or fencing, which are not simulated.
"""

from collections.abc import Mapping
from typing import Final

from simulator.schedules.schedule import Schedule
from simulator.simulation import Daemon, Simulation, running
from totemd.errors import ServiceError
from totemd.ids import NO_RING, NodeId, RingId
from totemd.wire.votequorum import NODE_QDEVICE_CAST_VOTE

NAME: Final = b"simulated"
# A real client polls less often, because it is also notified of each new ring.
POLL_S: Final = 0.02
"""Seconds between the votequorum polls of the simulated corosync-qdevice."""
TIMES_MS: Final = (1000, 2000)
"""The values of quorum.device.timeout and quorum.device.sync_timeout in simulated clusters."""


def device_lines(votes: int) -> str:
    """Return the `device { ... }` block of corosync.conf for a quorum device with `votes`; "" if `votes` is 0."""
    if not votes:
        return ""
    timeout_ms, sync_timeout_ms = TIMES_MS
    times = f"  timeout: {timeout_ms}\n  sync_timeout: {sync_timeout_ms}\n"
    return f" device {{\n  model: net\n  votes: {votes}\n{times} }}\n"


def configured_votes(schedule: Schedule) -> int:
    """Return the number of votes that the quorum device has at the start of a simulation; 0 if there is no device."""
    return int(dict(schedule.quorum).get("device", "0"))


class Arbiter:
    """The simulated quorum device's server, which decides which ring gets the device's vote."""

    def __init__(self, sim: Simulation, lives: Mapping[NodeId, Daemon]) -> None:
        self._sim = sim
        self._lives = lives
        self._ring = NO_RING
        self._size = 0

    def start(self, life: Daemon) -> None:
        """Start the quorum device's client on the host of a daemon that has just started."""
        self._sim.at(self._sim.now + POLL_S * life.host.random.random(), self._poll, life)

    def _poll(self, life: Daemon) -> None:
        sim, host = self._sim, life.host
        if not life.alive:
            return
        sim.at(sim.now + POLL_S, self._poll, life)
        if host.busy_until > sim.now or life.node.votequorum is None:
            return
        device = life.node.votequorum.device
        try:
            if life.node.configuration.quorum.device_model is None:
                if device.registered:
                    life.call(lambda: device.unregister(NAME))
            elif device.registered:
                votes = host.link_up and self._votes_for(life, device.ring)
                life.call(lambda: device.poll(NAME, votes, device.ring))
            else:
                life.call(lambda: device.register(NAME, lambda error: None))
        except ServiceError:
            # Retry at the next poll, as a real client does.
            return

    def _votes_for(self, life: Daemon, ring: RingId) -> bool:
        """Decide whether the simulated quorum device votes for `ring`, the current ring of the daemon `life`.

        The device votes for one ring at a time. It switches to `ring` only when no daemon outside that ring still
        counts the device's vote towards its own quorum.
        """
        assert life.node.votequorum is not None
        if ring == self._ring:
            return True
        members = life.node.votequorum.electorate.members
        elsewhere = [other for other in running(self._lives) if other.nodeid not in members]
        if any(_counts_vote(other) for other in elsewhere):
            if len(members) > self._size:
                # Withdraw the vote from the smaller ring.
                self._ring = NO_RING
            return False
        self._ring, self._size = ring, len(members)
        return True


def _counts_vote(life: Daemon) -> bool:
    votequorum = life.node.votequorum
    return votequorum is not None and bool(votequorum.electorate.own.flags & NODE_QDEVICE_CAST_VOTE)
