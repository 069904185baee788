"""Starts a guest by resuming or booting it, and stops it by migrating it, saving it or shutting it down.

Each may be killed at any point. A published state stays usable until the next run is recorded, which happens only
when a new QEMU is ready to execute the guest.
"""

import os
import signal
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from totemd.admin.service_units import systemctl
from totemd.client import TotemdClientError, blocking, requests
from totemd.client._files import Files, files_at
from totemd.documents import encode
from totemd.errors import OperatorError, printable
from totemd.ha.core.guests.handover import Commitment, source_may_continue
from totemd.ha.core.model.inquiries import Barrier
from totemd.ha.core.model.memory import MIB
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import (
    blueprint,
    custody,
    drives,
    jobs,
    keeper,
    locks,
    mobility,
    open_files,
    orders,
    resumption,
    running,
    runs,
    runtime,
    sending,
    settings,
    sharing,
    state,
    transfer,
    unloadable,
)
from totemd.ha.runner.guests.qemu.admission import Admission
from totemd.ha.runner.guests.qemu.custody import Held, Replaced
from totemd.ha.runner.guests.qemu.diskless import Immovable, Unforeseen
from totemd.ha.runner.guests.qemu.jobs import Busy
from totemd.ha.runner.guests.qemu.orders import Ask
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.resumption import InFile, InReceiver, Memory
from totemd.ha.runner.guests.qemu.running import Running
from totemd.ha.runner.guests.qemu.runs import Note, Run
from totemd.ha.runner.guests.qemu.runtime import Report, Started
from totemd.ha.runner.guests.qemu.settings import KIND, Settings
from totemd.ha.runner.guests.qemu.state import Header, Obsolete, StateFile, Unusable
from totemd.ids import NodeId
from totemd.ownership.migration import Phase, Progress
from totemd.record import replace
from totemd.services.questions.clocks import Reading, decode_readings
from totemd.services.questions.topics import CLOCK

BUTTON_S: Final = 10
"""How often the power button is pressed. A guest that is still booting misses it."""
CLOCKS_TIMEOUT_S: Final = 2.0
CLOCKS_MAX: Final = 64
CAUSE_MAX: Final = 300


def main(action: str, name: str) -> None:
    """Run a command of the guest's unit, its receiver's unit or the runner. Raises OperatorError or OSError."""
    if action == "receive":
        definition.check_name(name)
        keeper.main(name, partial(main, "resume", name))
        return
    definition.require_service(KIND, name)
    place, token = os.environ.get("RUNTIME_DIRECTORY"), os.environ.get("TOTEMD_FENCING_TOKEN", "")
    if not (place and token.isdecimal()):
        raise OperatorError(f"only ha-{KIND}@{name}.service runs this command; use: totemctl service {action}")
    directory, lines = Path(place), list[str]()
    with runtime.turn(directory), files_at(None, "totemd-services") as files:
        log = lines.append if action == "leave" else _log
        guest = Guest(name, directory, files, os.environ["TOTEMD_SERVICE"], log, member_clocks)
        if action == "start":
            _start(guest, int(token))
        elif action == "resume":
            # The script of `head_start` takes the signals.
            guest.start(int(token))
        elif action == "migrate":
            _migrate(guest, Qemu(directory, runtime.read_pid(directory)), int(token))
        elif action == "leave":
            if pid := runtime.read_pid(directory):
                _leave(guest, Qemu(directory, pid))
                # The stop command, which is waiting for its turn, copies this to the unit's log.
                with suppress(OSError):
                    (directory / "left").write_text("\n".join(map(printable, lines)))
        elif (directory / "left").exists():
            print((directory / "left").read_text())
        # systemd also runs the stop command after QEMU has exited, but then without MAINPID.
        elif pid := int(os.environ.get("MAINPID") or 0):
            guest.stop(Qemu(directory, pid), moving=_is_moving())


def _start(guest: "Guest", token: int) -> None:
    # To stop a unit that is starting, systemd signals this process instead of running the stop command.
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    qemu = guest.start(token)
    if signals:
        guest.stop(qemu, moving=_is_moving())
    # A signal during the interpreter's shutdown would be lost.
    os._exit(0)


def _leave(guest: "Guest", qemu: Qemu) -> None:
    try:
        guest.stop(qemu, moving=True, may_refuse=True)
    except Busy as cause:
        _log(str(cause))
        raise SystemExit(os.EX_TEMPFAIL) from None


