"""Keeps a guest's memory with the files that it has open, while the memory is saved, copied or loaded.

With auto-read-only, the default of -drive, QEMU opens a written image again by its name whenever it gives up or regains
write access: when a migration completes, and when the guest continues. If the name has been replaced by then, QEMU
changes files without notice. So it is lent a second descriptor, by which `Qemu.unpause` notices that, and which keeps
the data of a deleted file.
"""

import os
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from totemd.ha.runner.guests.qemu import open_files
from totemd.ha.runner.guests.qemu.open_files import Images, OpenFile
from totemd.ha.runner.guests.qemu.process import Qemu
from totemd.record import record

CHECK_S: Final = 0.1


class Replaced(OSError):
    """A path no longer leads to the file that QEMU has open."""


@record
class Held:
    """A guest's files, with this process's own descriptors of them. Those outlast QEMU."""

    images: Images
    files: tuple[OpenFile, ...]
    descriptors: tuple[int, ...]

    def source(self, path: str) -> str:
        """Return from where to read the image that QEMU names `path`."""
        for file, descriptor in zip(self.files, self.descriptors, strict=True):
            if path in (file.image.name, file.image.path):
                return f"/proc/self/fd/{descriptor}"
        return path

    def check(self) -> None:
        """Raise Replaced unless each path still leads to its file. This does not need QEMU's monitor."""
        for before, now in zip(self.files, self.images.read(), strict=True):
            if now.is_replaced or now.identity != before.identity:
                raise Replaced(before.replacement)

    def are_in_place(self) -> bool:
        """Like `check`, once QEMU has ended. Raises OSError."""
        return all(open_files.identify(file.image.path) == file.identity for file in self.files)

    def watching(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Pass a saved state on, and `check` meanwhile. Before its end, the guest can still continue."""
        due_at = 0.0
        for chunk in chunks:
            if time.monotonic() >= due_at:
                self.check()
                due_at = time.monotonic() + CHECK_S
            yield chunk


@contextmanager
def hold(images: Images) -> Iterator[Held]:
    """Open the files through QEMU's descriptors. Raises Replaced or another OSError."""
    files = images.read()
    if replaced := open_files.first_replaced(files):
        raise Replaced(replaced.replacement)
    with ExitStack() as stack:
        descriptors = []
        for file in files:
            descriptor = os.open(file.descriptor, os.O_RDONLY | os.O_NONBLOCK)
            stack.callback(os.close, descriptor)
            if open_files.identity_of(os.fstat(descriptor)) != file.identity:
                raise OSError(f"QEMU has closed {file.image.path}")
            descriptors.append(descriptor)
        yield Held(images, files, tuple(descriptors))


def guard(qemu: Qemu, held: Held) -> None:
    """Let the guest continue only on these files. Call it before QEMU gives up or regains write access."""
    open_files.pin(qemu.directory, held.files)
    pairs = zip(held.files, held.descriptors, strict=True)
    qemu.lend([descriptor for file, descriptor in pairs if file.image.is_written])
