"""The event loop of totemd-services, the process that runs highly available services on this node.

The loop connects the failover logic (`Runner`) to the daemon, the shared files and systemd.
"""

import os
import signal
import socket
import sys
import threading
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import trio

from totemd.client import open_client
from totemd.client._contending import Follower, poll_lease
from totemd.client.errors import TotemdClientError
from totemd.client.files import DEFAULT_SOCKET
from totemd.errors import printable
from totemd.files.exposed_ring import ExposedRing, check_not_exposed
from totemd.files.reserved import RUNNER_ROLE, SERVICES_FLAG
from totemd.files.trust import root_only
from totemd.ha import host_files
from totemd.ha.core.local.check_times import Standbys, standbys_of
from totemd.ha.core.local.stalls import Partner
from totemd.ha.core.model.conditions import Condition
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.entries import as_caveats
from totemd.ha.core.model.inquiries import Assessment, Inquiry, LogAnswer, LogInquiry
from totemd.ha.core.model.memory import capacity_mib
from totemd.ha.core.model.paths import DEFINITIONS, ROOT
from totemd.ha.core.model.reports import Fitness
from totemd.ha.core.model.snapshot import ParsedFile, Snapshot
from totemd.ha.core.node.runner import CRASHES_MAX, Runner
from totemd.ha.core.placing.eligibility import SHUTTING_DOWN
from totemd.ha.core.ports import Answered, Purpose
from totemd.ha.fencing.agent import call_stored
from totemd.ha.host_files import HOST_ID as HOST_ID
from totemd.ha.node_names import NodeNames
from totemd.ha.runner import review, trials
from totemd.ha.runner.activation.jobs import SharedJobs
from totemd.ha.runner.activation.presence import Leftover, read_leftovers, why_killed
from totemd.ha.runner.addresses import Network
from totemd.ha.runner.audits.surveyor import Surveyor
from totemd.ha.runner.boundary import RETRY_S, contained, describe_bug
from totemd.ha.runner.deadman import Deadman
from totemd.ha.runner.facilities import Facilities
from totemd.ha.runner.footprint import Footprint
from totemd.ha.runner.guests.qemu import attendant
from totemd.ha.runner.guests.qemu.orders import Order, Reply
from totemd.ha.runner.hazards import all_hazards
from totemd.ha.runner.inquiries import Inquiries
from totemd.ha.runner.inventory import Inventory
from totemd.ha.runner.journal import Journal
from totemd.ha.runner.notes import Notes, StoredWarnings
from totemd.ha.runner.pacing import Heap, Pacer
from totemd.ha.runner.sources.scheduler import Scheduler
from totemd.ha.runner.units import template_of
from totemd.ha.runner.vetter import Vetter
from totemd.ha.runner.watchdog import Watchdog
from totemd.ha.runner.watches.watchdog_watch import WatchdogWatch, can_be_paused
from totemd.ha.runner.workload import SystemdWorkload
from totemd.host import usage
from totemd.host.clock import clock, sleep_s
from totemd.host.paths import path_exists
from totemd.host.service_manager import notify_service_manager, one_line
from totemd.host.shortage.crashes import RECENT_S, recent_crashes
from totemd.host.shortage.preparation import prepare_for_shortage
from totemd.host.shortage.sockets import accept, resolve_in_reserved_threads
from totemd.host.shortage.threads import in_thread, retry_in_thread
from totemd.ids import NodeId
from totemd.ownership.rules import Contender, Done, LeaseState
from totemd.ownership.runners import RUNNERS
from totemd.record import replace

POLL_TIMEOUT_S: Final = 5.0
CONNECT_RETRY_S: Final = 0.5
REASON_TIMEOUT_S: Final = 0.5
HOLD_POLL_S: Final = 0.02
HOLD_MAX_S: Final = 8.0
LOG_REPEAT_S: Final = 60.0
COSTLY_STEP_S: Final = 0.001
"""After a longer step the main loop rests, so that the next covers more events."""
REST_MAX_S: Final = 0.1
NAMED_MAX: Final = 20
"""With more services, the unit's status only counts them, every COUNT_S."""
COUNT_S: Final = 1.0

