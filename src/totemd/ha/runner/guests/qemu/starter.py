"""Starts a guest by resuming or booting it.

A start may be killed at any point. A published state stays usable until the next run is recorded, which happens only
when a new QEMU is ready to execute the guest.
"""

import os
import shlex
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from totemd.client import TotemdClientError
from totemd.documents import encode
from totemd.errors import OperatorError
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.warning_kinds import NOT_LIVE
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import (
    blueprint,
    custody,
    drives,
    last_writes,
    locks,
    open_files,
    resumption,
    running,
    runs,
    settings,
    state,
    unloadable,
)
from totemd.ha.runner.guests.qemu.admission import Admission
from totemd.ha.runner.guests.qemu.hosted import HostedGuest
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.resumption import InFile, InReceiver, Memory
from totemd.ha.runner.guests.qemu.runs import Note
from totemd.ha.runner.guests.qemu.runtime import Started
from totemd.ha.runner.guests.qemu.settings import KIND, Settings
from totemd.ha.runner.guests.qemu.state import Header, Obsolete, Unusable
from totemd.record import replace


class _Failed(Exception):
    """QEMU has not started. With `has_state`, the guest's memory is kept for the next start."""

    def __init__(self, cause: Exception, *, has_state: bool) -> None:
        super().__init__(str(cause))
        self.has_state = has_state


class _Diverted(OperatorError):
    """QEMU lacks an image that the guest has written to. Discarding the memory would not help."""


def _state_directory(chosen: Settings, note: Note) -> str:
    """Return where the state of the note's run is, or "". Only the note leads to one beside a disk (MIG-17)."""
    return chosen.state_directory or os.path.dirname(note.state)


class Starter(HostedGuest):
    """Starts the guest."""

    def start(self, token: int) -> Qemu:
        """Return once the guest runs. A failure leaves its saved state to the next start."""
        note, service = runs.latest(self._files, self._name, self._service, token)
        admission = Admission(self._files, self._name, self._service, service)
        may_differ = last_writes.may_differ(self._name, service)
        memory: Memory | None = None
        with self._explained(), ExitStack() as loans, ExitStack() as undo:
            try:
                try:
                    if note.run.ident in service.discarded_runs:
                        raise Obsolete("an administrator has discarded its memory")
                    memory = self._find_memory(note, token, loans, may_differ=may_differ)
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
                    if not may_differ:
                        self._check_age(note, wanted)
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
                    # A guest that has run before must not stay down for this.
                    if not note.run.ident:
                        self._check_place_for_state(service, wanted, opened)
            except _Diverted:
                raise
            except (OperatorError, OSError) as error:
                # The memory's own settings may be at fault, such as a QEMU that is gone. No edit changes those.
                has_state = memory is not None or isinstance(error, Unusable)
                if has_state or isinstance(error, OSError):
                    raise _Failed(error, has_state=has_state) from None
                raise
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
            directory = state.directory_for(wanted, opened)
            for path in self._state(directory, run).all_runs() if directory else ():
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

    def _find_memory(self, note: Note, token: int, loans: ExitStack, *, may_differ: bool) -> Memory:
        def read_note() -> Note:
            return runs.latest(self._files, self._name, self._service, token)[0]

        if note.holder.ident:
            note, arrival = resumption.find_receiver(self._name, self._service, note, self._ask, read_note, loans)
            return InReceiver(self._files, self._name, self._directory, note, arrival)
        if not note.run.ident:
            raise Obsolete("no earlier run is recorded")
        try:
            wanted, header = self._find_published_state(note) or self._find_defined_state(note, may_differ=may_differ)
        except TotemdClientError as error:
            raise Unusable(f"{definition.path_of(blueprint.SUFFIX, self._name)} cannot be read: {error}") from None
        wanted = wanted.continued_with(header.accelerator)
        return InFile(self._files, self._name, self._directory, wanted, header, _state_directory(wanted, note))

    def _read_header(self, chosen: Settings, note: Note) -> Header | None:
        directory = _state_directory(chosen, note)
        saved = self._state(directory, note.run)
        if note.state == str(saved.path):
            # The save is complete, but its last step may have failed.
            with suppress(OSError):
                saved.publish()
        return saved.header() if directory else None

    def _find_published_state(self, note: Note) -> tuple[Settings, Header] | None:
        published = blueprint.read(self._files, self._name)
        header = self._read_header(published, note) if published else None
        if published is None or header is None or header.identity != published.identity:
            return None
        if not header.digest:
            # Only the edited definition names the image of a live snapshot.
            published = replace(published, command=settings.read(self._name).command)
        return blueprint.with_present_timeouts(self._name, published), header

    def _find_defined_state(self, note: Note, *, may_differ: bool) -> tuple[Settings, Header]:
        """Find a state whose settings are not published, as after an outage of the store."""
        wanted = self._read_definition()
        if header := self._read_header(wanted, note):
            machine = self._state(_state_directory(wanted, note), note.run).machine()
            return blueprint.of_definition(wanted, machine, header.qemu_version), header
        if note.state and wanted.state_directory:
            raise Unusable(f"its state {note.state} is not in the StateDirectory on this node")
        if note.state and not may_differ:
            raise Unusable(f"its state {note.state} is not on this node")
        if not wanted.state_directory:
            raise Obsolete("its definition has no StateDirectory")
        raise Obsolete("its previous run has left no saved state")

    def _check_age(self, note: Note, wanted: Settings) -> None:
        if path := last_writes.outdated_image(note, wanted):
            raise _Diverted(
                f"{path} on this node is older than the one that {self._name} last wrote to: mount or copy that one;\n"
                f"to boot from this one, run: touch {shlex.quote(path)};\n"
                f"{last_writes.remedy(self._name, self._service)}"
            )

    def _check_place_for_state(self, service: Definition, wanted: Settings, opened: Sequence[drives.Drive]) -> None:
        """Refuse a guest whose power a host's shutdown might have to cut, unless that is accepted (MIG-17)."""
        risk = f"{NOT_LIVE}:{self._name}"
        if state.disks_of(opened) and not state.directory_for(wanted, opened) and risk not in service.acknowledged:
            raise OperatorError(
                f"{self._name} has no place to be saved in, so a host's shutdown may cut its power;\n"
                f"set StateDirectory in {definition.path_of(KIND, self._name)}, or accept the risk: "
                f"totemctl service acknowledge {self._service} {risk}"
            )

    def _check_images(self, note: Note, opened: Sequence[drives.Drive]) -> None:
        if lost := set(note.images).difference(*(drive.images for drive in opened)):
            raise _Diverted(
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
