"""The runner's looks at one QEMU guest: trials on a standby, and watching and forecasts on the owner."""

import os
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

import trio

from totemd.client import TotemdClientError, blocking
from totemd.client._files import Files, files_at
from totemd.errors import OperatorError
from totemd.ha.core.guests.handover import Commitment
from totemd.ha.core.model.conditions import Condition, Effect
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.inquiries import Assessment
from totemd.ha.core.model.warning_kinds import DIVERTED, MISSING, PAUSED_GUEST, UNSTARTABLE
from totemd.ha.core.placing.reasons import REASON_LENGTH_MAX
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import (
    accelerator,
    blueprint,
    custody,
    diskless,
    jobs,
    last_writes,
    locks,
    mobility,
    prospects,
    receiver_unit,
    reception,
    replacement,
    running,
    runs,
    runtime,
    sending,
    settings,
    trial,
    unloadable,
    uses,
)
from totemd.ha.runner.guests.qemu.diskless import Immovable
from totemd.ha.runner.guests.qemu.hosted import is_cluster_upgraded
from totemd.ha.runner.guests.qemu.lookout import Lookout
from totemd.ha.runner.guests.qemu.migrator import Migrator
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.state import StateFile
from totemd.host.clock import clock
from totemd.host.paths import path_exists
from totemd.host.shortage.failures import lacking
from totemd.host.shortage.threads import in_thread
from totemd.ids import NodeId
from totemd.record import record, replace

PASSED_TRIAL_S: Final = 600.0
FAILED_TRIAL_S: Final = 30.0
"""How long the result of a trial holds, unless its circumstances change or an administrator asks."""
FORESIGHT_S: Final = 60.0
CLOSE_FORESIGHT_S: Final = 10.0
"""How often the dry run is repeated for health while the guest stays the same. It may ask other nodes."""
HUNG_S: Final = 20.0
SEVERAL: Final = "its service has several guests, and one would stand still while the next is copied"
_ANSWER_S: Final = 2.0
_MONITOR_S: Final = 0.5
"""How long a dry run waits for the guest's turn, which a command of `totemctl guest monitor` has briefly."""
_RETRIED_IO_S: Final = 0.5
_LAST_WRITES_S: Final = 60
"""How far the noted times of a running guest's images may lag."""
TRIALS: Final = trio.Semaphore(1)
"""Trials take turns, because two guests may use the same port."""


@record
class _Result:
    conditions: tuple[Condition, ...] = ()
    qemu_version: tuple[int, ...] = ()


def _other_members() -> Iterator[NodeId]:
    with blocking.connect(name="totemd-services", timeout_s=_ANSWER_S) as daemon:
        nodes = daemon.nodes()
    yield from (node.nodeid for node in nodes if node.state == "member" and not node.local)


def _lost_run(files: Files, name: str, guest: running.Running) -> str:
    """Return why no start would take the guest's memory, as after a restore of the shared files, or ""."""
    with suppress(TotemdClientError):
        if runs.seems_superseded(files, name, guest.started.run):
            return f"{definition.path_of('run', name)} has changed since its start"
    return ""


