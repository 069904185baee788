"""The one way in which a service stops. The purpose decides how far the stop goes, and how patient it is."""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Final

import trio

from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.observation import (
    Observation,
    present,
)
from totemd.ha.core.ports import Purpose
from totemd.ha.mounts import seal, table
from totemd.ha.runner.activation.eviction import Evictor
from totemd.ha.runner.activation.presence import Presence
from totemd.ha.runner.footprint import Footprint
from totemd.ha.runner.guests.qemu.attendant import LEAVE_S, Attendant
from totemd.ha.runner.patience import KILL_WAIT_S
from totemd.ha.runner.systemd import Systemd
from totemd.ha.runner.unit_group import RECHECK_S
from totemd.ha.runner.watches.mount_watch import MountWatch
from totemd.host.clock import clock
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.ownership.states import State

KILL_AGAIN_S: Final = 0.1
USERS_WAIT_S: Final = 10.0
"""How long other programs that use a mount get between SIGTERM and SIGKILL."""


class Stopper:
    """Stops one service. `purpose` may change while it does."""

    def __init__(
        self,
        presence: Presence,
        systemd: Systemd,
        watch: MountWatch,
        kill: Callable[[Footprint], object],
        log: Callable[[str], object],
    ) -> None:
        self._presence, self._group = presence, presence.group
        self._systemd = systemd
        self._watch = watch
        self._kill = kill
        self._evictor = Evictor(log)
        self.purpose = Purpose.DEADLINE
        self.kept: Collection[str] = ()
        """The units that a stop for a restart leaves active."""
        self.may_refuse = False
        """Whether the service could go on here instead of moving."""
        self.target: NodeId = 0
        """Where the guests are to migrate before the stop; 0 if they are not."""
        self.stall = ""
        """Describes the stalled disk for which this stop has become a kill."""

    async def run(self, definition: Definition, guests: Attendant, environment: Mapping[str, str]) -> tuple[State, str]:
        """Stop the service. Return HALTED, STOPPED or BLOCKED, and what is in the way."""
        presence, addresses = self._presence, self._presence.addresses
        self._group.patience.allow()
        if not presence.is_killed:
            await self._group.finish_starts(guests.units)
            if refusal := await self._send_off(guests, environment):
                # A task that prepares the guest's disk must not run again under it.
                self.kept = self._group.scope.started_before(guests.units)
                return State.HALTED, refusal
        if definition.address_last or definition.follow or addresses.failure:
            addresses.remove(resets=not addresses.failure)
        if not presence.is_killed:
            # A shortage puts the stop off, because a process that has escaped is found only while its parent lives.
            await self._group.track_escapes()
            # What is left decides whether the stop has worked, not an error on the way.
            with suppress(OSError):
                presence.record()
            with suppress(OSError):
                if self._may_halt() and await self.halt(definition) and self._may_halt():
                    return State.HALTED, ""
            self.kept = ()
            with suppress(OSError):
                await self._stop_units(definition)
        self.kept = ()
        addresses.remove()
        seen = await self._end(definition.terms.stop_s if self.stall else definition.supervision.stop_limit_s)
        if self.stall and not seen.is_absent:
            return State.BLOCKED, f"{self.stall}, and {seen.evidence}"
        if not seen.is_absent:
            return State.BLOCKED, seen.evidence + await self.name_mount_users()
        return State.STOPPED, ""

    async def _send_off(self, guests: Attendant, environment: Mapping[str, str]) -> str:
        """Let the guests leave before their units stop. Return why the service stays instead, or ""."""
        if target := self.target:
            # After a shortage the stop begins again, and the guests may have left by then.
            self.target = 0
            self._group.patience.allow(guests.migration_limit_s)
            refusal = await guests.migrate(environment, target)
            return "" if self.purpose is Purpose.DEADLINE else refusal
        if not self._is_optional():
            return ""
        self._group.patience.allow(LEAVE_S * len(guests.units))
        refusal = await guests.leave(environment)
        return refusal if self._is_optional() else ""

    def _is_optional(self) -> bool:
        return self.purpose is Purpose.MOVE and self.may_refuse

    def _may_halt(self) -> bool:
        return self.purpose is Purpose.RESTART and bool(self.kept) and not self._watch.failure

    async def halt(self, definition: Definition) -> bool:
        """Stop all units but those that are kept. Return whether they are gone, and the others are in order."""
        await self._stop_units(definition)
        # A unit often fails because its file system has.
        await self._watch.follow(self._presence.recorded.mounts, is_active=True)
        return await self._group.is_reduced_to(self.kept)

    async def _stop_units(self, definition: Definition) -> None:
        limit_s = definition.supervision.stop_limit_s

        def patience_s() -> float:
            return min(USERS_WAIT_S, definition.terms.stop_s / 4 if self.purpose is Purpose.DEADLINE else limit_s)

        await self._group.wait_for_systemd()
        later = self._presence.footprint().mounts
        for unit in self._group.scope.stop_order():
            if unit.name in self.kept or unit.name not in self._group.scope.members:
                continue
            if unit.is_disk:
                # Clients of a server outside the service, such as the kernel's nfsd, must not reach the bare directory.
                self._presence.addresses.remove()
            guest_limit_s = definition.terms.stop_s / 2 if self.purpose is Purpose.DEADLINE else limit_s
            await self._group.stop(unit, limit_s, guest_limit_s)
            if unit.kind == "mount" and unit.name in self._group.scope.members:
                later.remove(path := table.mount_point(unit.name))
                disks = set(self._presence.recorded.disks) - table.disks(later)
                self._group.patience.allow(patience_s() + limit_s)
                with trio.move_on_after(patience_s() + limit_s):
                    await self._evictor.free(path, disks, patience_s)
                    if table.is_below(path, later):
                        # This directory goes away with the outer mount.
                        await in_thread(seal.unseal, path, abandon_on_cancel=True)

    async def _end(self, limit_s: float) -> Observation:
        """Kill whatever is left, and return what survives that."""
        group = self._group
        group.patience.allow(limit_s)
        group.stop_all()
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._keep_killing)
            began = progress_at = clock()
            written = 0
            while not (seen := await self.observe()).is_absent and clock() < progress_at + KILL_WAIT_S:
                is_busy = any(state.has_job for state in group.states.values()) and not self._systemd.silent_s
                is_busy |= self._clean_up()
                # An unmount may have much to flush.
                before, written = written, table.writes(self._presence.recorded.disks)
                if (is_busy or written != before) and clock() < began + limit_s:
                    progress_at = clock()
                    await group.unblock_jobs()
                await group.wait(RECHECK_S if is_busy else KILL_AGAIN_S)
            tasks.cancel_scope.cancel()
        group.forget_busy_mounts()
        return seen

    async def _keep_killing(self) -> None:
        """Kill the commands that systemd goes on to run, such as the next ExecStop=."""
        while True:
            await trio.sleep(KILL_AGAIN_S - clock() % KILL_AGAIN_S)
            self._kill(self._presence.footprint())

    def try_again(self) -> None:
        """Go on with a stop that has failed."""
        if (found := self._presence.footprint()).remains():
            self._kill(found)
        if not self._systemd.silent_s and not all(state.is_down for state in self._group.states.values()):
            self._group.stop_all()
        self._clean_up()

    def _clean_up(self) -> bool:
        if self._group.supervised.tracker.kill_soon():
            return True
        if not self._group.payloads.units:
            return False
        return self._group.payloads.clean_up(self._group.states, is_in_use=bool(self._presence.footprint().remains()))

    async def observe(self) -> Observation:
        """Observe all parts of the service, and the work of an earlier stop."""
        if self._evictor.is_busy:
            self._presence.note_active()
            return present("an unmount has not finished")
        return await self._presence.observe()

    async def name_mount_users(self) -> str:
        """Return a clause that names the processes in the way of an unmount, or ""."""
        return await self._evictor.name_users(self._presence.recorded.mounts, self._presence.recorded.disks)
