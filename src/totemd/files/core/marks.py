"""High-water marks: the newest version that each replica is known to have had on its disk.

A replica's version never goes down. One that is below its mark has lost writes, by a damaged journal or a disk that was
rolled back, and is *damaged* until it has caught up (protocol/, chapter "Files").
"""

from collections.abc import Collection, Iterable, Mapping

from totemd.files.core.messages import Hello


class Marks:
    """The newest version that each replica is known to have had on disk (its high-water mark), by replica id.

    A mark that is too low is harmless, except that some lost writes go undetected.
    """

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
        """Merge in (replica id, version) high-water marks from disk or from another replica, keeping the higher of
        each."""
        for copy, version in versions:
            self.raise_to(copy, version)

    def keep_only(self, copies: Collection[bytes]) -> None:
        """Forget the high-water marks of all replicas that are not in `copies`."""
        self._versions = {copy: version for copy, version in self._versions.items() if copy in copies}

    def items(self) -> tuple[tuple[bytes, int], ...]:
        """Return all high-water marks as sorted (replica id, version) pairs."""
        return tuple(sorted(self._versions.items()))


def damaged_among(hellos: Mapping[tuple[int, int], Hello]) -> frozenset[bytes]:
    """Return the ids of the replicas that have lost writes: their version is lower than one that a member knows they
    had."""
    marks = Marks()
    for hello in hellos.values():
        marks.merge(hello.marks)
    return frozenset(hello.copy for hello in hellos.values() if hello.version < marks.of(hello.copy))
