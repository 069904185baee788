"""The processes that totemd runs for DRBD on one simulated host, around the real decisions of `ha.storage.drbd.core`.

A process is a generator that yields how long it sleeps. Anything can happen between two of its steps.
"""

from collections.abc import Callable, Generator
from functools import lru_cache
from typing import Any, Final

from simulator.drbd.kernel import Disk, Kernel, Link, State
from simulator.drbd.site import Machine, Site
from totemd.ha.core.local.stalls import Verdict
from totemd.ha.storage.drbd import core, repairs

type Process = Generator[float, None, Any]
type Rule = Callable[[core.Record | None, core.Look], core.Record | None]

# As in `ha.storage.drbd`, whose IO the simulator does not import.
POLL_S: Final = 1.0
RETRY_S: Final = 0.5
BRIEFLY_S: Final = 10.0
REPAIR_S: Final = 20.0
FROZEN_S: Final = 500.0

WATCHDOG_S: Final = 30.0


@lru_cache(maxsize=256)
def _volume(state: State, uuids: tuple[int, ...], frozen: bool, has_received: bool, out_of_sync: bool) -> core.Volume:
    return core.Volume(
        state.link.name,
        "Primary" if state.primary else "Secondary",
        "Primary" if state.peer_primary else "Secondary" if state.connected else "Unknown",
        state.disk.name,
        state.peer_disk.name,
        frozen,
        core.Generation(*(f"{uuid:X}" if uuid and state.disk != Disk.Diskless else "" for uuid in uuids)),
        has_received,
        out_of_sync and state.disk != Disk.Diskless,
    )