_EVENTS: Final = {
    "started": "started service {}",
    "stopped": "stopped service {}",
    "killed": "killed service {}",
    "stayed": "kept service {}",
    "failed": "saw service {} fail",
    "interrupted": "lost a run of service {}",
    "blocked": "could not stop service {}",
    "damaged": "found a fault in the data of service {}",
    "fenced": "fenced the owner of service {}",
    "unfenced": "could not free service {}",
}
_KINDS: Final = {
    "interrupted": "failed",
    "fenced": "stopped",
    "killed": "stopped",
    "unfenced": "blocked",
    "damaged": "failed",
    "stayed": "started",
}
"""The history has no kinds of event of their own for these."""


def _log(text: str) -> None:
    print(printable(text), file=sys.stderr, flush=True)


async def serve(watchdog: Watchdog, deadman: Deadman) -> None:
    """Run this node's highly available services.

    Return when the cluster has no services left, or when this node has given up its services after a SIGTERM.
    """
    prepare_for_shortage(_log, host_files.RUN)
    resolve_in_reserved_threads()
    if not (path_exists(HOST_ID) and HOST_ID.read_text()):
        with HOST_ID.open("w") as file:
            print(os.urandom(16).hex(), file=file, flush=True)
            os.fsync(file)
    for marker in (host_files.LEAVE_REASON, host_files.GOING, host_files.POWEROFF, host_files.ENDING):
        marker.unlink(missing_ok=True)
    notify_service_manager("READY=1", "STATUS=waiting for totemd")
    is_virtual = await can_be_paused()
    me = Contender(os.urandom(8).hex(), await _wait_for_nodeid(deadman), HOST_ID.read_text().strip())
    notes = Notes()
    async with trio.open_nursery() as tasks:
        await RunnerProcess(me, watchdog, deadman, tasks, notes, is_virtual=is_virtual).run()
        tasks.cancel_scope.cancel()
    await notes.send()


async def _wait_for_nodeid(deadman: Deadman) -> int:
    """Wait for a daemon whose ring may carry services. After an exit, totemd-services.path would start this again."""
    last_logged = ""
    while True:
        deadman.set()
        try:
            async with open_client(name="services") as client:
                check_not_exposed(await client.status())
                return client.welcome.nodeid
        except ExposedRing as refusal:
            if str(refusal) != last_logged:
                last_logged = str(refusal)
                _log(f"no service starts: {refusal}")
                notify_service_manager(f"STATUS=no service starts: {refusal}")
        except TotemdClientError:
            pass
        await trio.sleep(CONNECT_RETRY_S)


def _boot_id() -> str:
    """Return an id that changes when this host boots. The kernel's would stay the same in a container."""
    file = host_files.RUN / "boot-id"
    if not path_exists(file):
        host_files.update(file, os.urandom(8).hex())
    return file.read_text()


