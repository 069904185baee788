"""Detects replicas that have lost writes, through a corrupt journal or a disk that was rolled back.

The file system's version number grows as changes are applied. For each replica, the nodes remember the highest version
that it has saved: its high-water mark. A replica that reports a lower version counts as *damaged* until it has caught
up (protocol/, chapter "Files").
"""

from collections.abc import Collection, Iterable, Mapping

from totemd.files.core.messages import Hello


class Marks:
    """A high-water mark for each replica: the highest file system version that it is known to have saved to disk.

    A replica that falls below its mark has lost writes.
    """

    # A recorded version that is too low causes no false alarm. It only lets some lost writes go undetected.

    def __init__(self) -> None:
        self._versions: dict[bytes, int] = {}

    def of(self, copy: bytes) -> int:
        """Return the highest file system version that the replica with id `copy` is known to have saved, or 0."""
        return self._versions.get(copy, 0)

    def raise_to(self, copy: bytes, version: int) -> None:
        """Record that the replica with the id `copy` has the file system version `version` on disk.

        Only the highest version is kept for each replica.
        """
        if version > self._versions.get(copy, 0):
            self._versions[copy] = version

    def merge(self, versions: Iterable[tuple[bytes, int]]) -> None:
        """Update the highest file system version that each replica is known to have saved to disk.

        `versions` holds (replica id, version) pairs. A recorded version is never lowered.
        """
        for copy, version in versions:
            self.raise_to(copy, version)

    def keep_only(self, copies: Collection[bytes]) -> None:
        """Stop tracking every replica of the shared files whose id is not in `copies`."""
        self._versions = {copy: version for copy, version in self._versions.items() if copy in copies}

    def items(self) -> tuple[tuple[bytes, int], ...]:
        """Return the newest known on-disk version of each replica, as sorted (replica id, version) pairs."""
        return tuple(sorted(self._versions.items()))


def damaged_among(hellos: Mapping[tuple[int, int], Hello]) -> frozenset[bytes]:
    """Return the ids of the replicas that have lost writes.

    Each message in `hellos` gives one replica's current file system version. A replica has lost writes if it is known
    to have saved a higher version earlier.
    """
    marks = Marks()
    for hello in hellos.values():
        marks.merge(hello.marks)
    return frozenset(hello.copy for hello in hellos.values() if hello.version < marks.of(hello.copy))
