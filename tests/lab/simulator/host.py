"""A simulated host: its clock, disk, network interface and scheduler, which outlive the daemon that runs on it."""

from math import inf
from random import Random
from typing import Final

from simulator.scarcity.cpu import Cpu
from simulator.witness.configuration import identity_of
from totemd.ids import NodeId
from totemd.managed.editing.provisional import ProvisionalAddress

CLOCK_GRAIN_S: Final = 1e-6
"""The delay after which the simulator wakes a daemon again if rounding woke it just before its timer was due."""


LOOK_AGAIN_S: Final = 0.05


class Host:
    """A simulated host: the state and faults of its clock, CPU, disk and network interface."""

    def __init__(self, nodeid: NodeId, seed: int) -> None:
        self.nodeid = nodeid
        self.random: Final = Random(f"{seed} host {nodeid}")
        self.busy_until = 0.0
        """The simulation time until which the daemon cannot run, because it is still busy or is not scheduled."""
        self.slowness = 1.0
        """A multiplier for the duration of the daemon's event loop iterations. 1 is normal speed."""
        self.cpu: Cpu | None = None
        """The daemon's CPU quota. Without one, an iteration takes a short random time, whatever it handles."""
        # The disk: durable state.
        self.ring_seq: int | None = None
        self.files: dict[str, bytes] = {}
        self.changes: dict[str, bytes] = {}
        """The files in which the daemon stores the cluster configuration and changes to it, as {file name: content}."""
        self.identity = identity_of(nodeid)
        self.key_file = b""
        """Empty while the host has the cluster's first key."""
        self.provisional: tuple[ProvisionalAddress, ...] = ()
        self.disk_delay_s = 0.0
        """The extra latency of the disk."""
        self.disk_has_spikes = True
        """Whether the disk has occasional latency spikes."""
        self.disk_refuses = False
        """An injected fault: all writes of the daemon fail."""
        self.full_until = 0.0
        """The end of an injected disk-full fault. Until then, the daemon cannot save the cluster configuration."""
        # The daemon replaces files by renaming, so a write takes effect either completely or not at all.
        self.in_flight_survives = True
        """Whether a write that is interrupted by a crash still reaches the disk."""
        self.rejects_config_until = 0.0
        """The time until which this host rejects every new configuration."""
        self.is_on = True
        """Whether the simulated host is powered on."""
        # The interface
        self.addresses: tuple[str, ...] = (f"10.0.0.{nodeid}",)
        self.link_up = True
        self.choke_until = 0.0
        self.choke_share = 0.0
        """The fraction of outgoing packets that are dropped while the host simulates a full send buffer."""
        self.joins_lost_until: dict[NodeId, float] = {}
        """The time until which this host loses the joins of each other node, and none of its other packets."""
        # The host's own monotonic clock.
        self._rate = 1.0
        self._offset = 0.0
        self._last_reading = 0.0
        self.silent_until = 0.0
        """Until when the kernel is frozen although the clock runs."""
        self._stalled_until = 0.0

    def clock(self, now: float) -> float:
        """Return the reading of this host's monotonic clock at simulation time `now`."""
        reading = now * self._rate + self._offset
        if reading > self._last_reading:
            self._last_reading = reading
        return self._last_reading

    def moment(self, clock: float) -> float:
        """Return the simulation time at which the host's clock will read `clock`; inf for never."""
        if self._rate == 1.0 and self._offset == 0.0:
            return clock
        return (clock - self._offset) / self._rate if clock not in (inf, -inf) else clock

    def set_rate(self, rate: float, now: float) -> None:
        """Change the clock's rate without changing its current reading."""
        reading = self.clock(now)
        self._rate = rate
        self._offset = reading - now * rate

    def jump(self, seconds: float) -> None:
        """Advance the clock by `seconds`."""
        self._offset += seconds

    def stand(self, seconds: float, now: float) -> None:
        """Freeze the host for `seconds`, like a paused virtual machine: its daemon does not run and its clock stops."""
        self._offset -= seconds
        self._stalled_until = now + seconds
        self.busy_until = max(self.busy_until, self._stalled_until)

    def answers(self, now: float) -> bool:
        """Return whether the host's kernel replies when another node probes whether the host is up."""
        return self.is_on and self.link_up and now >= max(self._stalled_until, self.silent_until)

    def is_degraded(self, now: float) -> bool:
        """Return whether the host's CPU, disk or interface has a fault."""
        if self.slowness > 1 or self.cpu is not None or self.disk_delay_s or self.disk_refuses or not self.link_up:
            return True
        return now < max(self.choke_until, self.full_until, self.rejects_config_until)

    def free_at(self, now: float) -> float:
        """Return the time at which to check again whether this busy or paused host can run its daemon."""
        # Poll a long pause at short intervals, because it may end sooner than planned.
        return min(self.busy_until, now + LOOK_AGAIN_S)

    @property
    def next_turn_at(self) -> float:
        """The earliest time for the daemon's next event loop iteration."""
        # A daemon under a quota may never be idle. Its waiting clients and finished disk writes must still get a turn.
        return self.busy_until if self.cpu is None else self.busy_until + CLOCK_GRAIN_S

    def chokes(self, now: float) -> bool:
        """Decide at random whether to drop an outgoing packet. Always False unless a full send buffer is being
        simulated.
        """
        return now < self.choke_until and self.random.random() < self.choke_share

    def draw_write_latency_s(self) -> float:
        """Return a random duration for one disk write, in seconds."""
        random = self.random.random
        usual = 0.02 + 0.18 * random() if random() < 0.02 and self.disk_has_spikes else 0.0001 + 0.003 * random()
        return usual + self.disk_delay_s

    def draw_write_result(self) -> tuple[str | None, bool]:
        """Return the error of a write that ends now, and whether its data is on the disk. A failed one's may be."""
        if not self.disk_refuses:
            return None, True
        return "input/output error", self.random.random() < 0.2

    def calm(self, now: float) -> None:
        """Clear all faults injected into this host's CPU, clock, disk and send buffer."""
        self.busy_until = min(self.busy_until, now)
        self._offset += max(0.0, self._stalled_until - now)
        self._stalled_until = self.silent_until = 0.0
        self.slowness = 1.0
        self.cpu = None
        self.disk_delay_s = 0.0
        self.disk_refuses = False
        self.full_until = 0.0
        self.rejects_config_until = 0.0
        self.choke_until = 0.0
        self.joins_lost_until.clear()
        self.set_rate(1.0, now)
