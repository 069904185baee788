"""Decides from the kernel's counters whether IO has stalled, whose disk it is, and what follows (STALL-1 to 5)."""

from collections.abc import Collection, Mapping
from math import inf
from typing import Final, NamedTuple

from totemd.record import record

SAMPLE_S: Final = 1.0
SEARCH_S: Final = 4.0
"""How often to look for the service's devices, and into their queues."""
STALL_S: Final = 15.0
"""A device that has requests, and completes none for this long, has stalled."""
GAP_MAX_S: Final = 5.0
"""The most that the time between two samples counts for. The whole host may have been paused."""
CATCH_UP_S: Final = 5.0
"""How long a service gets to work off its backlog, before its checks count again."""
DROP_PAUSES_S: Final = (0.0, 60.0, 240.0, 960.0)
"""How long a standby is kept away after its first drop, and after further ones."""
DROPS_EXPIRE_S: Final = 3600.0


@record
class DrbdCounters:
    """What /proc/drbd says about a device."""

    is_primary: bool = False
    is_frozen: bool = False
    is_in_sync: bool = False
    is_exchanging: bool = False
    """Whether a resync or a verify is under way."""
    local: int = 0
    """lo: the requests for the own disk. Unlike the disk's counter, it includes flushes."""
    pending: int = 0
    """pe: the requests that the peer has not answered."""
    application: int = 0
    """ap: the requests that DRBD has not completed."""
    sent: int = 0
    """ns: the KiB that were sent to the peer."""
    write_ms: int = 0
    """The total duration of the completed writes, from the block layer."""

    @property
    def waits_for_disk(self) -> bool:
        # `local` also counts requests that wait for an extent of the activity log, which the peer can hold up.
        may_wait_for_peer = self.pending or self.is_frozen or self.is_exchanging
        return self.local > 0 and not may_wait_for_peer


@record
class Device:
    """One sample of a block device."""

    has_requests: bool
    progress: int
    """Changes when requests complete."""
    below: tuple[str, ...] = ()
    """The devices that it passes requests to."""
    mirror: DrbdCounters | None = None
    is_counted: bool = True
    """Whether its own counters would show a request that hangs."""


class Stall(NamedTuple):
    lasted_s: float = 0.0
    device: str = ""


@record
class Partner:
    """What the cluster knows about the other host of a service's DRBD resources."""

    can_take_over: bool = False
    """Whether it is ready, and this host would be fenced if its stop failed."""
    stalled: frozenset[str] = frozenset()
    """The resources whose disk it reports as stalled."""


@record
class Verdict:
    """The state of one DRBD resource's IO on this host."""

    is_primary: bool = False
    stalled_disk: str = ""
    """The local device that has stalled, if any."""
    is_peer_late: bool = False
    """Whether writes have waited for the connected peer for STALL_S."""
    holds_up_service: bool = False
    must_drop_peer: bool = False
    must_leave: bool = False


@record
class _Times:
    """For how long each condition has held at every sample of a device."""

    quiet_s: float = 0.0
    """It has completed nothing."""
    waiting_s: float = 0.0
    """It has had requests."""
    undrained_s: float = 0.0
    """It has not just completed all its requests."""
    peer_wait_s: float = 0.0
    """It has had requests for the peer, which has answered none."""


def _waits_for_peer(old: Device, new: Device) -> bool:
    if not (old.mirror and new.mirror and new.mirror.application):
        return False
    if not old.mirror.pending:
        # Before a resync, a write waits only for room in the socket.
        return old.mirror.is_exchanging and old.mirror.application > 0 and new.progress == old.progress
    growth = new.mirror.pending - old.mirror.pending
    has_sent = new.mirror.sent != old.mirror.sent
    has_completed = new.mirror.write_ms != old.mirror.write_ms
    # DRBD counts no answers. Reads and empty flushes complete without one, and send nothing.
    has_answer = growth < 0 or (has_sent and (growth == 0 or has_completed))
    return not has_answer


def _advanced(times: _Times, old: Device, new: Device, gap_s: float) -> _Times:
    is_quiet = new.progress == old.progress
    return _Times(
        quiet_s=times.quiet_s + gap_s if is_quiet else 0.0,
        waiting_s=times.waiting_s + gap_s if old.has_requests and new.has_requests else 0.0,
        undrained_s=times.undrained_s + gap_s if is_quiet or new.has_requests else 0.0,
        peer_wait_s=times.peer_wait_s + gap_s if _waits_for_peer(old, new) else 0.0,
    )


