"""The record of a running guest. Live moves, saves, the dry run and health all decide from it.

It is read from QEMU and the kernel at each use, so it does not matter which release has started the guest.
"""

from contextlib import suppress
from pathlib import Path

from totemd.documents import encode
from totemd.ha.host_files import update
from totemd.ha.runner.guests.qemu import hardware, jobs, media, runtime
from totemd.ha.runner.guests.qemu.drives import Drive
from totemd.ha.runner.guests.qemu.jobs import Job
from totemd.ha.runner.guests.qemu.open_files import Images
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ha.runner.guests.qemu.runs import Note
from totemd.ha.runner.guests.qemu.runtime import Started
from totemd.ha.runner.guests.qemu.settings import Hardware, Settings
from totemd.record import record, replace


@record
class Running:
    """A guest as it is now."""

    started: Started
    settings: Settings
    """The definition that it has booted with, and its present hardware and accelerator."""
    qemu_version: tuple[int, ...]
    status: str
    """Its run state in QEMU, such as "running"."""
    drives: tuple[Drive, ...]
    devices: tuple[str, ...]
    written: tuple[str, ...]
    """The paths or URLs of the images that it can write."""
    images: Images
    """Its `read` gives the identity and size of each open file. That is left to the user, because it may hang."""
    jobs: tuple[Job, ...]
    blocker: str
    """Why QEMU can neither migrate nor save it, or ""."""

    @property
    def note(self) -> Note:
        """What the next start must know, even if this run ends without a word."""
        return Note(self.started.run, self.started.new_images(self.drives))


def _completed(qemu: Qemu, directory: Path) -> Started:
    """Read the machine type and the CPU only once after a boot. They never change, and each move passes them on."""
    started = runtime.read_started(directory)
    known = started.settings.hardware
    if known.is_complete:
        return started
    version = known.qemu_version or qemu.version()
    found = Hardware(hardware.read_machine(qemu), version, hardware.read_cpu(qemu), is_complete=True)
    started = replace(started, settings=replace(started.settings, hardware=found))
    with suppress(OSError):
        update(directory / "started", encode(started).decode())
    return started


def _with_present_media(qemu: Qemu, started: Started) -> Settings:
    first = started.settings
    # Nothing says what the drives had at first.
    if not started.devices:
        return first
    changes = media.read(qemu, first.command, started.drives, first.hardware.media)
    return replace(first, hardware=replace(first.hardware, media=tuple(changes)))


def describe(qemu: Qemu, directory: Path) -> Running:
    """Look at the guest whose unit has this runtime directory. Raises OSError."""
    started = _completed(qemu, directory)
    return Running(
        started=started,
        settings=replace(_with_present_media(qemu, started), accelerator=qemu.accelerator()),
        qemu_version=qemu.version(),
        status=qemu.status(),
        drives=qemu.drives(),
        devices=qemu.devices(),
        written=tuple(qemu.writable_disks()),
        images=qemu.images(),
        jobs=jobs.read(qemu),
        blocker=qemu.blocker(),
    )