def _migrate(guest: "Guest", qemu: Qemu, token: int) -> None:
    def tell(report: Report) -> None:
        print(encode(report).decode().rstrip(), flush=True)

    source = int(os.environ["TOTEMD_SOURCE"])
    target = int(os.environ["TOTEMD_TARGET"])
    must_leave = "TOTEMD_MUST_LEAVE" in os.environ
    try:
        guest.migrate(qemu, token, source, target, lambda progress: tell(Report(progress)), must_leave=must_leave)
    except Busy as cause:
        tell(Report(cause=printable(str(cause))[:CAUSE_MAX], has_job=True))
    except (OperatorError, OSError, TotemdClientError) as error:
        tell(Report(cause=printable(str(error))[:CAUSE_MAX], is_impossible=isinstance(error, Immovable)))


def _progress(copied: transfer.Progress) -> Progress:
    return Progress(
        Phase.SWITCHING if copied.is_switching else Phase.COPYING,
        total_mib=copied.total_bytes // MIB,
        remaining_mib=copied.remaining_bytes // MIB,
        rate_mbit=round(copied.bytes_per_s * 8 / 1e6),
        throttle_percent=copied.throttle_percent,
    )


def _is_moving() -> bool:
    # At a host's shutdown, systemd may stop the unit before the runner does.
    return "TOTEMD_MOVING" in os.environ or systemctl("is-system-running").stdout.strip() == "stopping"


def member_clocks() -> tuple[Reading, ...]:
    """Return the clocks of the members that answer in time."""
    try:
        with blocking.connect(name="totemd-services", timeout_s=CLOCKS_TIMEOUT_S + 1) as daemon:
            answers = daemon.call(requests.ask(CLOCK, b"", None, CLOCKS_TIMEOUT_S))
    except TotemdClientError:
        return ()
    return decode_readings(answer.data for answer in answers)[:CLOCKS_MAX]


def _log(text: str) -> None:
    print(printable(text), flush=True)


class _Failed(Exception):
    """QEMU has not started. With `has_state`, the guest's memory is kept for the next start."""

    def __init__(self, cause: Exception, *, has_state: bool) -> None:
        super().__init__(str(cause))
        self.has_state = has_state