class Stalls:
    """Follows the block devices of one service."""

    def __init__(self) -> None:
        self.devices: Mapping[str, Device] = {}
        """The last sample, by the kernel's names."""
        self._times: dict[str, _Times] = {}
        self._sampled_at = -inf

    def sample(self, devices: Mapping[str, Device], now: float) -> None:
        """Take the counters of the service's devices, and of all those below them."""
        assert now >= self._sampled_at
        gap_s = min(now - self._sampled_at, GAP_MAX_S)
        times = dict.fromkeys(devices, _Times())
        for name in devices.keys() & self.devices.keys():
            times[name] = _advanced(self._times[name], self.devices[name], devices[name], gap_s)
        self.devices = devices
        self._times = times
        self._sampled_at = now

    def _below(self, name: str) -> list[str]:
        return [lower for lower in self.devices[name].below if lower in self.devices]

    def _all_below(self, name: str) -> set[str]:
        lowers = self._below(name)
        return set(lowers).union(*map(self._all_below, lowers))

    def stall_of(self, name: str) -> Stall:
        """Return for how long a device's IO has stood still on this host, and the lowest device at fault (STALL-1)."""
        if name not in self.devices:
            return Stall()
        times = self._times[name]
        lower = max(map(self.stall_of, self._below(name)), default=Stall())
        # A RAID or a multipath device may do without one of its parts.
        inherited_s = min(lower.lasted_s, times.undrained_s)
        lowers = self._all_below(name)
        own_s = min(times.waiting_s, times.quiet_s, *(self._times[device].quiet_s for device in lowers))
        if any(self.devices[device].mirror for device in lowers):
            # Only DRBD's counters tell whom it waits for.
            own_s = 0.0
        return Stall(max(own_s, inherited_s), lower.device if inherited_s else name)

    def unwatched(self, name: str) -> set[str]:
        """Return the lowest devices whose stall no counter between them and this device would show (STALL-6)."""
        if name not in self.devices or self.devices[name].is_counted:
            return set()
        lowers = self._below(name)
        if not lowers:
            return {name}
        return set().union(*map(self.unwatched, lowers))

    def judge(self, resource: str, volumes: Collection[str], partner: Partner, timeout_s: float) -> Verdict:
        """Return the verdict on a DRBD resource whose devices are `volumes`."""
        names = self.devices.keys() & volumes
        mirrors = [mirror for name in names if (mirror := self.devices[name].mirror)]
        stall = max(map(self.stall_of, names), default=Stall())
        stalled_disk = stall.device if stall.lasted_s >= STALL_S else ""
        if not any(mirror.is_primary for mirror in mirrors):
            return Verdict(stalled_disk=stalled_disk)
        is_frozen = any(mirror.is_frozen for mirror in mirrors)
        peer_wait_s = 0.0 if is_frozen else max(self._times[name].peer_wait_s for name in names)
        is_peer_stalled = resource in partner.stalled
        # The peer's report may be old. But a frozen Primary acknowledges nothing.
        may_be_current = is_frozen or all(mirror.is_in_sync for mirror in mirrors)
        has_successor = partner.can_take_over and may_be_current and not is_peer_stalled
        return Verdict(
            is_primary=True,
            stalled_disk=stalled_disk,
            is_peer_late=peer_wait_s >= STALL_S,
            holds_up_service=is_frozen or peer_wait_s > 0 or stall.lasted_s > 0,
            # A disconnect writes to the own disk, and blocks all of DRBD's tools until that is done.
            must_drop_peer=is_peer_stalled and peer_wait_s > 0 and not stall.lasted_s,
            must_leave=has_successor and 0 < timeout_s <= stall.lasted_s,
        )


def is_excused(began: float, held_up_at: float) -> bool:
    """Return whether a check's failure may be due to a disk, which last held the service up at that time (STALL-3)."""
    return began <= held_up_at + CATCH_UP_S


class Drops:
    """Keeps a standby whose disk works only now and then from stalling the owner all the time (STALL-4)."""

    def __init__(self) -> None:
        self._repeats = 0
        self._last_at = -inf

    def add(self, now: float) -> float:
        """Count a drop, and return when the standby may connect again."""
        if now < self._last_at + DROPS_EXPIRE_S:
            self._repeats = min(self._repeats + 1, len(DROP_PAUSES_S) - 1)
        else:
            self._repeats = 0
        self._last_at = now
        return now + DROP_PAUSES_S[self._repeats]