class RunnerProcess:
    """The event loop of totemd-services, the process that runs highly available services on this node.

    The class `Runner` makes the failover decisions. This class passes events to `Runner` and does its IO, by
    implementing `totemd.ha.core.ports.Host`.
    """

    def __init__(
        self,
        me: Contender,
        watchdog: Watchdog,
        deadman: Deadman,
        tasks: trio.Nursery,
        notes: Notes,
        *,
        is_virtual: bool = False,
    ) -> None:
        self._complaints: dict[str, float] = {}
        self._me = me
        self._watchdog = watchdog
        self._tasks = tasks
        self._notes = notes
        self._warnings = StoredWarnings(self._log_rate_limited)
        self._deadman = deadman
        self._names = NodeNames()
        total_bytes, _ = usage.memory()
        unstable_until = clock() + RECENT_S if recent_crashes(host_files.RUN) >= CRASHES_MAX else -inf
        self._runner = Runner(
            me, self, _boot_id(), capacity_mib(total_bytes), is_virtual=is_virtual, unstable_until=unstable_until
        )
        self._inventory = Inventory(self._wake, self._log_rate_limited)
        self._network = Network(deadman.pulse.acting)
        self._journal = Journal()
        self._inquiries = Inquiries(
            None,
            DEFAULT_SOCKET,
            me.nodeid,
            self._assess,
            self._stored,
            self._read_log,
            self._log_rate_limited,
            self._obey,
        )
        self._to_kill: list[Footprint] = []
        self._jobs = SharedJobs(self, me.nodeid, self._inquiries.cluster_version)
        scheduler = Scheduler(tasks, self._log_rate_limited)
        for source in (WatchdogWatch(watchdog), *all_hazards()):
            scheduler.add(source)
        self._facilities = Facilities(
            me.nodeid,
            self._inventory,
            self._network,
            scheduler,
            self._kill,
            deadman,
            self._jobs,
            self._workload_changed,
            self._inquiries.publish_log,
            self._standbys,
            self._note_bug,
            _log,
            self.note,
            self._partner,
            self._reports,
            self._note_ending,
            Vetter(self._inventory, self._network, self._inquiries.cluster_version, tasks),
            is_virtual=is_virtual,
        )
        self._files = Follower(
            DEFAULT_SOCKET,
            ROOT,
            self._observe,
            self._log_rate_limited,
            root_only,
            role=RUNNER_ROLE,
            prepare=self._prepare,
        )
        self._pacer = Pacer()
        self._heap = Heap()
        self._prepared: dict[str, SystemdWorkload] = {}
        """The workloads of new services, which `Runner` is about to ask for."""
        self._workloads: dict[str, SystemdWorkload] = {}
        self._surveyor = Surveyor(me.nodeid, self._runner.services, self._workloads)
        scheduler.add(self._surveyor)
        self._leftovers: dict[str, Leftover] = {}
        self._snapshot: Snapshot | None = None
        self._due = trio.Event()
        self._sleep = trio.CancelScope()
        """The main loop's wait for `_due`."""
        self._lease = LeaseState()
        self._leaving = False
        self._has_news = True
        self._status = ""
        self._count_at = 0.0

    async def run(self) -> None:
        """Run the main loop: call `Runner.step` after each event or timer, until the process may exit."""
        self._leftovers = await retry_in_thread(read_leftovers, essential=True)
        for part in (self._names, self._files, self._inventory, self._network, self._inquiries, self._jobs):
            self._tasks.start_soon(part.run)
        self._tasks.start_soon(self._notes.run)
        self._tasks.start_soon(self._warnings.run)
        for task in (self._poll, self._wait_for_signal, self._serve_restart_notices):
            self._tasks.start_soon(task)
        self._tasks.start_soon(self._deadman.run, self._deadman_changed)
        while True:
            self._due = trio.Event()
            with trio.CancelScope() as self._sleep:
                began = clock()
                self._step()
                if self._may_exit():
                    break
                spent_s = clock() - began
                if spent_s > COSTLY_STEP_S and len(self._workloads) > NAMED_MAX:
                    await trio.sleep(min(8 * spent_s, REST_MAX_S))
                await self._due.wait()
        # A poll that is answered now must not cause another step.
        self._due.set()
        is_own = self._runner.feeds_until is not None and not self._has_orphans
        if is_own and all(one.stopped for one in self._runner.services.values() if one.ownership.watchdog_s):
            self._watchdog.disarm()

    def _step(self) -> None:
        """Call `Runner.step`, pass its deadlines on, and have the main loop wake when the next is due."""
        # A host's shutdown sends no second signal to a runner that is leaving already.
        if self._leaving and os.access(host_files.GOING, os.F_OK):
            self._runner.shutdown.is_poweroff = os.access(host_files.POWEROFF, os.F_OK)
            self._runner.leave(SHUTTING_DOWN, Purpose.SHUTDOWN)
        began = clock()
        next_at = self._runner.step(began)
        self._surveyor.forget(self._runner.stepped)
        # The core kills a little earlier, unless the deadline is a predecessor's or the service's step has failed.
        awake = [self._workloads[name] for name in self._runner.awake]
        for workload in awake:
            if workload.deadline <= began:
                workload.kill()
        if self._to_kill:
            self._deadman.kill(self._to_kill)
            self._to_kill = []
        # This precedes the starts and writes that the step has begun, because they run in other tasks (OWN-3).
        if self._runner.feeds_until is not None:
            self._watchdog.allow_feeding(self._runner.feeds_until)
        elif self._snapshot is not None:
            self._watchdog.prolong()
        deadlines = [workload.deadline for workload in awake]
        self._deadman.set(*deadlines, watchdog_s=self._watchdog.timeout_s)
        next_at = min([next_at, *deadlines])
        is_status_due = self._has_news and (len(self._workloads) <= NAMED_MAX or began >= self._count_at)
        if is_status_due or self._leaving or len(self._workloads) != len(self._runner.services):
            self._count_at = began + COUNT_S
            self._has_news = False
            for name in self._workloads.keys() - self._runner.services.keys():
                del self._workloads[name]
            self._show_status()
        self._sleep.deadline = trio.current_time() + max(0, sleep_s(next_at - clock()))

    def _wake(self) -> None:
        self._due.set()

    @property
    def _has_orphans(self) -> bool:
        """Whether an earlier runner has left a service that has a deadline, but no workload."""
        return any(one.deadline and one.deadline.at < inf for one in self._leftovers.values())

    def _may_exit(self) -> bool:
        shutdown = self._runner.shutdown
        if self._leaving:
            return shutdown.may_exit
        if (
            self._workloads
            or self._prepared
            or self._has_orphans
            or self._inquiries.busy
            or shutdown.is_ordered
            or not self._inventory.is_settled
        ):
            return False
        # While the flag or a drop-in exists, totemd-services.path would start the runner again.
        with suppress(OSError):
            return not (path_exists(Path(DEFAULT_SOCKET).with_name(SERVICES_FLAG)) or host_files.drop_ins())
        return False

    def _show_status(self) -> None:
        if len(self._workloads) <= NAMED_MAX:
            states = ", ".join(f"{name} {workload.state.value}" for name, workload in self._workloads.items())
        else:
            counts = Counter(workload.state for workload in self._workloads.values())
            states = ", ".join(f"{count} {state.value}" for state, count in sorted(counts.items()))
        if awaited := ", ".join(self.label(nodeid) for nodeid in sorted(self._runner.shutdown.awaited)):
            status = f"keeping this node's vote until the services have stopped on {awaited}"
            self._log_rate_limited(status)
        elif self._runner.shutdown.keeps_mirroring:
            status = "mirroring the disks until it is clear whether the other hosts power off too"
            self._log_rate_limited(status)
        elif self._snapshot is None:
            status = "waiting for the shared files to become writable"
        else:
            status = f"on this node: {states or 'none'}"
        if status != self._status:
            self._status = status
            notify_service_manager(f"STATUS={one_line(status)}", wait_s=0)

    def _log_rate_limited(self, error: object, prefix: str = "") -> None:
        """Log an error that recurs with every retry, at most once per LOG_REPEAT_S."""
        if clock() >= self._complaints.get(str(error), -LOG_REPEAT_S) + LOG_REPEAT_S:
            self._complaints = {text: at for text, at in self._complaints.items() if clock() < at + LOG_REPEAT_S}
            self._complaints[str(error)] = clock()
            _log(f"{prefix}{error}")

    # Events

    async def _wait_for_signal(self) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            async for _ in signals:
                self._leave(*await self._why_stopped())

    async def _why_stopped(self) -> tuple[str, Purpose]:
        with trio.move_on_after(REASON_TIMEOUT_S), suppress(OSError):
            if await self._inventory.systemd.is_shutting_down():
                return SHUTTING_DOWN, Purpose.SHUTDOWN
        reason = ""
        with suppress(OSError):
            reason = one_line(host_files.LEAVE_REASON.read_text(errors="replace"))
        return reason or "its totemd-services was stopped or restarted", Purpose.MOVE

    def _leave(self, reason: str, purpose: Purpose = Purpose.MOVE) -> None:
        self._leaving = True
        for workload in self._workloads.values():
            workload.note_exit()
        self._runner.leave(reason, purpose)
        self._wake()

    async def _serve_restart_notices(self) -> None:
        host_files.RESTART_SOCKET.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX) as listener:
            listener.setblocking(False)
            listener.bind(str(host_files.RESTART_SOCKET))
            host_files.RESTART_SOCKET.chmod(0o600)
            listener.listen()
            while True:
                connection = await accept(listener)
                with connection, trio.move_on_after(HOLD_MAX_S):
                    self._runner.expect_restart(clock())
                    self._wake()
                    await trio.sleep(HOLD_POLL_S)
                    while not self._runner.ready_for_restart:
                        await trio.sleep(HOLD_POLL_S)

    def _workload_changed(self, name: str) -> None:
        self._has_news = True
        self._runner.workload_changed(name)
        self._wake()

    def _note_bug(self, name: str, error: Exception) -> None:
        self._runner.note_bug(name, error, clock())
        self._wake()

    def _deadman_changed(self) -> None:
        self._log_rate_limited(self._deadman.problem or "the dead man's switch is ready")
        for workload in self._workloads.values():
            workload.wake()

    def _kill(self, footprint: Footprint) -> None:
        self._to_kill.append(footprint)
        self._wake()

    async def _assess(self, inquiry: Inquiry) -> Assessment:
        name = inquiry.name
        definition = inquiry.definition
        resources, current = definition.resources, self._runner.services.get(name)
        known = [*current.definition.resources.addresses] if current else []
        # The nodes answer while a service that is to hand an address over still has it.
        for neighbour in inquiry.beside:
            giver = self._runner.services.get(neighbour.name)
            if giver and giver.placement.standing.owner:
                known += giver.definition.resources.addresses
        try:
            units = await review.assess(self._inventory, name, definition, inquiry.beside)
        except OSError as error:
            units = Assessment(problem=f"cannot examine the units: {error}")
        addresses = await self._network.assess(resources.addresses, resources.interface, known)
        watchdog = self._watchdog.problem() if definition.terms.watchdog_s else ""
        if (workload := self._workloads.get(name)) and workload.resources.units == resources.units:
            guests = workload.guests
            warnings = as_caveats(await guests.look(afresh=True))
            # The asker waits until the node's report says the same.
            guests.wake()
            units = replace(units, warnings=units.warnings + warnings, qemu_version=guests.qemu_version)
            units = await guests.with_obstacles(name, units)
        else:
            units = replace(units, warnings=units.warnings + await review.guest_clashes(name, definition, units))
        answer = replace(
            units,
            problem=units.problem or addresses.problem or watchdog or self._deadman.problem,
            objections=units.objections + addresses.objections,
            warnings=units.warnings + addresses.warnings,
            is_virtual=self._facilities.is_virtual,
        )
        environment = workload.environment_for(definition) if workload else None
        stored = current.definition if current else None
        return await trials.with_trials(answer, inquiry, self._me.nodeid, stored, environment)

    async def _obey(self, order: Order) -> Reply:
        workload = self._workloads.get(order.service)
        return await attendant.answer(workload.guests if workload else None, order)

    def _standbys(self, name: str) -> Standbys:
        return standbys_of(self._runner.services[name].placement, self._me.nodeid)

    def _partner(self, name: str) -> Partner:
        service = self._runner.services.get(name)
        return service.partner() if service else Partner()

    def _reports(self, name: str) -> list[Fitness]:
        return self._snapshot.reports_on(name) if self._snapshot else []

    def _stored(self, name: str) -> Definition:
        return self._runner.services[name].definition

    async def _read_log(self, inquiry: LogInquiry) -> LogAnswer:
        # The rest of the host's journal is not the cluster's business.
        known = {unit.name for one in self._workloads.values() for unit in one.units}
        known.update(unit for one in self._workloads.values() for unit in one.resources.units)
        # A runner that has started without quorum knows its services only by their drop-ins.
        with suppress(OSError):
            known.update(path.parent.stem for path in host_files.drop_ins())
        if not (inquiry.is_for_cluster_unit or inquiry.unit in known or template_of(inquiry.unit) in known):
            return LogAnswer(refusal=f"{inquiry.unit} belongs neither to a highly available service nor to totemd")
        return await self._journal.answer(inquiry)

    async def _prepare(self, files: Mapping[str, tuple[int, bytes]]) -> None:
        """Parse the changed files and build the new services' workloads, with pauses."""
        versions = self._snapshot.versions if self._snapshot else {}
        parsed = []
        for path, (version, data) in files.items():
            if version != versions.get(path):
                parsed.append(ParsedFile(path, data))
                await self._pacer.pause_if_busy()
        snapshot = Snapshot(files, self._snapshot, parsed)
        for name in snapshot.definitions.keys() - self._runner.services.keys() - self._prepared.keys():
            with contained(partial(self.log_bug, name)):
                self._prepared[name] = self._new_workload(name, snapshot.definitions[name])
            await self._pacer.pause_if_busy()
        if self._snapshot is None:
            await self._take_over()
        self._snapshot = snapshot

    async def _take_over(self) -> None:
        """Relieve the earlier switch. Until now, this process could neither renew a deadline nor verify a stop."""
        await self._deadman.take_over()
        self._watchdog.prolong()
        for name, leftover in self._leftovers.items():
            self._tasks.start_soon(self._clear_away, name, leftover)
        self._has_news = True

    async def _clear_away(self, name: str, leftover: Leftover) -> None:
        """Wait until the deadline has ended a service that has no definition any more, and delete its record."""
        while leftover.deadline is not None and leftover.deadline.at < inf:
            await trio.sleep(RETRY_S)
            if name not in self._leftovers:
                return
            with suppress(OSError):
                is_over = clock() > leftover.deadline.at + RETRY_S and not leftover.footprint.remains()
                if is_over and await self._deadman.release(name) and name in self._leftovers:
                    del self._leftovers[name]
                    self.note(name, "killed", why_killed(leftover.deadline.at))
                    host_files.ServiceFiles(name).remove()

    def _new_workload(self, name: str, definition: Definition) -> SystemdWorkload:
        self._heap.grow()
        workload = SystemdWorkload(name, definition, self._facilities, self._leftovers.get(name))
        self._leftovers.pop(name, None)
        return workload

    async def _run_workload(self, name: str, workload: SystemdWorkload) -> None:
        with contained(partial(self._note_bug, name)):
            await workload.wait_for_scope()
            self._heap.grow()
            await workload.run()

    def _observe(self, files: Mapping[str, tuple[int, bytes]], read_at: float, now: float) -> None:
        assert self._snapshot is not None
        for path, error in self._snapshot.invalid.items():
            if files[path][1]:
                self._log_rate_limited(f"ignoring the shared file {path}: {error}")
            else:
                self._log_rate_limited(
                    f"ignoring the shared file {path}: it is empty, or users other than root can change it"
                )
        self._jobs.observe(self._snapshot)
        for name, workload in self._workloads.items():
            with contained(partial(self._note_bug, name)):
                workload.note_record(self._snapshot.owners.get(name))
        self._runner.observe(self._snapshot, read_at, now)
        self._inventory.set_definitions(self._snapshot.definitions)
        self._inventory.set_unreadable({path.removeprefix(f"{DEFINITIONS}/") for path in self._snapshot.invalid})
        self._wake()

    async def _poll(self) -> None:
        runner, me = self._runner, self._me.instance
        await poll_lease(
            None,
            RUNNERS,
            me,
            lambda: runner.poll_s,
            POLL_TIMEOUT_S,
            self._polled,
            self._log_rate_limited,
            entry=runner.entry,
            marks=runner.marks,
        )

    def _polled(self, lease: LeaseState, sent_at: float, now: float) -> None:
        if (lease.present or {}).get(self._me.instance, self._me.nodeid) != self._me.nodeid:
            self._log_rate_limited("this host's node id has changed: restarting totemd-services")
            self._leave("its node id has changed")
        if lease.quorate and lease.members != self._surveyor.members:
            # Neighbours that were in another partition may have missed the earlier announcements.
            self._network.announce_all()
            self._names.refresh()
        self._surveyor.members = lease.members if lease.quorate else ()
        was_told = self._runner.shutdown.must_power_off
        was_ending = self._runner.shutdown.is_ending
        self._runner.polled(lease, sent_at, now)
        if self._runner.shutdown.is_ending != was_ending:
            with suppress(OSError):
                (host_files.ENDING.unlink if was_ending else host_files.ENDING.touch)()
        if self._runner.shutdown.must_power_off and not was_told:
            self._tasks.start_soon(self._power_off)
        has_news = lease != self._lease
        self._lease = lease
        if has_news or self._due.is_set() or self._leaving or not self._workloads:
            self._wake()
        else:
            # This is an idle runner's usual step, and a switch to the main loop would cost as much again.
            self._step()

    async def _power_off(self) -> None:
        _log("powering off this host, because an administrator is shutting the cluster down")
        try:
            await self._inventory.systemd.power_off()
        except OSError as error:
            _log(f"cannot power off this host: {error}")

    # The interface `Host`

    def workload(self, name: str, definition: Definition) -> SystemdWorkload:
        workload = self._prepared.pop(name, None) or self._new_workload(name, definition)
        self._workloads[name] = workload
        if self._leaving:
            workload.note_exit()
        workload.note_record(self._snapshot.owners.get(name) if self._snapshot else None)
        self._inventory.subscribe(name, workload)
        self._surveyor.introduce(workload)
        self._tasks.start_soon(self._run_workload, name, workload)
        return workload

    def write(self, path: str, data: bytes, if_version: int | None, done: Done) -> None:
        def finish(version: int, now: float) -> None:
            done(version, now)
            if not version and self._runner.cannot_report:
                self._log_rate_limited("cannot write this node's report, so other nodes cannot tell what it can run")
            self._wake()

        self._files.write(path, data, if_version, finish)

    def feed_watchdog(self, timeout_s: int) -> str:
        if self._has_orphans:
            # They may rely on the device.
            timeout_s = timeout_s or self._watchdog.timeout_s
        if timeout_s:
            fenced = [name for name, service in self._runner.services.items() if service.is_fenced]
            self._watchdog.cover([*fenced, *self._leftovers])
        return self._watchdog.feed(timeout_s)

    def call_agent(self, nodeid: int, action: str, deadline: float, done: Answered) -> Callable[[], None]:
        withdrawn = threading.Event()

        def withdraw() -> None:
            withdrawn.set()
            _log(f"no longer powering off node {nodeid}, which has recovered")

        async def call() -> None:
            power, error = await in_thread(call_stored, nodeid, action, deadline, withdrawn, abandon_on_cancel=True)
            done(power, error, clock())
            self._wake()

        if action == "off":
            self._log_rate_limited(f"powering off node {nodeid}")
        self._tasks.start_soon(call)
        return withdraw

    def label(self, nodeid: NodeId) -> str:
        return self._names.label(nodeid)

    def note(self, name: str, event: str, text: str) -> None:
        message = _EVENTS[event].format(name) + (text and f": {text}")
        _log(message)
        self._notes.add(f"service_{_KINDS.get(event, event)}", message, name)

    def stored_warnings(self, name: str) -> tuple[Condition, ...]:
        return self._warnings.get(name)

    def store_warnings(self, name: str, warnings: tuple[Condition, ...]) -> None:
        self._warnings.set(name, warnings)

    def log_bug(self, name: str, error: Exception) -> None:
        # One exception can concern a thousand services. The warnings name them all.
        self._log_rate_limited(describe_bug(error), f"service {name}: ")

    def _note_ending(self, name: str, text: str) -> None:
        self._notes.add("service_stopped", f"{text}, a payload of service {name}", name)
