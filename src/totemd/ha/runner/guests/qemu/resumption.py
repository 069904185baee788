"""The two places from which a start takes a guest's memory: a file, or a receiver."""

import os
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final, Protocol

from totemd.client._files import Files
from totemd.documents import decode, encode
from totemd.ha.core.guests.handover import Start, Whereabouts, choose_start
from totemd.ha.runner import cgroups
from totemd.ha.runner.guests.qemu import attachment, blueprint, receiver_unit, runs, runtime
from totemd.ha.runner.guests.qemu.keeper import STAYS, Arrival, read_arrival
from totemd.ha.runner.guests.qemu.orders import ANSWER_S, Ask, Order, Step, Verdict
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.runs import Note, Run
from totemd.ha.runner.guests.qemu.settings import Settings
from totemd.ha.runner.guests.qemu.state import Header, Obsolete, StateFile, Unusable, drop_cache
from totemd.host.clock import boot_time
from totemd.host.resources import read_boot_id
from totemd.record import replace

RETRY_S: Final = 0.2
KEEPER_EXIT_S: Final = 2.0
_POLL_S: Final = 0.01

_WHEREABOUTS: Final = {
    Verdict.GONE: Whereabouts.GONE,
    Verdict.ABSENT: Whereabouts.ABSENT,
    Verdict.SILENT: Whereabouts.SILENT,
}


class Memory(Protocol):
    """The state of a guest's latest run. The methods are in the order of their use, and raise OSError."""

    header: Header
    settings: Settings
    """Those with which QEMU runs."""

    def open(self, undo: ExitStack) -> Qemu:
        """Return a paused QEMU with the guest's disks. `undo` closes them again, and keeps the state."""

    def load(self, qemu: Qemu) -> None:
        """Give QEMU the memory."""

    def pass_to(self, run: Run) -> None:
        """Take note that this run has used the state up."""

    def keep(self, qemu: Qemu) -> None:
        """Make it the state of that run, because the guest has not run after all."""

    def finish(self) -> str:
        """Clean up as the guest runs. Return the end of the sentence "it has resumed"."""


def publish(files: Files, name: str, saved: StateFile, note: Note) -> None:
    """Make a sealed file the state of the note's run. Raises OSError."""
    try:
        saved.publish()
    finally:
        runs.write_note(files, name, replace(note, state=str(saved.path)))


class InFile:
    """A saved state. Implements `Memory`."""

    def __init__(
        self, files: Files, name: str, directory: Path, settings: Settings, header: Header, state_directory: str
    ) -> None:
        self._state_directory = state_directory
        self.header = header
        self.settings = settings
        self._files = files
        self._name = name
        self._directory = directory
        self._run = header.run

    @property
    def _file(self) -> StateFile:
        return StateFile(Path(self._state_directory), self._name, self._run)

    def open(self, undo: ExitStack) -> Qemu:
        return launch(self._name, self._directory, self.settings, undo, incoming=True)

    def load(self, qemu: Qemu) -> None:
        if fault := blueprint.mismatch(qemu, self.settings):
            raise Unusable(fault)
        qemu.load(self._file.stream(self.header), stays_paused=self.header.paused)

    def pass_to(self, run: Run) -> None:
        previous = self._file
        self._run = run
        # The record of the run has used the state up already, so a failure here must not cost the memory.
        with suppress(OSError):
            self._file.take_from(previous)

    def keep(self, qemu: Qemu) -> None:
        qemu.end()
        self._file.seal(self.header)
        publish(self._files, self._name, self._file, Note(self._run))

    def finish(self) -> str:
        self._file.abandon()
        return "from its saved state"


def launch(name: str, directory: Path, settings: Settings, undo: ExitStack, *, incoming: bool) -> Qemu:
    """Start a new QEMU, which `undo` ends. Raises OperatorError or OSError."""
    # A receiver that is of no use may still have the guest's ports.
    receiver_unit.stop(name)
    qemu = Qemu.launch(directory, blueprint.resolved(settings).command, incoming=incoming)
    undo.callback(qemu.end)
    return qemu


