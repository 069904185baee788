"""The runner's part in a service's QEMU guests: a standby tries and receives them, and the owner watches them."""

import os
import shlex
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import trio

from totemd.client import TotemdClientError
from totemd.documents import InvalidDocument, decode
from totemd.errors import OperatorError
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import QEMU_UNIT, Definition
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.observation import Observation
from totemd.ha.mounts.table import mount_point
from totemd.ha.runner.checks import run_command
from totemd.ha.runner.guests.qemu import complaints, jobs, orders, receiver_unit, reception, runtime, sharing, trial
from totemd.ha.runner.guests.qemu.attended import PASSED_TRIAL_S, SEVERAL, TRIALS, AttendedGuest
from totemd.ha.runner.guests.qemu.diskless import Immovable, Unforeseen
from totemd.ha.runner.guests.qemu.orders import Order, Reply, Step, Verdict
from totemd.ha.runner.guests.qemu.runtime import Report
from totemd.ha.runner.scope import Scope
from totemd.ha.runner.sources.source import ServiceSource, Watched
from totemd.host.paths import path_exists
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.ownership.migration import JobWait, Phase, Transfer
from totemd.record import replace

LOOK_S: Final = 5.0
UNSETTLED_S: Final = 0.5
"""The interval while there is a receiver, or a migration to take back."""
LEAVE_S: Final = 3600.0
"""After this long, a save is given up, and the move refused."""