class AttendedGuest:
    """The guest `name`, whether it runs on this node or not."""

    def __init__(self, name: str) -> None:
        self.name, self.directory = name, runtime.DIRECTORIES / name
        self.result = self._verdict = _Result()
        self.has_job = False
        self.failure: unloadable.Failure | None = None
        self.failed_start = ""
        """Why the service's start has failed beside a receiver, until `recall_failure` has dealt with that."""
        self.lookout = Lookout(name)
        self._lookout_thread = trio.CapacityLimiter(1)
        self._opened: tuple[uses.Use, ...] = ()
        self._circumstances: object = None
        self._expires_at = 0.0
        self._note: runs.Note | None = None
        self._running: running.Running | None = None
        """As of the last look; None on a standby."""
        self._moves_cold = False
        """On a standby: whether the guest runs elsewhere, and cannot be saved."""
        self._pending: tuple[Condition, ...] = ()
        self._prospects: tuple[Condition, ...] = ()
        self._targets_thread = trio.CapacityLimiter(1)
        self._foreseen: object = None
        self._foreseen_until = 0.0
        self._thread = trio.CapacityLimiter(1)
        self._replacements: tuple[Condition, ...] = ()
        self._files_thread = trio.CapacityLimiter(1)

    @property
    def conditions(self) -> tuple[Condition, ...]:
        clashes = self.lookout.findings if self._running else ()
        return self._replacements + self.result.conditions + clashes + self._prospects + self._pending

    @property
    def has_receiver(self) -> bool:
        return os.access(runtime.receiver_directory(self.name), os.F_OK)

    @property
    def is_unsettled(self) -> bool:
        return os.access(self.directory / "commitment", os.F_OK)

    async def settle(self) -> bool:
        """Take back a migration whose command has ended, as `examine` does too. Return whether it is too late."""
        # The next look replaces the note, and so ends an invited receiver.
        self._note = None
        with suppress(OSError, MemoryError, OperatorError), trio.move_on_after(HUNG_S):
            return await in_thread(self._settle, abandon_on_cancel=True, limiter=self._thread)
        return False

    def _settle(self) -> bool:
        has_left = runtime.read_commitment(self.directory) is Commitment.ENDING
        with suppress(OSError), self._connected(wait=True) as qemu:
            self._recover(qemu)
        return has_left

    def _recover(self, qemu: Qemu) -> bool:
        with files_at(None, "guest", _ANSWER_S) as files:
            return sending.recover(files, self.name, self.directory, qemu)

    @contextmanager
    def _connected(self, *, wait: bool = False, patience_s: float = 0.0) -> Iterator[Qemu]:
        directory = self.directory
        turn = runtime.turn(directory) if wait else runtime.turn_within(directory, patience_s)
        with turn, closing(Qemu(directory, runtime.read_pid(directory))) as qemu:
            qemu.silence_s = _ANSWER_S
            yield qemu

    async def obstacles(self, name: str, service: Definition, provided: trial.Provided) -> Assessment:
        try:
            return await in_thread(
                self._obstacles, name, service, provided, abandon_on_cancel=True, limiter=self._thread
            )
        except BlockingIOError:
            # The guest is starting or moving. The next move finds out for itself.
            return Assessment()
        except (OperatorError, OSError, TotemdClientError) as error:
            return Assessment(why_not_live=str(error))

    def _obstacles(self, name: str, service: Definition, provided: trial.Provided) -> Assessment:
        if not path_exists(self.directory):
            receiver_unit.read_inherited(self.name)
            if not self.has_receiver:
                reception.admit(self._published() or settings.read(self.name, wait_s=0), service, provided)
            return Assessment()
        mover, guest, found = self._own_obstacles(name, provided)
        if cause := mobility.why_it_stays(guest) or mobility.diversion(self.name, guest.note):
            return Assessment(why_it_stays=cause)
        with custody.hold(guest.images) as held:
            barriers = [mover.barrier(guest, held, target, service) for target in _other_members()]
        why_not_saved = found.why_not_saved or mobility.lack_of_room(guest)
        return replace(found, why_not_saved=why_not_saved, barriers=tuple(filter(None, barriers)))

    def _own_obstacles(self, name: str, provided: trial.Provided) -> tuple[Migrator, running.Running, Assessment]:
        with self._connected(patience_s=_MONITOR_S) as qemu, files_at(None, "guest", _ANSWER_S) as files:
            guest = running.describe(qemu, self.directory)
            mover = Migrator(self.name, self.directory, files, name)
            unrecorded = blueprint.try_to_publish(files, self.name, guest) or _lost_run(files, self.name, guest)
            why_not_live = mover.why_not_live(qemu, guest) or unrecorded
            if not why_not_live:
                why_not_live = diskless.obstacle(blueprint.resolved(guest.settings), provided, diskless.describe(qemu))
            why_not_saved = mobility.why_not_saved(self.name, guest) or unrecorded
        job = jobs.obstacle(guest.jobs)
        return mover, guest, Assessment(why_not_live=why_not_live, why_not_saved=why_not_saved, why_not_now=job)

    async def recall_failure(self, nodeid: NodeId) -> None:
        """Update `failure`."""
        if self.failed_start and self.lookout.service:
            service, _ = self.lookout.service
            note = partial(unloadable.note_for_receiver, self.directory, self.name, service, nodeid, self.failed_start)
            with suppress(OSError, MemoryError, OperatorError, TotemdClientError):
                await in_thread(note, abandon_on_cancel=True)
                self.failed_start = ""
        if not os.access(unloadable.path(self.directory), os.F_OK):
            self.failure = None
            return
        with suppress(OSError, MemoryError, OperatorError, TotemdClientError):
            self.failure = await in_thread(unloadable.read, self.directory, abandon_on_cancel=True)

    def _published(self) -> settings.Settings | None:
        with files_at(None, "guest", _ANSWER_S) as files:
            return blueprint.read(files, self.name)

    async def foresee(self, name: str, service: Definition, provided: trial.Provided, *, has_siblings: bool) -> None:
        """Renew the conditions about the next move and boot. They stand if that fails."""
        guest = self._running if path_exists(self.directory) else None
        circumstances = guest, self._moves_cold, service, provided, has_siblings
        with suppress(OSError, MemoryError, OperatorError, TotemdClientError), trio.move_on_after(HUNG_S):
            edit = ""
            if guest:
                edit = await in_thread(blueprint.pending_edit, self.name, guest.settings, abandon_on_cancel=True)
            self._pending = (prospects.pending_edit(name, edit),) if edit else ()
            if circumstances == self._foreseen and clock() < self._foreseen_until:
                return
            if guest:
                self._prospects = await self._foresee_leaving(name, service, provided, has_siblings=has_siblings)
            else:
                self._prospects = await self._foresee_arrival(name, service, provided)
            self._foreseen = circumstances
            needs_target = guest is not None and not guest.settings.state_directory
            self._foreseen_until = clock() + (CLOSE_FORESIGHT_S if self._prospects or needs_target else FORESIGHT_S)

    async def _foresee_leaving(
        self, name: str, service: Definition, provided: trial.Provided, *, has_siblings: bool
    ) -> tuple[Condition, ...]:
        _, guest, found = await in_thread(
            self._own_obstacles, name, provided, abandon_on_cancel=True, limiter=self._thread
        )
        cause = SEVERAL if has_siblings else found.why_not_live
        # With a StateDirectory, other images on a target keep the guest where it is.
        if not guest.settings.state_directory:
            compare = partial(self._compare_images, name, service, guest)
            targets = await in_thread(compare, abandon_on_cancel=True, limiter=self._targets_thread)
            if targets.difference and not last_writes.may_differ(self.name, service):
                return (prospects.other_image(self.name, name, targets.difference),)
            cause = cause or targets.why_not_live
        room = ""
        with trio.move_on_after(_ANSWER_S):
            room = await in_thread(mobility.lack_of_room, guest, abandon_on_cancel=True, limiter=self._targets_thread)
        return tuple(prospects.of_move(self.name, service, guest, cause, found.why_not_saved, room))

    def _compare_images(self, name: str, service: Definition, guest: running.Running) -> prospects.Targets:
        targets = prospects.of_targets(self.name, name, service, guest, _other_members())
        if targets.difference and not last_writes.may_differ(self.name, service) and is_cluster_upgraded():
            # This host may be lost without a stop.
            with files_at(None, "guest", _ANSWER_S) as files:
                last_writes.record(files, self.name, guest.note, guest.written, slack_s=_LAST_WRITES_S)
        return targets

    async def _foresee_arrival(self, name: str, service: Definition, provided: trial.Provided) -> tuple[Condition, ...]:
        try:
            if self._moves_cold and not path_exists(self.directory):
                await in_thread(self._obstacles, name, service, provided, abandon_on_cancel=True, limiter=self._thread)
        except Immovable as cause:
            return (prospects.not_live(self.name, f"this node cannot receive it: {cause}", mobility.NO_DIRECTORY),)
        return ()

    async def examine(self, provided: trial.Provided, *, afresh: bool, is_started: bool) -> None:
        with suppress(OSError, MemoryError, OperatorError), trio.move_on_after(_ANSWER_S):
            self._replacements = await in_thread(self._watch_files, abandon_on_cancel=True, limiter=self._files_thread)
        # Another operation, a busy QEMU, a shortage or a restart of the store leaves the last result standing.
        with suppress(OSError, MemoryError, OperatorError, TotemdClientError):
            if path_exists(self.directory):
                self.result = await in_thread(self._watch, abandon_on_cancel=True, limiter=self._thread)
                await self._watch_claims()
                return
            self._running = None
            if self.has_receiver:
                return
            async with TRIALS:
                result = self._failure(f"its files or QEMU have not answered for {HUNG_S:g} s")
                with trio.move_on_after(HUNG_S):
                    attempt = partial(self._try, provided, afresh=afresh, is_started=is_started)
                    result = await in_thread(attempt, abandon_on_cancel=True, limiter=self._thread)
                self.result = result

    def _failure(self, cause: object) -> _Result:
        text = f"the guest {self.name} would not start: {cause}"[:REASON_LENGTH_MAX]
        return _Result((Condition(UNSTARTABLE, self.name, text),))

    def _try(self, provided: trial.Provided, *, afresh: bool, is_started: bool) -> _Result:
        """Try the guest as it runs, which a move needs, and as it is defined, which a boot needs."""
        published = self._published() if is_started else None
        self._moves_cold = published is not None and not published.state_directory
        defined = None
        try:
            defined = settings.read(self.name, wait_s=0)
        except definition.StoreUnavailable:
            raise
        except OperatorError as error:
            # The audit of the service's files reports it too.
            if published is None:
                return self._failure(error)
        wanted = published or defined
        assert wanted is not None
        edited = defined if defined and (defined.digest != wanted.digest or wanted.hardware.media) else None
        circumstances = trial.circumstances(wanted), edited and trial.circumstances(edited), provided
        if afresh or circumstances != self._circumstances or clock() >= self._expires_at:
            with runtime.turn(self.directory, wait=False):
                if path_exists(self.directory) or self.has_receiver:
                    return self.result
                try:
                    version = trial.run(self.directory, wanted, provided)
                    self._verdict = _Result(tuple(accelerator.of_standby(self.name, wanted.command)), version)
                    holds_s = PASSED_TRIAL_S
                except (OperatorError, OSError) as error:
                    if lacking(error):
                        raise
                    self._verdict, holds_s = self._failure(error), FAILED_TRIAL_S
                if edited and (fault := self._try_boot(edited, provided)):
                    self._verdict = replace(self._verdict, conditions=(*self._verdict.conditions, fault))
                    holds_s = FAILED_TRIAL_S
            self._circumstances, self._expires_at = circumstances, clock() + holds_s
        forecast = self.lookout.forecast(defined) if defined else ()
        # A lock can go at any moment, so this result is not kept.
        verdict = self._failure(lock) if (lock := self._find_lock(wanted)) else self._verdict
        return replace(verdict, conditions=verdict.conditions + forecast)

    def _find_lock(self, wanted: settings.Settings) -> str:
        if self.lookout.service is None:
            return ""
        service, _ = self.lookout.service
        with files_at(None, "guest", _ANSWER_S) as files:
            return locks.obstacle_without_owner(files, service, wanted)

    def _try_boot(self, edited: settings.Settings, provided: trial.Provided) -> Condition | None:
        try:
            trial.run(self.directory, edited, provided)
        except (OperatorError, OSError) as error:
            if lacking(error):
                raise
            path = definition.path_of(settings.KIND, self.name)
            text = f"the guest {self.name} can move here, but would not boot from {path}: {error}"
            return Condition(MISSING, path, text[:REASON_LENGTH_MAX], Effect.LAST_RESORT)
        return None

    def _watch(self) -> _Result:
        with self._connected() as qemu:
            if not self._recover(qemu):
                text = "the guest stays paused until the shared files record that its migration is given up"
                return replace(self.result, conditions=(Condition(PAUSED_GUEST, self.name, text, harms_clients=True),))
            guest = running.describe(qemu, self.directory)
            self.has_job = bool(guest.jobs)
            started = guest.started
            conditions = (*self._diversion(guest.note), *self._pause(qemu, started))
            conditions += tuple(accelerator.of_running(self.name, guest.settings.command, guest.settings.accelerator))
            # Without a saved state, any QEMU will do.
            version = qemu.version() if started.settings.state_directory else ()
            self._opened = uses.opened(qemu)
            self._running = guest
        # This may wait for the store, so a move must not wait for it.
        with files_at(None, "guest", _ANSWER_S) as files:
            # The dry run reports a refusal.
            blueprint.try_to_publish(files, self.name, guest)
        return _Result(conditions, version)

    async def _watch_claims(self) -> None:
        """A file system that hangs must not hold up the other findings, a dry run, or taking a migration back."""
        if self._running is None or self.is_unsettled:
            return
        watch = partial(self.lookout.watch, self._running.started, self._opened)
        with trio.move_on_after(_ANSWER_S):
            await in_thread(watch, abandon_on_cancel=True, limiter=self._lookout_thread)

    def _watch_files(self) -> tuple[Condition, ...]:
        if not path_exists(self.directory):
            return ()
        with self._connected() as qemu:
            guest = running.describe(qemu, self.directory)
        # A file system that hangs must not keep a stop from its turn.
        return replacement.conditions(self.name, guest.images.read())

    def _diversion(self, note: runs.Note) -> Iterator[Condition]:
        if note != self._note:
            with files_at(None, "guest", _ANSWER_S) as files:
                self._note = note if runs.write_note(files, self.name, note) else None
        if text := mobility.diversion(self.name, note):
            yield Condition(DIVERTED, self.name, f"the guest can neither move nor start again, because {text}")

    def _pause(self, qemu: Qemu, started: runtime.Started) -> Iterator[Condition]:
        if qemu.status() in ("paused", "postmigrate"):
            StateFile(Path(started.settings.state_directory), self.name, started.run).undo_interrupted(qemu)
        if (status := qemu.status()) == "io-error":
            # QEMU repeats the request, and pauses again if it still fails.
            qemu.unpause()
            time.sleep(_RETRIED_IO_S)
            status = qemu.status()
        if status == "io-error":
            text = f"QEMU has paused the guest, because {qemu.io_failure()}; it continues once that is repaired"
        elif status == "paused":
            text = "the guest was paused through its monitor; it continues when you type `cont` there"
        else:
            text = f"the guest does not run, and its state in QEMU is {status}"
        if status != "running":
            yield Condition(PAUSED_GUEST, self.name, text, harms_clients=True)