class Guest:
    """The guest `name` of a service on this host, with the runtime directory of its unit."""

    def __init__(
        self,
        name: str,
        directory: Path,
        files: Files,
        service: str,
        log: Callable[[str], object] = _log,
        read_clocks: Callable[[], tuple[Reading, ...]] = tuple,
        ask: Ask = orders.ask,
    ) -> None:
        self._ask = ask
        self._read_clocks = read_clocks
        self._name, self._directory, self._files, self._service, self._log = name, directory, files, service, log

    def _state(self, chosen: Settings, run: Run) -> StateFile:
        return StateFile(Path(chosen.state_directory), self._name, run)

    # Starting

    def start(self, token: int) -> Qemu:
        """Return once the guest runs. A failure leaves its saved state to the next start."""
        note, service = runs.latest(self._files, self._name, self._service, token)
        admission = Admission(self._files, self._name, self._service, service)
        memory: Memory | None = None
        with self._explained(), ExitStack() as loans, ExitStack() as undo:
            try:
                try:
                    if note.run.ident in service.discarded_runs:
                        raise Obsolete("an administrator has discarded its memory")
                    memory = self._find_memory(note, token, loans)
                    memory.settings.check_host()
                    clocks = self._read_clocks() if memory.header.clocks else ()
                    checked = state.identify_disks(memory.header)
                    state.check(memory.header, memory.settings, service, clocks)
                except Obsolete as cause:
                    memory = None
                    self._log(f"{self._name} boots cold, because {cause}")
                if memory:
                    wanted = memory.settings
                    qemu = memory.open(undo)
                else:
                    wanted = self._read_definition()
                    admission.before_launch(wanted)
                    qemu = resumption.launch(self._name, self._directory, wanted, undo, incoming=False)
                opened, devices = qemu.drives(), qemu.devices()
                self._check_images(note, opened)
                if memory:
                    with custody.hold(qemu.images()) as held:
                        state.check_process(memory.header, qemu, held.source, checked)
                        custody.guard(qemu, held)
                    memory.load(qemu)
                else:
                    admission.before_boot(wanted, qemu)
            except (Unusable, OSError) as error:
                raise _Failed(error, has_state=memory is not None or isinstance(error, Unusable)) from None
            run = runs.begin(self._files, self._name, self._service, token, note.run)
            started = Started(run, wanted, service.request, opened, devices)
            if memory:
                self._resume(qemu, started, memory)
            else:
                self._record(qemu, started)
                qemu.unpause()
            undo.pop_all()
        if not wanted.hardware.is_complete:
            # The standbys would go on trying the settings of the previous boot.
            with suppress(OSError):
                blueprint.try_to_publish(self._files, self._name, running.describe(qemu, self._directory))
        with suppress(OSError):
            for path in self._state(wanted, run).all_runs() if wanted.state_directory else ():
                self._delete_if_outdated(path, opened)
        return qemu

    def _delete_if_outdated(self, path: Path, opened: Sequence[drives.Drive]) -> None:
        with suppress(OSError):
            if state.is_of_other_disks(path, opened):
                self._log(f"keeping {path}, which was saved with other disks; delete it unless another guest needs it")
                return
            self._log(f"deleting {path}, which is {'incomplete' if path.suffix == '.partial' else 'outdated'}")
            path.unlink()

    def _read_definition(self) -> Settings:
        wanted = settings.read(self._name)
        wanted.check_host()
        return wanted

    def _find_memory(self, note: Note, token: int, loans: ExitStack) -> Memory:
        def read_note() -> Note:
            return runs.latest(self._files, self._name, self._service, token)[0]

        if note.holder.ident:
            note, arrival = resumption.find_receiver(self._name, self._service, note, self._ask, read_note, loans)
            return InReceiver(self._files, self._name, self._directory, note, arrival)
        if not note.run.ident:
            raise Obsolete("no earlier run is recorded")
        try:
            wanted, header = self._find_published_state(note) or self._find_defined_state(note)
        except TotemdClientError as error:
            raise Unusable(f"{definition.path_of(blueprint.SUFFIX, self._name)} cannot be read: {error}") from None
        return InFile(self._files, self._name, self._directory, wanted, header)

    def _read_header(self, chosen: Settings, note: Note) -> Header | None:
        saved = self._state(chosen, note.run)
        if note.state == str(saved.path):
            # The save is complete, but its last step may have failed.
            with suppress(OSError):
                saved.publish()
        return saved.header() if chosen.state_directory else None

    def _find_published_state(self, note: Note) -> tuple[Settings, Header] | None:
        published = blueprint.read(self._files, self._name)
        header = self._read_header(published, note) if published else None
        if published is None or header is None or header.identity != published.identity:
            return None
        if not header.digest:
            # Only the edited definition names the image of a live snapshot.
            published = replace(published, command=settings.read(self._name).command)
        return blueprint.with_present_timeouts(self._name, published), header

    def _find_defined_state(self, note: Note) -> tuple[Settings, Header]:
        """Find a state whose settings are not published, as after a save by release 0.5.0."""
        wanted = self._read_definition()
        if header := self._read_header(wanted, note):
            machine = self._state(wanted, note.run).machine()
            return blueprint.of_definition(wanted, machine, header.qemu_version), header
        if note.state:
            raise Unusable(f"its state {note.state} is not in the StateDirectory on this node")
        if not wanted.state_directory:
            raise Obsolete("its definition has no StateDirectory")
        raise Obsolete("its previous run has left no saved state")

    def _check_images(self, note: Note, opened: Sequence[drives.Drive]) -> None:
        if lost := set(note.images).difference(*(drive.images for drive in opened)):
            raise OperatorError(
                f"{self._name} last wrote to {', '.join(sorted(lost))}: name that image in "
                f"{definition.path_of(KIND, self._name)}, or boot without it: {self._how_to_discard()}"
            )

    def _how_to_discard(self) -> str:
        return f"totemctl files rm {definition.path_of('run', self._name)} && totemctl service start {self._service}"

    @contextmanager
    def _explained(self) -> Iterator[None]:
        """Add the remedy to a start's failure, once its QEMU has let go of the images."""
        try:
            yield
        except _Failed as failure:
            if lock := self._find_lock():
                raise OperatorError(f"{self._name} cannot start, because {lock}") from None
            if not failure.has_state:
                path = definition.path_of(KIND, self._name)
                raise OperatorError(f"{failure}; see its messages above, and check {path}") from None
            unloadable.note(self._files, self._directory, self._name, self._service, str(failure))
            remedy = unloadable.remedy(self._service)
            raise OperatorError(f"{self._name} cannot resume here: {failure}; {remedy}") from None

    def _find_lock(self) -> str:
        try:
            return locks.obstacle(settings.read(self._name, wait_s=0))
        except OperatorError:
            return ""

    def _record(self, qemu: Qemu, started: Started) -> None:
        with suppress(OSError):
            open_files.pin(self._directory, qemu.images().read())
        (self._directory / "started").write_bytes(encode(started))
        (self._directory / "pid").write_text(f"{qemu.pid}\n")

    def _resume(self, qemu: Qemu, started: Started, memory: Memory) -> None:
        memory.pass_to(started.run)
        try:
            self._record(qemu, started)
            if not memory.header.paused:
                qemu.unpause()
        except OSError as error:
            # QEMU takes write access to the disks only now. If it is refused, the state becomes that of this run.
            if not qemu.may_have_run:
                memory.keep(qemu)
            raise _Failed(error, has_state=not qemu.may_have_run) from None
        with suppress(QemuError):
            qemu.announce()
        origin = memory.finish()
        self._log(f"{self._name} has resumed {origin}{', and is still paused' if memory.header.paused else ''}")

    # Migrating

    def why_not_live(self, qemu: Qemu, guest: Running) -> str:
        """Return why this QEMU can migrate to no node, or "". Raises OSError or OperatorError."""
        if obstacle := mobility.why_not_live(self._name, guest):
            return obstacle
        return transfer.obstacle(qemu) or sharing.doubt(guest)

    def barrier(self, guest: Running, held: Held, target: NodeId) -> Barrier | None:
        """Return why the memory cannot go to this node, as far as its images show. Raises OperatorError."""
        try:
            cause = sharing.obstacle(guest, held, self._service, self._name, target, self._ask)
        except Unforeseen as error:
            if guest.started.settings.state_directory:
                return Barrier(target, str(error), keeps_guest=True)
            return Barrier(target, str(error), is_unforeseen=True)
        except OSError as error:
            return Barrier(target, f"its disks cannot be examined: {error}")
        # A saved state would not resume there either. Without one, the guest may be meant to boot from another image.
        return Barrier(target, cause, keeps_guest=bool(guest.started.settings.state_directory)) if cause else None

    def migrate(
        self,
        qemu: Qemu,
        token: int,
        source: NodeId,
        target: NodeId,
        report: Callable[[Progress], None],
        *,
        must_leave: bool = False,
    ) -> None:
        """Copy the guest into a receiver, and tell QEMU to end. `sending.recover` must follow an error or a kill.

        With `must_leave`, cancel its block jobs. Raises Busy, Immovable, OperatorError, OSError or TotemdClientError.
        """
        began_at = time.monotonic()
        if not sending.recover(self._files, self._name, self._directory, qemu):
            raise OperatorError("its previous migration cannot be taken back yet")
        if must_leave:
            jobs.end(qemu, self._directory)
        guest = running.describe(qemu, self._directory)
        jobs.refuse(guest.jobs)
        try:
            with custody.hold(guest.images) as held:
                barrier = self.barrier(guest, held, target)
                if barrier and barrier.keeps_guest:
                    raise OperatorError(barrier.cause)
                if obstacle := self.why_not_live(qemu, guest):
                    raise Immovable(obstacle)
                if obstacle := blueprint.try_to_publish(self._files, self._name, guest):
                    raise Immovable(obstacle)
                if barrier:
                    raise Unforeseen(barrier.cause) if barrier.is_unforeseen else Immovable(barrier.cause)
                handover = sending.Handover(self._files, self._ask, self._service, self._name, target, began_at)
                self._hand_over(qemu, guest, held, handover, token, source, report)
        except Replaced as error:
            raise Immovable(str(error)) from None
        except Unforeseen as error:
            if cause := mobility.why_not_saved(self._name, guest) or mobility.lack_of_room(guest):
                raise OperatorError(f"{error}; it would boot cold, because {cause}") from None
            raise
        lines = [*jobs.cancelled(self._name, self._directory), f"{self._name} has copied its memory to node {target}"]
        (self._directory / "left").write_text("\n".join(lines) + "\n")
        # The unit's stop begins while QEMU frees its memory, and waits for that.
        try:
            qemu.ask("quit")
        except OSError:
            qemu.end()
        report(Progress(Phase.RELEASING))

    def _hand_over(
        self,
        qemu: Qemu,
        guest: Running,
        held: Held,
        handover: sending.Handover,
        token: int,
        source: NodeId,
        report: Callable[[Progress], None],
    ) -> None:
        def follow(copied: transfer.Progress) -> None:
            # A copy that breaks at its very end would make QEMU open the other file and continue.
            if not copied.is_switching:
                held.check()
            report(_progress(copied))

        started = guest.started
        request = runs.last_request(self._files, self._service) or started.request
        opened = guest.drives
        describe = partial(
            self._state(started.settings, started.run).describe,
            guest.settings,
            guest.settings.digest_for(guest.qemu_version),
            request,
            qemu.version(),
            guest.written,
            opened,
            held.source,
            paused=False,
        )
        try:
            # This also leaves less to flush during the pause.
            describe()
        except OSError as error:
            raise Unforeseen(f"its disks cannot be examined: {error}") from None
        _, version = runs.read_note(self._files, self._name)
        if not runs.is_latest(self._files, self._name, started.run):
            raise Immovable(f"{definition.path_of('run', self._name)} has changed since its start")
        runtime.commit(self._directory, Commitment.COPYING)
        custody.guard(qemu, held)
        handover.invite(Note(started.run), version)
        try:
            paused_at = handover.copy(qemu, qemu.version(), guest.settings, token, follow)
            qemu.silence_s = orders.CONFIRM_S
            header = encode(describe()).decode().rstrip()
            handover.confirm(paused_at)
        except (transfer.Broken, sending.Unconfirmed) as error:
            # The guest does not wait for the explanation.
            sending.recover(self._files, self._name, self._directory, qemu)
            raise OperatorError(handover.explain() or str(error)) from None
        runtime.commit(self._directory, Commitment.NAMING)
        self._check_unchanged(qemu, opened, held)
        handover.name(Note(started.run, header=header, source=source))
        self._check_unchanged(qemu, opened, held)
        runtime.commit(self._directory, Commitment.ENDING)

    def _check_unchanged(self, qemu: Qemu, opened: Sequence[drives.Drive], held: Held) -> None:
        held.check()
        jobs.refuse(jobs.read(qemu))
        if qemu.status() != "postmigrate" or qemu.drives() != opened:
            raise QemuError("another monitor has let the guest continue, or has changed its disks")

    # Stopping

    def stop(self, qemu: Qemu, *, moving: bool, may_refuse: bool = False, is_retry: bool = False) -> None:
        """Return once QEMU has ended. With `may_refuse`, raise OperatorError rather than lose anything."""
        if not self._recover(qemu):
            if may_refuse:
                raise OperatorError(f"the migration of {self._name} cannot be taken back yet")
            self._log(f"{self._name} must not run on here, because another node may have its memory")
            qemu.end()
            return
        if moving:
            self._clear_jobs(qemu, may_refuse=may_refuse)
        started = runtime.read_started(self._directory)
        note, timeout_s = Note(started.run), started.settings.shutdown_timeout_s
        doubt = ""
        with suppress(OSError):
            guest = running.describe(qemu, self._directory)
            note = guest.note
            if moving:
                doubt = mobility.doubt(self._name, guest)
            # Without quorum this waits, and the little time that is left then belongs to the guest.
            if note.images:
                runs.write_note(self._files, self._name, note)
        if may_refuse and (text := mobility.diversion(self._name, note)):
            raise OperatorError(text)
        save = partial(self._save, qemu, started, note)
        obstacle = ""
        if moving:
            if not (obstacle := doubt or save()):
                return
            # A job may have begun during the save. Its end can change the images, so all is decided again.
            if self._clear_jobs(qemu, may_refuse=may_refuse) and not is_retry:
                self.stop(qemu, moving=True, is_retry=True)
                return
            self._log(f"{self._name} is not saved, because {obstacle}")
            if may_refuse and (cause := self._why_it_stays(qemu)):
                raise OperatorError(cause)
        if self._shut_down(qemu, timeout_s, unpauses=not may_refuse):
            return
        if may_refuse:
            raise OperatorError(f"{self._name} ignores its power button, and cannot be saved, because {obstacle}")
        # Such a state resumes if the cluster returns in time.
        if not doubt or save():
            self._log(f"{self._name} has not shut down within its ShutdownTimeout of {timeout_s} s: cutting its power")
            qemu.end()

    def _clear_jobs(self, qemu: Qemu, *, may_refuse: bool) -> bool:
        """Raise Busy for a block job if `may_refuse`, or else end it. Return whether one has ended."""
        has_ended = False
        # A QEMU that does not answer or obey fails the save, which then says why.
        with suppress(OSError):
            if may_refuse:
                jobs.refuse(jobs.read(qemu))
            else:
                has_ended = jobs.end(qemu, self._directory)
        for line in jobs.cancelled(self._name, self._directory):
            self._log(line)
        return has_ended

    def _why_it_stays(self, qemu: Qemu) -> str:
        with suppress(OSError):
            return mobility.why_it_stays(running.describe(qemu, self._directory))
        return ""

    def _recover(self, qemu: Qemu) -> bool:
        try:
            return sending.recover(self._files, self._name, self._directory, qemu)
        except OSError:
            return source_may_continue(runtime.read_commitment(self._directory), is_revoked=False)

    def _save(self, qemu: Qemu, started: Started, note: Note) -> str:
        """Save the guest and end QEMU. Return why QEMU is left running instead, or ""."""
        with ExitStack() as holding:
            return self._save_holding(qemu, started, note, holding)

    def _save_holding(self, qemu: Qemu, started: Started, note: Note, holding: ExitStack) -> str:
        if not started.settings.state_directory:
            return "its definition has no StateDirectory"
        saved, was_paused = self._state(started.settings, started.run), False
        try:
            saved.undo_interrupted(qemu)
            guest = running.describe(qemu, self._directory)
            if obstacle := jobs.obstacle(guest.jobs) or mobility.obstacle(guest):
                return obstacle
            if obstacle := blueprint.try_to_publish(self._files, self._name, guest):
                return obstacle
            was_paused = guest.status == "paused"
            held = holding.enter_context(custody.hold(guest.images))
            # After a live snapshot the definition has to change, and the images decide alone.
            digest = "" if note.images else guest.settings.digest_for(guest.qemu_version)
            request = runs.last_request(self._files, self._service) or started.request
            describe = partial(
                saved.describe,
                guest.settings,
                digest,
                request,
                qemu.version(),
                guest.written,
                guest.drives,
                held.source,
            )
            can_expire = not all(disk.stamp for disk in describe(paused=was_paused).disks)
            qemu.set_kvm_clock()
            custody.guard(qemu, held)
            with closing(qemu.save()) as chunks:
                saved.write(held.watching(chunks))
            clocks = self._read_clocks() if can_expire else ()
            saved.seal(describe(paused=was_paused, clocks=clocks))
            held.check()
            if qemu.status() == "running":
                raise QemuError("another monitor has let the guest continue")
            if obstacle := jobs.obstacle(jobs.read(qemu)):
                raise QemuError(obstacle)
        except OSError as error:
            with suppress(OSError):
                if not was_paused:
                    qemu.unpause()
            saved.abandon()
            return f"the save in {saved.path.parent} has failed: {error}"
        qemu.end()
        # QEMU may write to an image as it closes it. A rename gives the old and the new file the same time.
        with suppress(OSError):
            if held.are_in_place():
                saved.seal(describe(paused=was_paused, clocks=clocks))
        resumption.publish(self._files, self._name, saved, note)
        self._log(f"{self._name} is saved in {saved.path} ({saved.size / 2**20:.1f} MiB)")
        return ""

    def _shut_down(self, qemu: Qemu, timeout_s: int, *, unpauses: bool) -> bool:
        self._log(f"asking {self._name} to shut down")
        for left_s in range(timeout_s, 0, -BUTTON_S):
            with suppress(OSError):
                if qemu.status() != "running":
                    # It would find the button pressed whenever it continues.
                    if not unpauses:
                        return False
                    qemu.unpause()
                qemu.press_power_button()
            if qemu.wait_for_exit(min(left_s, BUTTON_S)):
                self._log(f"{self._name} has shut down")
                return True
        return False
