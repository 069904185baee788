"""Detects replicas that have lost writes, through a corrupt journal or a disk that was rolled back.

Each node remembers the newest version that every replica has had on disk: its high-water mark. A replica that reports a
lower version counts as *damaged* until it has caught up (protocol/, chapter "Files").
"""

from collections.abc import Collection, Iterable, Mapping

from totemd.files.core.messages import Hello


class Marks:
    """The newest file system version that each replica is known to have had on disk, used to detect lost writes."""

    # A recorded version that is too low causes no false alarm. It only lets some lost writes go undetected.

    def __init__(self) -> None:
        self._versions: dict[bytes, int] = {}

    def of(self, copy: bytes) -> int:
        """Return the newest version that a replica is known to have had on disk; 0 if none is known."""
        return self._versions.get(copy, 0)

    def raise_to(self, copy: bytes, version: int) -> None:
        """Record that a replica has had `version` on its disk."""
        if version > self._versions.get(copy, 0):
            self._versions[copy] = version

    def merge(self, versions: Iterable[tuple[bytes, int]]) -> None:
        """Record which versions the replicas have had on disk, given as (replica id, version) pairs.

        Only the highest version is kept for each replica.
        """
        for copy, version in versions:
            self.raise_to(copy, version)

    def keep_only(self, copies: Collection[bytes]) -> None:
        """Forget the recorded on-disk versions of all replicas except those whose ids are in `copies`."""
        self._versions = {copy: version for copy, version in self._versions.items() if copy in copies}

    def items(self) -> tuple[tuple[bytes, int], ...]:
        """Return the newest known on-disk version of each replica, as sorted (replica id, version) pairs."""
        return tuple(sorted(self._versions.items()))


def damaged_among(hellos: Mapping[tuple[int, int], Hello]) -> frozenset[bytes]:
    """Return the ids of the replicas that have lost writes.

    Such a replica now reports an older version than it is known to have had on disk earlier.
    """
    marks = Marks()
    for hello in hellos.values():
        marks.merge(hello.marks)
    return frozenset(hello.copy for hello in hellos.values() if hello.version < marks.of(hello.copy))
