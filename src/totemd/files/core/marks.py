"""High-water marks: the newest version that each replica is known to have had on its disk.

A replica's version never goes down. One that is below its mark has lost writes, by a damaged journal or a disk that was
rolled back, and is *damaged* until it has caught up (protocol/, chapter "Files").
"""

from collections.abc import Collection, Iterable, Mapping

from totemd.files.core.messages import Hello


class Marks:
    """One replica's marks, by replica id. A mark that is too low is harmless: it only detects less."""

    def __init__(self) -> None:
        self._versions: dict[bytes, int] = {}

    def of(self, copy: bytes) -> int:
        """Return a replica's mark; 0 if it has none."""
        return self._versions.get(copy, 0)

    def raise_to(self, copy: bytes, version: int) -> None:
        """Record that a replica has had `version` on its disk."""
        if version > self._versions.get(copy, 0):
            self._versions[copy] = version

    def merge(self, versions: Iterable[tuple[bytes, int]]) -> None:
        """Take over marks from the disk or from another replica."""
        for copy, version in versions:
            self.raise_to(copy, version)

    def keep_only(self, copies: Collection[bytes]) -> None:
        """Forget the marks of all other replicas."""
        self._versions = {copy: version for copy, version in self._versions.items() if copy in copies}

    def items(self) -> tuple[tuple[bytes, int], ...]:
        """Return all marks, sorted."""
        return tuple(sorted(self._versions.items()))


def damaged_among(hellos: Mapping[tuple[int, int], Hello]) -> frozenset[bytes]:
    """Return the replicas that have less than one of the members knows they had."""
    marks = Marks()
    for hello in hellos.values():
        marks.merge(hello.marks)
    return frozenset(hello.copy for hello in hellos.values() if hello.version < marks.of(hello.copy))
