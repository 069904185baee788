"""Finds out whether another node has a running guest's images, or files of its own under their names.

A StateDirectory says that the storage is shared. A guest without one may boot from another image on each node.
"""

import os
from collections.abc import Iterator

from totemd.ha.runner.guests.qemu import drives, state
from totemd.ha.runner.guests.qemu.orders import CONFIRM_S, Ask, Order, Step, Verdict
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.ids import NodeId


def look(order: Order, absent: tuple[str, ...] = ()) -> tuple[str, ...]:
    """Return a mark for each image of the order; an empty one below the paths in `absent`. Raises OSError."""
    return tuple("" if image.startswith(absent) else _mark(order, drive, image) for drive, image in _images(order))


def _images(order: Order) -> Iterator[tuple[drives.Drive, str]]:
    return ((drive, image) for drive in order.drives for image in drive.images)


def _mark(order: Order, drive: drives.Drive, image: str) -> str:
    if image not in order.written:
        return drives.mark(drive, image)
    # NFS refreshes a file's times when it is opened.
    with open(os.open(image, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        return f"{os.fstat(file.fileno()).st_ctime_ns:024}"


def obstacle(qemu: Qemu, service: str, guest: str, target: NodeId, ask: Ask) -> str:
    """Return why the target may have other images, or "". Raises OSError or OperatorError."""
    written = tuple(qemu.writable_disks())
    if not all(state.examine_disk(path).stamp for path in written):
        return "it has a block device or a network disk, and no StateDirectory says that its storage is shared"
    order = Order(Step.LOOK, service, guest, "", drives=qemu.drives(), written=written)
    earlier = look(order)
    reply = ask(target, order, 3 * CONFIRM_S)
    later = look(order)
    if reply.verdict is not Verdict.DONE or len(reply.marks) != len(earlier):
        return f"the target cannot examine its images: {reply.cause}"
    for (_, image), before, there, after in zip(_images(order), earlier, reply.marks, later, strict=True):
        # The guest goes on writing, so the same file's time of change lies between the two.
        if there and not before <= there <= after:
            return f"{image} is another file on the target"
    return ""