class Server(Machine):
    """A host with its runner, unit and handlers."""

    def __init__(self, world: Site, kernel: Kernel) -> None:
        super().__init__(kernel)
        self.world = world
        self.must_stop = self.is_leaving = self.unbroken = self.mirrored = False
        self.starts_nothing = False
        """Whether the runner takes part in a shutdown."""
        self.verdict = Verdict()
        self.dropped_until: float | None = None
        """When to reconnect, if the runner has dropped the standby."""
        self.processes: list[Process] = []
        self.kills = 0
        """How often the handlers were killed."""

    def look(self, in_sync_s: float = 0.0) -> core.Look:
        kernel = self.kernel
        volume = _volume(kernel.state, kernel.generations, kernel.frozen, kernel.has_received, kernel.out_of_sync)
        self.unbroken = core.is_unbroken(self.unbroken, (volume,), in_sync_s)
        self.mirrored = core.is_mirrored(self.mirrored, (volume,))
        return core.Look(f"n{self.kernel.number}", (volume,), self.unbroken, mirrored=self.mirrored)

    def is_ready(self) -> bool:
        return self.world.has_store(self) and not core.obstacle(self.world.record, self.look())

    def update(self, rule: Rule) -> Process:
        """Read, look, and write by compare-and-set. Return whether the rule agreed, or None if the store failed."""
        world = self.world
        yield world.delay()
        if not world.has_store(self):
            return None
        found, version = world.record, world.version
        yield world.delay()
        try:
            new = rule(found, self.look())
        except core.NotCurrent as error:
            world.say(self, f"{rule.__name__} is refused: {error}")
            return False
        if new is None:
            return True
        self.unsettled += 1
        replies: list[bool] = []
        # The request outlives a sender that times out or dies.
        delay_s = world.delay() * (20 if self.faults["lossy"] else 1)
        world.at(world.now + delay_s, world.commit, self, new, version, replies)
        yield min(delay_s, BRIEFLY_S) + world.delay()
        return True if replies else None

    def persist(self, rule: Rule, limit_s: float) -> Process:
        """Repeat `update` as a handler does, which may be killed."""
        kills, deadline = self.kills, self.world.now + limit_s
        while (done := (yield from self.update(rule))) is None and kills == self.kills and self.world.now < deadline:
            yield RETRY_S
        return done and kills == self.kills

    def fence_peer(self, connections: int) -> Process:
        # DRBD writes its metadata first.
        while self.is_hung:
            yield RETRY_S
        consents = yield from self.persist(core.fence, FROZEN_S if self.kernel.frozen else BRIEFLY_S)
        self.kernel.fence_peer_exited(4 if consents else 1, connections)

    def unfence_peer(self) -> Process:
        yield from self.persist(core.refresh, BRIEFLY_S)

    def local_io_error(self) -> Process:
        if core.must_stay_apart(self.look().volumes, mirrored=self.mirrored):
            yield self.world.delay()
            self.disconnect()
        self.kernel.local_io_error_exited()

    def watch(self) -> Process:
        """Do the runner's periodic work."""
        world, kernel = self.world, self.kernel
        well_at = world.now
        equal_at = world.now
        in_sync_at: float | None = None
        owes_connect = False
        while True:
            look = self.look(world.now - (in_sync_at or world.now))
            in_sync_at = (in_sync_at or world.now) if look.volumes[0].are_both_up_to_date else None
            if not look.differs:
                equal_at = world.now
            self.track_differences(look, world.now - equal_at)
            owes_connect &= kernel.state.link == Link.StandAlone
            if kernel.state.link != Link.StandAlone:
                self.dropped_until = None
            owes_connect |= self.dropped_until is not None and world.now >= self.dropped_until
            if kernel.frozen and self.verdict.stalled_disk:
                yield POLL_S
                continue
            needs_consent = kernel.frozen and kernel.state.peer_disk == Disk.DUnknown
            if core.must_stay_apart(look.volumes, mirrored=self.mirrored):
                self.disconnect()
            elif not needs_consent and kernel.state.link != Link.StandAlone:
                well_at = world.now
            elif world.now > well_at + REPAIR_S:
                well_at = world.now
                if not needs_consent or (yield from self.update(core.fence)):
                    self.disconnect()
                    owes_connect |= needs_consent
                    yield world.delay()
                    if owes_connect or repairs.has_given_up("\n".join(kernel.messages), "r0", before=False):
                        self.reconnect()
            if core.refresh(world.record, look):
                yield from self.update(core.refresh)
            if self.is_ready():
                world.judge_ready(kernel)
            yield POLL_S

    def track_differences(self, look: core.Look, differing_s: float) -> repairs.Differences | None:
        world = self.world
        failed_verify = self.kernel.out_of_sync and repairs.has_failed_verify("\n".join(self.kernel.messages), ["0"])
        known = repairs.track(world.differences, look, failed_verify=failed_verify, differing_s=differing_s)
        if known != world.differences and world.has_store(self):
            world.differences = known
            world.say(self, known)
        return known

    def reconnect(self) -> None:
        known = self.track_differences(self.look(), 0.0)
        if self.kernel.state.link == Link.StandAlone and not repairs.is_undecided(known):
            self.world.judge_reconnect(self)
            self.connect()

    def disconnect(self) -> None:
        if self.kernel.state.link != Link.StandAlone:
            self.kernel.lose_connection(Link.StandAlone)

    def connect(self) -> None:
        if self.kernel.state.link == Link.StandAlone:
            self.kernel.up(attach=False)

    def promote(self) -> Process:
        """Run `drbdadm primary`."""
        kernel = self.kernel
        while kernel.state.link >= Link.WFReportParams and not self.world.can_agree:
            yield self.world.delay()
        if self.world.owner == kernel.number and not core.may_promote(self.look().volumes):
            return
        if kernel.needs_consent:
            yield from self.fence_peer(kernel.connections)
        # DRBD asks no handler while it is connected, so nothing could refuse a promotion by hand.
        if not kernel.state.connected or (self.world.can_agree and self.world.owner == kernel.number):
            kernel.promote()

    def stop(self) -> Process:
        """Stop the unit. Frozen writes block that, until the watchdog resets the host."""
        deadline = self.world.now + WATCHDOG_S
        while self.kernel.pending or self.kernel.stalled or (self.is_hung and self.kernel.state.primary):
            if self.world.now > deadline:
                self.world.inject("power", self.kernel.number, POLL_S)
            yield 0.5
        if self.kernel.state.primary:
            self.kernel.demote()

    def run(self) -> Process:
        """Own the service whenever it is free, and write to the disk."""
        world, kernel = self.world, self.kernel
        while not self.faults["shutdown"]:
            yield 3 * POLL_S * world.random.random()
            if not world.owner and not (self.starts_nothing or self.verdict.stalled_disk) and self.is_ready():
                world.owner = kernel.number
            elif not (self.faults["stray"] and kernel.needs_consent):
                continue
            self.must_stop = bool(self.faults["shutdown"])
            if world.owner != kernel.number or (yield from self.update(core.claim)):
                yield from self.promote()
            while kernel.state.primary and kernel.state.disk == Disk.UpToDate and not self.must_stop:
                if not self.is_hung:
                    kernel.write(world.next_write())
                self.must_stop = not (world.is_quorate(self) if world.owner == kernel.number else self.faults["stray"])
                yield world.write_gap_s * world.random.random()
            self.must_stop = True
            yield from self.stop()
            if world.owner == kernel.number:
                world.owner = 0
            yield POLL_S
        self.is_leaving = True
        while kernel.state.link >= Link.WFReportParams and not world.can_agree:
            yield world.delay()
        kernel.disconnect()
        kernel.detach()
        world.inject("power", self.kernel.number, POLL_S)