class InReceiver:
    """A receiver on this host, borrowed from its keeper. Implements `Memory`."""

    def __init__(self, files: Files, name: str, directory: Path, note: Note, arrival: Arrival) -> None:
        self._files = files
        self._name = name
        self._directory = directory
        self._note = note
        self._arrival = arrival
        self.settings = arrival.settings
        # This host knows the state's age without the other members' clocks.
        stopped_at = boot_time() - self._pause_s()
        self.header = replace(decode(Header, note.header.encode()), boot=read_boot_id(), uptime_s=int(stopped_at))

    def _pause_s(self) -> float:
        return time.monotonic() - self._arrival.paused_at

    def open(self, undo: ExitStack) -> Qemu:
        # QEMU reads an image's tables as it attaches it, and not again when the guest continues.
        for disk in self.header.disks:
            drop_cache(disk.path)
        directory = runtime.receiver_directory(self._name)
        qemu = Qemu(directory, runtime.read_pid(directory))
        pids = {qemu.pid, *receiver_unit.processes(self._name).intersection(self._arrival.pids)}
        undo.callback(self._give_back, qemu, pids)
        # The kill at the deadline must reach whatever has the disks open.
        receiver_unit.move(pids, receiver_unit.of_guest(self._name), os.getpid())
        attachment.attach(qemu, self._arrival.plan)
        return qemu

    def _give_back(self, qemu: Qemu, pids: set[int]) -> None:
        if not qemu.may_have_run:
            with suppress(OSError), closing(qemu):
                # The runner must not take it for the running guest.
                (self._directory / "qmp").unlink(missing_ok=True)
                qemu.lend(())
                attachment.detach(qemu, self._arrival.plan)
                receiver_unit.take_back(self._name, pids)
                return
        qemu.end()

    def load(self, qemu: Qemu) -> None:
        """It has the memory already."""

    def pass_to(self, run: Run) -> None:
        self._note = replace(self._note, run=run)

    def keep(self, qemu: Qemu) -> None:
        runs.write_note(self._files, self._name, self._note)

    def finish(self) -> str:
        pause_s = self._pause_s()
        with suppress(OSError):
            (self._directory / "pause").write_text(f"{pause_s}\n")
            timing = runtime.Timing(self._arrival.durations, self._arrival.paused_at)
            (self._directory / "timing").write_bytes(encode(timing))
        # systemd supervises only its own children, which QEMU becomes when the keeper has exited.
        parent = self._arrival.parent_pid
        with suppress(OSError):
            if parent in receiver_unit.processes(self._name):
                os.kill(parent, signal.SIGTERM)
                deadline = time.monotonic() + KEEPER_EXIT_S
                while cgroups.start_time(parent) and time.monotonic() < deadline:
                    time.sleep(_POLL_S)
        return f"from its copied memory, after a pause of {pause_s:.2f} s"


def find_receiver(
    name: str, service: str, note: Note, ask: Ask, read_note: Callable[[], Note], loans: ExitStack
) -> tuple[Note, Arrival]:
    """Borrow the receiver that the note names until `loans` is closed.

    Raise Obsolete if it is lost, Unusable if it may be on another node, or else OperatorError or OSError.
    """
    known = None
    known_since = time.monotonic()
    while True:
        # A named receiver has confirmed already, so this only asks whether it exists.
        order = Order(Step.CONFIRM, service, name, note.holder.ident)
        if arrival := _borrow(order, loans):
            return note, arrival
        reply = ask(note.holder.nodeid, order, ANSWER_S)
        # Reading the note waits for quorum, which says nothing about the other node.
        answered_at = time.monotonic()
        asked = note
        note = read_note()
        if note.run != asked.run or not note.holder.ident:
            raise Unusable("its state has changed during this start")
        if note.holder != asked.holder:
            continue
        whereabouts = _WHEREABOUTS.get(reply.verdict, Whereabouts.ELSEWHERE)
        if whereabouts is not known:
            known = whereabouts
            known_since = time.monotonic()
        choice = choose_start(whereabouts, answered_at - known_since)
        if choice is Start.BOOT:
            raise Obsolete(f"its memory was on node {note.holder.nodeid}, and {reply.cause}")
        if choice is Start.FAIL:
            raise Unusable(f"node {note.holder.nodeid} has its memory, and {reply.cause or STAYS}")
        time.sleep(RETRY_S)


def _borrow(order: Order, loans: ExitStack) -> Arrival | None:
    with suppress(FileNotFoundError), ExitStack() as attempt:
        attempt.enter_context(runtime.receiver_turn(order.guest))
        arrival = read_arrival(order.guest)
        if arrival and arrival.opening.ident == order.ident:
            loans.push(attempt.pop_all())
            return arrival
    return None