class Attendant(ServiceSource):
    """Attends to the QEMU guests among one service's units. `changed` is called when `transfer` changes."""

    topic = "guests"
    # The trials of all guests take turns, and each reports a hang by itself.
    valid_s = PASSED_TRIAL_S
    if_unknown = Effect.LAST_RESORT
    # A trial right after a stop would be in the way of a restart.
    follows_changes = False

    def __init__(
        self,
        nodeid: NodeId,
        service: Callable[[], Definition],
        is_stopped: Callable[[], bool],
        changed: Callable[[], object],
    ) -> None:
        self._nodeid, self._service, self._is_stopped, self._changed = nodeid, service, is_stopped, changed
        self._provided = trial.Provided()
        self.units: dict[str, AttendedGuest] = {}
        self.transfer = Transfer()
        self._copy = trio.CancelScope()
        self._must_leave = False
        self._starting_at = 0.0

    def follow(self, scope: Scope) -> None:
        """Take the service's current scope."""
        matches = filter(None, map(QEMU_UNIT.fullmatch, scope.members))
        self.units = {match[0]: self.units.get(match[0]) or AttendedGuest(match[1]) for match in matches}
        units = [member.unit for member in scope.members.values() if not member.unit.name.startswith("systemd-")]
        self._provided = trial.Provided(
            tuple(f"{mount_point(unit.name)}/" for unit in units if unit.kind == "mount"),
            tuple(address.partition("/")[0] for address in self._service().resources.addresses),
            any(unit.kind == "service" and (unit.name not in self.units or len(unit.programs) > 1) for unit in units),
        )
        self.transfer = replace(self.transfer, has_receiver=self._has_receiver())
        self.restart()

    def concerns(self, service: Watched) -> bool:
        return bool(self.units)

    def pause_s(self) -> float:
        is_unsettled = self.transfer.has_receiver or any(guest.is_unsettled for guest in self.units.values())
        return UNSETTLED_S if is_unsettled else LOOK_S

    def first_result(self) -> Observation:
        return Observation(conditions=self._conditions())

    async def examine(self, service: Watched) -> tuple[Condition, ...]:
        for guest in self.units.values():
            guest.lookout.service = (service.name, service.definition)
        await self.look()
        for guest in self._attended():
            await guest.foresee(service.name, self._service(), self._provided, has_siblings=len(self.units) > 1)
        service.exposed.update(qemu_version=self.qemu_version, unloadable_runs=self._unloadable_runs())
        return self._conditions()

    def _has_receiver(self) -> bool:
        return any(guest.has_receiver for guest in self.units.values())

    def _report(self, transfer: Transfer) -> None:
        if transfer != self.transfer:
            self.transfer = transfer
            self._changed()

    async def look(self, *, afresh: bool = False) -> tuple[Condition, ...]:
        """Watch or try the guests. With `afresh`, do not rely on earlier trials."""
        self._report(replace(self.transfer, has_receiver=self._has_receiver()))
        for guest in self._attended():
            await guest.recall_failure(self._nodeid)
            # During a stop, a trial could keep the service's mount busy.
            if self._is_stopped() or path_exists(guest.directory):
                await guest.examine(self._provided, afresh=afresh, is_started=self._service().started)
        if self.transfer.job is JobWait.RUNNING and not any(guest.has_job for guest in self.units.values()):
            self._report(replace(self.transfer, job=JobWait.ENDED))
        return self._conditions()

    def _attended(self) -> list[AttendedGuest]:
        is_allowed = self._nodeid in (self._service().allow or (self._nodeid,))
        return [guest for guest in self.units.values() if is_allowed or path_exists(guest.directory)]

    def _conditions(self) -> tuple[Condition, ...]:
        failures = (guest.failure.condition for guest in self._attended() if guest.failure)
        return (*failures, *(condition for guest in self._attended() for condition in guest.conditions))

    def _unloadable_runs(self) -> tuple[str, ...]:
        return tuple(guest.failure.run.ident for guest in self._attended() if guest.failure)

    @property
    def qemu_version(self) -> tuple[int, ...]:
        """See `Exposure`."""
        return max((guest.result.qemu_version for guest in self._attended()), default=())

    async def leave(self, environment: Mapping[str, str]) -> str:
        """Save the guests or shut them down. Return why one runs on instead, or "". Raises OSError.

        The unit's stop command could not refuse: systemd kills whatever it leaves.
        """
        self.transfer = replace(self.transfer, job=JobWait.NONE)
        for guest in self.units.values():
            command, output = f"exec totemd-services qemu leave {shlex.quote(guest.name)}", bytearray()
            variables = {**environment, "RUNTIME_DIRECTORY": str(guest.directory)}
            status = await run_command(command, variables, LEAVE_S, output)
            if status == os.EX_TEMPFAIL:
                self._await_job(guest)
            if status != 0:
                return _last_line(output) or f"the save of {guest.name} was interrupted"
        return ""

    def _await_job(self, guest: AttendedGuest) -> None:
        guest.has_job = True
        self._report(replace(self.transfer, job=JobWait.RUNNING))

    # Live migration

    async def with_obstacles(self, name: str, found: Assessment) -> Assessment:
        """Add what is in the way of a move of the service `name` from this node, or to it."""
        found = replace(found, why_not_live=SEVERAL if len(self.units) > 1 else "")
        for guest in self.units.values():
            more = await guest.obstacles(name, self._service(), self._provided)
            found = replace(
                found,
                why_not_live=found.why_not_live or more.why_not_live,
                why_not_saved=found.why_not_saved or more.why_not_saved,
                why_not_now=found.why_not_now or more.why_not_now,
                why_it_stays=found.why_it_stays or more.why_it_stays,
                barriers=found.barriers + more.barriers,
            )
        return found

    @property
    def migration_limit_s(self) -> float:
        """After how long the command that migrates is killed."""
        return self._service().migration_timeout_s + 2 * orders.ANSWER_S + jobs.FINISH_S + jobs.CANCEL_S

    def expect_migration(self, *, must_leave: bool) -> None:
        """Prepare for `migrate`, which can be interrupted from now on. See `Workload.migrate`."""
        self._must_leave = must_leave
        self._copy = trio.CancelScope()
        self.transfer = Transfer(has_receiver=self.transfer.has_receiver)

    def interrupt(self) -> None:
        """Kill the command that migrates. `migrate` then takes back what can be taken back."""
        self._copy.cancel()

    async def migrate(self, environment: Mapping[str, str], target: NodeId) -> str:
        """Copy the guest to a receiver on `target`, and end its QEMU. Return why it stays instead, or ""."""
        if len(self.units) != 1:
            self._report(replace(self.transfer, is_impossible=True))
            return SEVERAL
        (guest,) = self.units.values()
        variables = {
            **environment,
            "RUNTIME_DIRECTORY": str(guest.directory),
            "TOTEMD_SOURCE": str(self._nodeid),
            "TOTEMD_TARGET": str(target),
        }
        if self._must_leave:
            variables["TOTEMD_MUST_LEAVE"] = "1"
        report = await self._run_migration(guest.name, variables)
        if report.progress.phase is Phase.RELEASING or await guest.settle():
            self._report(replace(self.transfer, progress=replace(self.transfer.progress, phase=Phase.RELEASING)))
            return ""
        if report.has_job:
            self._await_job(guest)
        self.restart()
        self._report(replace(self.transfer, is_impossible=report.is_impossible))
        return report.cause or "the copy of its memory was interrupted"

    async def _run_migration(self, name: str, variables: Mapping[str, str]) -> Report:
        output = bytearray()
        report = Report()

        def read_report() -> None:
            nonlocal report
            with suppress(InvalidDocument):
                report = decode(Report, _last_line(output).encode())
            if report.cause or report.progress.phase is Phase.RELEASING:
                # The guest may stand still, so the command's exit is not awaited.
                self._copy.cancel()
            else:
                self._report(replace(self.transfer, progress=report.progress))

        command = f"exec totemd-services qemu migrate {shlex.quote(name)}"
        with self._copy:
            try:
                status = await run_command(command, variables, self.migration_limit_s, output, read_report)
            except (OSError, MemoryError) as error:
                return Report(cause=f"its migration could not begin: {error}")
            if status is not None and status > 0:
                return Report(cause=_last_line(output))
        read_report()
        return report

    async def receive(self, order: Order) -> Reply:
        """Look at the images, or start a receiver. Raises OperatorError, OSError or TotemdClientError."""
        if receiver_unit.of_guest(order.guest) not in self.units:
            raise Immovable(f"{order.guest} is not part of the service there")
        if order.step is Step.LOOK:
            return Reply(marks=await in_thread(sharing.look, order, self._provided, abandon_on_cancel=True))
        try:
            # A trial may have the guest's ports.
            async with TRIALS:
                await in_thread(reception.prepare, order, self._service(), self._provided)
                return await reception.relay(order)
        finally:
            self._report(replace(self.transfer, has_receiver=self._has_receiver()))
            self.restart()

    def note_starting(self) -> None:
        self._starting_at = time.monotonic()
        self.transfer = replace(self.transfer, pause_s=0.0)

    def note_failed_start(self, cause: str) -> None:
        """Take note of a failure that may have come before a guest's own start command, such as that of a mount."""
        for guest in self.units.values():
            guest.failed_start = cause if guest.has_receiver else ""

    def note_started(self) -> None:
        """Learn whether the units' start has resumed a guest from a receiver."""
        for guest in self.units.values():
            if pause_s := runtime.take_pause_s(guest.directory):
                durations = runtime.read_durations(guest.directory, pause_s, self._starting_at)
                self.transfer = replace(self.transfer, pause_s=pause_s, durations=durations)


async def answer(attendant: Attendant | None, order: Order) -> Reply:
    """Carry out another node's order. A runner that has just started may have no attendant for the service yet."""
    try:
        if order.step is Step.CONFIRM:
            return await reception.relay(order)
        if order.step is Step.EXPLAIN:
            return Reply(cause=await in_thread(complaints.read, order.guest, order.ident, abandon_on_cancel=True))
        if order.step in (Step.LOOK, Step.OPEN) and attendant:
            return await attendant.receive(order)
    except Immovable as error:
        return Reply(Verdict.IMPOSSIBLE, str(error), is_unforeseen=isinstance(error, Unforeseen))
    except (OperatorError, OSError, TotemdClientError) as error:
        return Reply(Verdict.FAILED, str(error))
    return Reply(Verdict.FAILED, "its totemd-services is not ready")


def _last_line(output: bytearray) -> str:
    return output.decode(errors="replace").strip().rpartition("\n")[2].removeprefix("totemd-services: ")
