"""Finds out whether another node has a running guest's images, or files of its own under their names.

A StateDirectory says that the storage is shared. A guest without one may have its own images on each node, if an
administrator has accepted that.
"""

import os
import stat
from collections.abc import Iterator

from totemd.ha.runner.guests.qemu import drives, state
from totemd.ha.runner.guests.qemu.custody import Held
from totemd.ha.runner.guests.qemu.diskless import Immovable, Unforeseen
from totemd.ha.runner.guests.qemu.drives import Drive, Source
from totemd.ha.runner.guests.qemu.orders import CONFIRM_S, Ask, Order, Step, Verdict
from totemd.ha.runner.guests.qemu.running import Running
from totemd.ha.runner.guests.qemu.trial import Provided
from totemd.ids import NodeId


def look(order: Order, provided: Provided) -> tuple[str, ...]:
    """Return a mark for each image of the order; an empty one if the service brings it along. Raises Immovable."""
    return tuple(_mark_here(order, drive, image, provided) for drive, image in _images(order))


def _mark_here(order: Order, drive: Drive, image: str, provided: Provided) -> str:
    if image.startswith(provided.mounts) or os.path.realpath(image).startswith(provided.mounts):
        return ""
    try:
        return _mark(order, drive, image, os.fspath)
    except OSError as error:
        # Such as a volume that only the owner activates.
        if provided.has_helpers:
            return ""
        raise Immovable(f"{image}: {error.strerror}") from None


def _images(order: Order) -> Iterator[tuple[Drive, str]]:
    return ((drive, image) for drive in order.drives for image in drive.images)


def _mark(order: Order, drive: Drive, image: str, source: Source) -> str:
    if image not in order.written:
        return drives.mark(drive, image, source)
    # NFS refreshes a file's times when it is opened.
    with open(os.open(source(image), os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        return f"{os.fstat(file.fileno()).st_ctime_ns:024}"


def doubt(guest: Running) -> str:
    """Return why no look can show that a target has the same disks, or ""."""
    paths = map(drives.given_name, guest.written)
    if guest.started.settings.state_directory or all(map(os.path.isfile, paths)):
        return ""
    return "it has a block device or a network disk, and no StateDirectory says that its storage is shared"


def obstacle(guest: Running, held: Held, service: str, name: str, target: NodeId, ask: Ask) -> str:
    """Return why the target may have other images, or "". Raises OSError or OperatorError."""
    local = [drives.plain_name(path) for path in guest.written if not drives.is_url(drives.given_name(path))]
    written = tuple(path for path in dict.fromkeys(local) if stat.S_ISREG(os.stat(held.source(path)).st_mode))
    devices = set(local).difference(written)
    for path in devices:
        state.examine_disk(path, held.source)
    order = Order(Step.LOOK, service, name, "", drives=_with_data_files(guest, held), written=written)
    earlier = [_mark(order, drive, image, held.source) for drive, image in _images(order)]
    reply = ask(target, order, 3 * CONFIRM_S)
    later = [_mark(order, drive, image, held.source) for drive, image in _images(order)]
    if reply.verdict not in (Verdict.DONE, Verdict.IMPOSSIBLE):
        raise Unforeseen(f"the target cannot examine its images: {reply.cause}")
    if reply.verdict is not Verdict.DONE or len(reply.marks) != len(earlier):
        return f"the target cannot examine its images: {reply.cause}"
    for (_, image), before, there, after in zip(_images(order), earlier, reply.marks, later, strict=True):
        if there and not _agrees(before, there, after, is_device=image in devices):
            return f"{image} is another {'device' if image in devices else 'file'} on the target"
    return ""


def _with_data_files(guest: Running, held: Held) -> tuple[Drive, ...]:
    known = {image for drive in guest.drives for image in drive.images}
    others = (file.image for file in held.files if file.image.path not in known)
    return (*guest.drives, *(Drive("data", (image.path,), image.is_written) for image in others))


def _agrees(before: str, there: str, after: str, *, is_device: bool) -> bool:
    """Compare the target's mark with the source's two, between which the guest has gone on writing."""
    if is_device:
        # The beginning of a device may change and change back at any time. The next owner compares it.
        return drives.marked_size(there) in (drives.marked_size(before), drives.marked_size(after))
    return before <= there <= after
