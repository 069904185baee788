"""The record of a running guest. Live moves, saves, the dry run and health all decide from it.

It is read from QEMU and the kernel at each use, so it does not matter which release has started the guest.
"""

from pathlib import Path

from totemd.ha.runner.guests.qemu import jobs, runtime
from totemd.ha.runner.guests.qemu.drives import Drive
from totemd.ha.runner.guests.qemu.jobs import Job
from totemd.ha.runner.guests.qemu.open_files import Images
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.runs import Note
from totemd.ha.runner.guests.qemu.runtime import Started
from totemd.record import record


@record
class Running:
    """A guest as it is now."""

    started: Started
    status: str
    """Its run state in QEMU, such as "running"."""
    drives: tuple[Drive, ...]
    devices: tuple[str, ...]
    written: tuple[str, ...]
    """The paths or URLs of the images that it can write."""
    images: Images
    """Its `read` gives the identity and size of each open file. That is left to the user, because it may hang."""
    jobs: tuple[Job, ...]
    has_kvm: bool

    @property
    def note(self) -> Note:
        """What the next start must know, even if this run ends without a word."""
        return Note(self.started.run, self.started.new_images(self.drives))


def describe(qemu: Qemu, directory: Path) -> Running:
    """Look at the guest whose unit has this runtime directory. Raises OSError."""
    return Running(
        started=runtime.read_started(directory),
        status=qemu.status(),
        drives=qemu.drives(),
        devices=qemu.devices(),
        written=tuple(qemu.writable_disks()),
        images=qemu.images(),
        jobs=jobs.read(qemu),
        has_kvm=qemu.ask("query-kvm")["enabled"],
    )
