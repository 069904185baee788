"""Stops a guest by saving it or shutting it down."""

from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Final

from totemd.errors import OperatorError
from totemd.ha.core.guests.handover import source_may_continue
from totemd.ha.runner.guests.qemu import (
    blueprint,
    custody,
    jobs,
    last_writes,
    mobility,
    resumption,
    running,
    runs,
    runtime,
    sending,
    state,
)
from totemd.ha.runner.guests.qemu.hosted import HostedGuest
from totemd.ha.runner.guests.qemu.process import Qemu, QemuError
from totemd.ha.runner.guests.qemu.runs import Note
from totemd.ha.runner.guests.qemu.runtime import Started

BUTTON_S: Final = 10
"""How often the power button is pressed. A guest that is still booting misses it."""


class Stopper(HostedGuest):
    """Stops the running guest. It may be killed at any point."""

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
        written: tuple[str, ...] = ()
        with suppress(OSError):
            guest = running.describe(qemu, self._directory)
            note = guest.note
            written = guest.written
            if moving:
                doubt = mobility.doubt(self._name, guest)
            # Without quorum this waits, and the little time that is left then belongs to the guest.
            if note.images:
                runs.write_note(self._files, self._name, note)
        if may_refuse and (text := mobility.diversion(self._name, note)):
            raise OperatorError(text)
        directory = started.settings.state_directory
        save = partial(self._save, qemu, started, note)
        obstacle = ""
        if moving:
            if not (obstacle := doubt or save(directory)):
                return
            # A job may have begun during the save. Its end can change the images, so all is decided again.
            if self._clear_jobs(qemu, may_refuse=may_refuse) and not is_retry:
                self.stop(qemu, moving=True, is_retry=True)
                return
            self._log(f"{self._name} is not saved, because {obstacle}")
            if may_refuse and (cause := self._why_it_stays(qemu)):
                raise OperatorError(cause)
        # MIG-17
        lacks_directory = moving and not directory and self._is_upgraded()
        if not self._shut_down(qemu, timeout_s, unpauses=not may_refuse):
            if may_refuse:
                raise OperatorError(f"{self._name} ignores its power button, and cannot be saved, because {obstacle}")
            if lacks_directory:
                directory = self._directory_beside_disk(qemu)
            # A doubtful state resumes if the cluster returns in time.
            if not (doubt or lacks_directory):
                self._cut_power(qemu, timeout_s)
            elif obstacle := save(directory):
                self._log(f"{self._name} is not saved, because {obstacle}")
                self._cut_power(qemu, timeout_s)
        if lacks_directory:
            last_writes.record(self._files, self._name, note, written)

    def _directory_beside_disk(self, qemu: Qemu) -> str:
        """Return where to save a guest without a StateDirectory, or "". Others may need the room there."""
        with suppress(OSError):
            guest = running.describe(qemu, self._directory)
            directory = state.directory_for(guest.settings, guest.drives)
            if not (lack := mobility.lack_of_room(guest, directory)):
                return directory
            self._log(f"{self._name} is not saved beside its disk, because {lack}")
        return ""

    def _cut_power(self, qemu: Qemu, timeout_s: int) -> None:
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

    def _save(self, qemu: Qemu, started: Started, note: Note, directory: str) -> str:
        """Save the guest and end QEMU. Return why QEMU is left running instead, or ""."""
        with ExitStack() as holding:
            return self._save_holding(qemu, started, note, directory, holding)

    def _save_holding(self, qemu: Qemu, started: Started, note: Note, directory: str, holding: ExitStack) -> str:
        if not directory:
            return mobility.NO_DIRECTORY
        saved, was_paused = self._state(directory, started.run), False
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
