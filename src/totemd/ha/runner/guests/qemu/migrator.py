"""The source's part in a live migration: the checks before the copy, and the order of the hand-over."""

import time
from collections.abc import Callable, Sequence
from functools import partial

from totemd.documents import encode
from totemd.errors import OperatorError
from totemd.ha.core.guests.handover import Commitment
from totemd.ha.core.model.definitions import Definition
from totemd.ha.core.model.inquiries import Barrier
from totemd.ha.core.model.memory import MIB
from totemd.ha.runner.guests import definition
from totemd.ha.runner.guests.qemu import (
    blueprint,
    custody,
    drives,
    jobs,
    last_writes,
    mobility,
    orders,
    running,
    runs,
    runtime,
    sending,
    sharing,
    transfer,
)
from totemd.ha.runner.guests.qemu.custody import Held, Replaced
from totemd.ha.runner.guests.qemu.diskless import Immovable, Unforeseen
from totemd.ha.runner.guests.qemu.hosted import HostedGuest
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.running import Running
from totemd.ha.runner.guests.qemu.runs import Note
from totemd.ids import NodeId
from totemd.ownership.migration import Phase, Progress


def _progress(copied: transfer.Progress) -> Progress:
    return Progress(
        Phase.SWITCHING if copied.is_switching else Phase.COPYING,
        total_mib=copied.total_bytes // MIB,
        remaining_mib=copied.remaining_bytes // MIB,
        rate_mbit=round(copied.bytes_per_s * 8 / 1e6),
        throttle_percent=copied.throttle_percent,
    )


class Migrator(HostedGuest):
    """Migrates the running guest. It may be killed at any point."""

    def why_not_live(self, qemu: Qemu, guest: Running) -> str:
        """Return why this QEMU can migrate to no node, or "". Raises OSError or OperatorError."""
        if obstacle := mobility.why_not_live(self._name, guest):
            return obstacle
        return transfer.obstacle(qemu) or sharing.doubt(guest)

    def barrier(self, guest: Running, held: Held, target: NodeId, service: Definition) -> Barrier | None:
        """Return why the memory cannot go to this node, as far as its images show. Raises OperatorError."""
        try:
            cause = sharing.obstacle(guest, held, self._service, self._name, target, self._ask)
        except Unforeseen as error:
            if guest.started.settings.state_directory:
                return Barrier(target, str(error), keeps_guest=True)
            return Barrier(target, str(error), is_unforeseen=True)
        except OSError as error:
            return Barrier(target, f"its disks cannot be examined: {error}")
        if not cause:
            return None
        # A saved state would not resume there either.
        if guest.started.settings.state_directory:
            return Barrier(target, cause, keeps_guest=True)
        if last_writes.may_differ(self._name, service):
            return Barrier(target, cause)
        return Barrier(target, f"{cause} ({last_writes.remedy(self._name, self._service)})", keeps_guest=True)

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
                barrier = self.barrier(guest, held, target, runs.read_service(self._files, self._service))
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
            self._state(started.settings.state_directory, started.run).describe,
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
            paused_at = handover.copy(qemu, guest.settings, token, follow)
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
