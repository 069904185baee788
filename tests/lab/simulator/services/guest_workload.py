"""A simulated service that is a guest. It takes the steps of MIG-7 to MIG-10 by `ha.core.guests.handover`."""

from collections.abc import Callable, Generator
from math import inf
from typing import Final

from simulator.services.guests import Guests, GuestUnit, Note, Qemu
from simulator.services.systemd import CHECK_S, JOB_S, SimulatedWorkload, Systemd
from totemd.ha.core.guests import handover
from totemd.ha.core.guests.handover import Commitment, Mention, Start, Whereabouts
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.ports import Purpose
from totemd.ids import NodeId
from totemd.ownership.migration import Phase, Progress, Transfer
from totemd.ownership.states import State
from totemd.record import replace

type Steps[T] = Generator[float, None, T]
"""A command on a host, which yields the time until its next step. It may be killed between any two."""

COPY_S: Final = 0.3, 2.0
ANSWER_S: Final = 3.0
"""How long a command waits for a store, a runner or a QEMU."""
OVERDUE_S: Final = COPY_S[1] + 4 * ANSWER_S
LEAVE_S: Final = 3600.0
"""The limit of a save or a migration."""


class _Failure(Exception):
    """A step of a command has failed."""


class GuestWorkload(SimulatedWorkload):
    """Its commands run on the host, so they go on while the runner hangs, and end with the unit."""

    def __init__(
        self,
        systemd: Systemd,
        name: str,
        definition: Definition,
        later: Callable[[float, Callable[[], None]], None],
        expired: Callable[[], None],
        guests: Guests,
    ) -> None:
        super().__init__(systemd, name, definition, later, expired)
        self._guests = guests
        self._machine = guests.machine(name)
        self._sim = systemd.sim
        self._nodeid = systemd.host.nodeid
        self._unit = guests.units.setdefault((self._nodeid, name), GuestUnit())
        self._watch()

    def _spawn(self, command: Steps[None]) -> None:
        """Run a command in place of the present one."""
        self._unit.command = command
        runner_ends = self._systemd.runner_ends

        def step() -> None:
            if self._unit.command is not command:
                return
            # The command that migrates is the runner's child. The others belong to the guest's unit.
            is_orphan = self._unit.is_migrating and runner_ends != self._systemd.runner_ends
            is_killed = self._units.killed or not self._units.token or is_orphan
            wait_s = None if is_killed else next(command, None)
            self._later(0.0, self._look_for_receiver)
            if wait_s is None:
                self._unit.command = None
                self._unit.is_migrating = False
            else:
                self._systemd.after(wait_s, step)

        self._systemd.after(0.0, step)

    def _until(self, is_ready: Callable[[], bool], cause: str) -> Steps[None]:
        deadline = self._sim.now + ANSWER_S
        yield JOB_S
        while not is_ready():
            if self._sim.now >= deadline:
                raise _Failure(cause)
            yield JOB_S

    def _responds(self, qemu: Qemu) -> bool:
        return qemu.is_alive and self._sim.now >= qemu.frozen_until

    def _look_for_receiver(self) -> None:
        has_receiver = any(qemu.nodeid == self._nodeid for qemu in self._machine.receivers)
        self.transfer = replace(self.transfer, has_receiver=has_receiver)

    def _watch(self) -> None:
        self._look_for_receiver()
        if self.state is State.RUNNING and self._unit.qemu:
            self._recover(self._unit.qemu)
            if not self._unit.qemu.is_alive:
                self.detail = "QEMU has ended"
                self.state = State.FAILED
        self._later(CHECK_S, self._watch)

    def _examine(self) -> None:
        if self.state is not State.STARTING:
            super()._examine()

    # Handing the memory to a receiver

    def _swap_note(self, nodeid: NodeId, old: Note, new: Note) -> Steps[None]:
        yield from self._until(lambda: self._guests.has_store(nodeid), "the note cannot be written")
        if self._machine.note is not old:
            raise _Failure("the note has changed")
        self._machine.note = new
        yield from self._until(lambda: self._guests.has_store(nodeid), "the note's write has no answer")

    def _copy(self, sender: Qemu, target: NodeId, token: int, report: Callable[[Phase], None]) -> Steps[Qemu]:
        """Invite a receiver, fill it, and have that confirmed."""
        guests = self._guests
        machine = self._machine
        receiver = Qemu(target)

        def answers() -> bool:
            return guests.share_ring(sender.nodeid, target) and guests.answers(target)

        def flows() -> bool:
            return guests.share_ring(sender.nodeid, target) and self._responds(sender) and self._responds(receiver)

        yield from self._swap_note(sender.nodeid, machine.note, replace(machine.state, invited=receiver))
        yield from self._until(answers, "the target does not answer")
        machine.qemus.append(receiver)
        self._keep(receiver, token, self._sim.now + OVERDUE_S, inf)
        report(Phase.COPYING)
        yield guests.random.uniform(*COPY_S)
        yield from self._until(flows, "the stream has broken")
        report(Phase.SWITCHING)
        yield from self._until(flows, "the stream has broken")
        receiver.memory = sender.memory
        yield from self._until(lambda: answers() and self._responds(receiver), "the target does not confirm")
        receiver.is_confirmed = True
        return receiver

    def _name_receiver(self, sender: Qemu, receiver: Qemu) -> Steps[None]:
        invitation = self._machine.note
        if invitation.invited is not receiver:
            raise _Failure("the note has changed")
        yield from self._swap_note(sender.nodeid, invitation, Note(invitation.run, holder=receiver))

    def _keep(self, receiver: Qemu, token: int, overdue_at: float, superseded_at: float) -> None:
        """Do the work of a receiver's keeper, which depends on no runner."""
        machine = self._machine
        now = self._sim.now
        if receiver not in machine.receivers:
            return
        mention = Mention.UNKNOWN
        is_abandoned = now >= overdue_at and not receiver.is_confirmed
        if self._guests.has_store(receiver.nodeid):
            mention = machine.note.mention(receiver)
            is_awaited = machine.note.run == machine.run and self._guests.is_in_use(self._name)
            superseded_at = inf if is_awaited else min(superseded_at, now)
            has_source_left = not self._guests.is_owner(self._name, token)
            is_abandoned |= has_source_left or not is_awaited
        superseded_s = max(0.0, now - superseded_at)
        if handover.receiver_ends(
            mention, is_confirmed=receiver.is_confirmed, is_abandoned=is_abandoned, superseded_s=superseded_s
        ):
            machine.trace(f"the receiver on node {receiver.nodeid} ends")
            if receiver is machine.state.holder and not self._guests.is_in_use(self._name):
                machine.shut_down(receiver)
            machine.end(receiver)
        self._sim.at(now + CHECK_S, self._keep, receiver, token, overdue_at, superseded_at)

    # The source

    def migrate(self, target: NodeId, *, must_leave: bool = False) -> None:
        assert self._unit.qemu is not None
        self.transfer = Transfer(has_receiver=self.transfer.has_receiver)
        self._begin_stop(Purpose.MOVE)
        self._unit.is_migrating = True
        self._spawn(self._migrate(self._unit.qemu, target))

    def _migrate(self, qemu: Qemu, target: NodeId) -> Steps[None]:
        def report(phase: Phase) -> None:
            self.transfer = replace(self.transfer, progress=Progress(phase))
            if phase is Phase.SWITCHING:
                self._machine.paused_at = self._sim.now
            self._machine.trace(f"{phase} for node {target}")
            self._machine.on_phase(phase, target)

        report(Phase.PREPARING)
        try:
            if not self._recover(qemu):
                raise _Failure("the last migration cannot be taken back yet")
            self._unit.commitment = Commitment.COPYING
            receiver = yield from self._copy(qemu, target, self._units.token, report)
            self._unit.commitment = Commitment.NAMING
            yield from self._name_receiver(qemu, receiver)
        except _Failure as failure:
            yield from self._settle(qemu, str(failure))
            return
        self._unit.commitment = Commitment.ENDING
        yield JOB_S
        self._machine.end(qemu)
        report(Phase.RELEASING)
        yield from self._settle(qemu, "")

    def interrupt_migration(self) -> None:
        if self._unit.is_migrating and self._unit.qemu:
            self._spawn(self._settle(self._unit.qemu, "the copy was interrupted"))

    def _settle(self, qemu: Qemu, cause: str) -> Steps[None]:
        yield JOB_S
        self._recover(qemu)
        if self._unit.commitment is Commitment.ENDING:
            self._systemd.kill(self._name)
        else:
            self.detail = cause
            self.state = State.HALTED

    def _recover(self, qemu: Qemu) -> bool:
        """Take back a migration whose command has ended. Return whether the guest runs."""
        machine = self._machine
        if self._unit.commitment is Commitment.ENDING:
            machine.end(qemu)
        if not self._responds(qemu):
            return False
        is_revoked = self._guests.has_store(self._nodeid) and machine.run == self._unit.run
        if is_revoked:
            machine.note = Note(self._unit.run)
        if not handover.source_may_continue(self._unit.commitment, is_revoked=is_revoked):
            return False
        if self._unit.commitment is not Commitment.NONE:
            self._unit.commitment = Commitment.NONE
            machine.execute(qemu)
        return True

    # Stopping

    def _begin_stop(self, purpose: Purpose) -> None:
        self.purpose = purpose
        self._units.may_start = False
        self.state = State.STOPPING
        self._blocked_at = inf
        self.stop_ends_by = self._systemd.now + LEAVE_S
        self._later(JOB_S, self._examine)

    def stop(self, purpose: Purpose) -> None:
        unfinished = None if self._unit.is_migrating else self._unit.command
        self._unit.is_migrating = False
        self._begin_stop(purpose)
        self._spawn(self._stop(unfinished))

    def _stop(self, unfinished: Steps[None] | None) -> Steps[None]:
        machine = self._machine
        yield from unfinished or ()
        yield self._systemd.stop_s
        qemu = self._unit.qemu
        if qemu and self._recover(qemu):
            if self.purpose in (Purpose.MOVE, Purpose.SHUTDOWN):
                machine.note = Note(self._unit.run, saved=qemu.memory)
                machine.end(qemu)
                self._guests.counts["saves"] += 1
            elif self.purpose is not Purpose.DEADLINE:
                machine.shut_down(qemu)
        self._systemd.kill(self._name)

    # Starting

    def start(self, token: int) -> None:
        # A unit learns the token only at its start.
        runs_on = token == self._units.token and self._unit.qemu is not None and self._unit.qemu.is_alive
        self._unit.is_migrating = False
        # A start that an earlier runner has begun goes on.
        unfinished = self._unit.command if self.is_intact else None
        if not (runs_on or unfinished):
            self._systemd.set_token(self._name, 0)
        super().start(token)
        self.transfer = replace(self.transfer, pause_s=0.0)
        self._spawn(self._start(token, unfinished, runs_on=runs_on))

    def _start(self, token: int, unfinished: Steps[None] | None, *, runs_on: bool) -> Steps[None]:
        if unfinished:
            yield from unfinished
            runs_on = self._unit.qemu is not None and self._unit.qemu.is_alive
        result = State.RUNNING
        try:
            if self._systemd.is_stopping and not self.transfer.has_receiver:
                raise _Failure("the host is shutting down")
            if not runs_on:
                yield from self._resume(token)
        except _Failure as failure:
            self.detail = str(failure)
            result = State.FAILED
        if self.state is State.STARTING:
            self.state = result

    def _resume(self, token: int) -> Steps[None]:
        machine = self._machine
        guests = self._guests
        self._unit.qemu = None
        self._unit.commitment = Commitment.NONE

        def may_begin() -> bool:
            return guests.has_store(self._nodeid) and guests.is_owner(self._name, token)

        yield from self._until(may_begin, "the run cannot be read")
        previous = machine.run
        if machine.state.holder:
            machine.on_phase(Phase.RESUMING, machine.state.holder.nodeid)
        yield 2 * JOB_S
        if self._sim.now < self._systemd.fails_until:
            raise _Failure("the disk cannot be attached")
        receiver = yield from self._find_receiver()
        yield from self._until(may_begin, "the run cannot be recorded")
        if machine.run != previous or (receiver and not self._responds(receiver)):
            raise _Failure("the state cannot be used")

        qemu = receiver or machine.launch(self._nodeid)
        if receiver:
            self.transfer = replace(self.transfer, pause_s=self._sim.now - machine.paused_at)
            guests.counts["live_moves"] += 1
        elif machine.state.saved is not None:
            qemu.memory = machine.state.saved
        else:
            machine.boot(qemu)
            guests.counts["boots"] += 1
        machine.run += 1
        self._unit.run = machine.run
        self._unit.qemu = qemu
        qemu.has_disk = True
        machine.execute(qemu)

    def _locate(self, holder: Qemu) -> Whereabouts:
        if not self._guests.share_ring(self._nodeid, holder.nodeid):
            return Whereabouts.ABSENT
        if not self._guests.answers(holder.nodeid):
            return Whereabouts.SILENT
        if not holder.is_alive:
            return Whereabouts.GONE
        return Whereabouts.HERE if holder.nodeid == self._nodeid else Whereabouts.ELSEWHERE

    def _find_receiver(self) -> Steps[Qemu | None]:
        """Return the receiver on this host that has the guest's state, or None if no receiver has it."""
        known = None
        known_since = 0.0
        while holder := self._machine.state.holder:
            whereabouts = self._locate(holder)
            if whereabouts is not known:
                known = whereabouts
                known_since = self._sim.now
            match handover.choose_start(whereabouts, self._sim.now - known_since):
                case Start.ADOPT:
                    return holder
                case Start.BOOT:
                    return None
                case Start.FAIL:
                    raise _Failure("another node has the memory, or does not answer")
            yield from self._until(lambda: self._guests.has_store(self._nodeid), "the note cannot be read")
        return None
