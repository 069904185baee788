"""Starts a service's addresses and units, and never after its deadline."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

from totemd.ha.core.placing.risks import Machine, Proof, required_proof
from totemd.ha.host_files import update
from totemd.ha.runner.activation.observer import Observer
from totemd.ha.runner.activation.parts import Parts, WorkloadView
from totemd.ha.runner.activation.stopping import Stopper
from totemd.ha.runner.monitor import Findings
from totemd.ha.runner.scope import Role
from totemd.ha.runner.unit_group import RECHECK_S
from totemd.ha.runner.units import Unit
from totemd.host.clock import clock
from totemd.host.paths import path_exists
from totemd.host.shortage.failures import SHORTAGES
from totemd.ownership.rules import OwnerRecord
from totemd.ownership.states import State

EXPIRED: Final = "the service was killed at its deadline, which totemd-services did not renew in time"


class Starter:
    """The first half of the phase STARTING. `Overseer` then decides when the service runs."""

    def __init__(self, service: WorkloadView, parts: Parts, observer: Observer, stopper: Stopper) -> None:
        self._service = service
        self._parts = parts
        self._observer = observer
        self._stopper = stopper
        self.owes_addresses = False
        """Whether the addresses come last, and have yet to be added."""
        self.takes_over = False
        """Whether an earlier runner has begun this start, so that nothing of it may be repeated."""
        self._allows_timed_takeover = False

    def note_record(self, record: OwnerRecord | None) -> None:
        """Take the owner record, as the shared files have it."""
        allows_timed_takeover = record is not None and record.terms.allows_takeover
        if allows_timed_takeover != self._allows_timed_takeover:
            self._allows_timed_takeover = allows_timed_takeover
            self._parts.units.wake()

    async def run(self) -> str:
        """Start what is not active yet. Return why that has failed, or ""."""
        assert self._service.state is State.STARTING
        failure = ""
        async with trio.open_nursery() as tasks:
            tasks.start_soon(self._name_slow_unit)
            try:
                await self._prepare()
                await self._open_guards()
                await self._activate()
            except OSError as error:
                failure = str(error) or type(error).__name__
            tasks.cancel_scope.cancel()
        return failure

    def add_addresses(self) -> None:
        """Put the addresses into the kernel. Raises OSError."""
        with self._before_deadline():
            self._parts.addresses.add(self._parts.presence.deadline)
        self.owes_addresses = False

    async def _name_slow_unit(self) -> None:
        units = self._parts.units
        while True:
            if starting := Findings(units.scope, units.states).starting:
                self._service.explain_start(f"{starting[0]} is starting")
            await trio.sleep(RECHECK_S)

    async def _prepare(self) -> None:
        parts = self._parts
        units = parts.units
        await self._wait_for_mount()
        # systemd reads an inactive unit's file anew at its start, so the scope must be as new.
        if parts.resources.units:
            await parts.host.inventory.rescan(parts.name, units.scope.members)
        await trio.lowlevel.checkpoint_if_cancelled()
        if units.scope.conflicts:
            raise OSError(units.scope.conflicts[0])
        if self._stopper.kept and parts.environment.has_new_token:
            # A unit learns the token only at its start.
            self._stopper.kept = units.scope.kept_in_restart(())
            if not await self._stopper.halt(self._service.definition):
                raise OSError("the units with the previous fencing token did not stop")

    async def _wait_for_mount(self) -> None:
        """Wait until the start has the mount of the shared files, if it needs it. Raise OSError to give up."""
        parts = self._parts
        await parts.examine_mount_need(self._service)
        while awaited := parts.mount_need.try_start():
            await self._service.enter(State.STARTING, awaited)
            await parts.units.wait(RECHECK_S)
            await parts.examine_mount_need(self._service)
            if parts.mount_need.observe().bar:
                raise OSError(awaited)
        await trio.lowlevel.checkpoint_if_cancelled()
        self._service.explain_start("")

    async def _open_guards(self) -> None:
        """Let the units start, once the dead man's switch knows what to kill."""
        parts = self._parts
        await trio.lowlevel.checkpoint_if_cancelled()
        parts.presence.record()
        parts.environment.write()
        if not self.takes_over:
            parts.presence.files.started.unlink(missing_ok=True)
        await parts.host.deadman.confirm()
        await trio.lowlevel.checkpoint_if_cancelled()
        with self._before_deadline():
            update(parts.presence.files.owner, "")

    async def _activate(self) -> None:
        parts = self._parts
        observer = self._observer
        # An address that is adopted would expire without its renewals.
        self.owes_addresses = self._service.definition.address_last and not parts.addresses.remains()
        if not self.owes_addresses:
            self.add_addresses()
        await parts.units.wait_for_systemd()
        # A guest's memory would end with this host, and only a guest that has resumed can be saved.
        if observer.guests.transfer.has_receiver and await parts.systemd.is_shutting_down():
            await parts.units.start_despite_shutdown(self._before_unit)
        else:
            await parts.units.start(await self._units_to_start(), self._before_unit)
        observer.guests.note_started()
        with SHORTAGES.tolerated():
            parts.presence.record()
            parts.presence.files.started.touch()

    async def _units_to_start(self) -> list[str]:
        """Leave out what is done already. Even the start of an active or skipped unit would run its tasks again."""
        units = self._parts.units
        skipped = await units.skipped() if self.takes_over else set()
        scope = units.scope
        tasks = {name for name, member in scope.members.items() if member.unit.is_task}
        if not self.takes_over:
            done = tasks.intersection(self._stopper.kept)
            return [name for name in scope.start_order if name not in done]
        active = {name for name, state in units.states.items() if state.is_up}
        done = tasks | skipped
        if not path_exists(self._parts.presence.files.started):
            done &= {other for name in active for other in scope.started_before([name])}
        dead = [unit.name for unit in reversed(scope.stop_order()) if unit.name not in skipped and self._has_died(unit)]
        names = []
        for name in scope.start_order:
            if name in active or name in done:
                # Nobody has seen these end, and nothing else would start them again.
                pulled_in = scope.reach([name], lambda unit: unit.pulls)
                names += [other for other in dead if other in pulled_in]
            else:
                names.append(name)
        return list(dict.fromkeys(names))

    def _has_died(self, unit: Unit) -> bool:
        units = self._parts.units
        role = units.scope.members[unit.name].role
        if unit.is_task or unit.is_template or role is Role.ON_DEMAND:
            return False
        state = units.states[unit.name]
        if role is Role.WORKER:
            # One that a socket starts may exit when it is idle.
            has_socket = any(name.endswith(".socket") for name in unit.triggered_by)
            return state.active == "failed" if has_socket else state.is_down
        # A command or a job that has failed has had its run.
        return state.active == "failed" and unit.type != "oneshot" and not unit.triggered_by

    async def _before_unit(self) -> None:
        await self._observer.watch_mounts()
        while self._awaits_record():
            await self._service.enter(State.STARTING, "the other nodes have yet to learn that it needs fencing")
            await self._parts.units.wait(RECHECK_S)

    def _awaits_record(self) -> bool:
        """Return whether the record must change first, because `_prepare` has found an edited unit (OWN-14)."""
        machine = Machine(is_virtual=self._parts.host.is_virtual)
        proof = required_proof(self._service.definition, self._service.units, machine)
        return self._allows_timed_takeover and proof is not Proof.TIME

    @contextmanager
    def _before_deadline(self) -> Iterator[None]:
        presence = self._parts.presence
        with self._parts.host.deadman.pulse.acting():
            if presence.is_killed or clock() >= presence.deadline:
                raise OSError(EXPIRED)
            yield
