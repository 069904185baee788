"""In-memory copies of the file versions that open handles are reading, and the memory limit for such copies."""

from hashlib import blake2b
from threading import Lock
from typing import Final

from totemd.files.mount.entries import Stat
from totemd.record import record

HELD_BYTES_MAX: Final = 256 * 1024 * 1024
"""The memory limit for the contents of all open files."""


@record
class Fingerprint:
    """The size and digest of a file's content, kept instead of the content to save memory."""

    size: int
    digest: bytes

    def begins(self, data: bytes) -> bool:
        """Return whether `data` starts with the file content whose size and digest this object holds."""
        return len(data) >= self.size and fingerprint_of(data[: self.size]) == self


def fingerprint_of(data: bytes) -> Fingerprint:
    """Return the size and digest of `data`, by which the same content can be recognized later."""
    return Fingerprint(len(data), blake2b(data, digest_size=16).digest())


class Budget:
    """The FUSE mount's memory budget for the contents of open files.

    Half of it is reserved for writers, so that readers cannot starve them.
    """

    def __init__(self, most_bytes: int = HELD_BYTES_MAX) -> None:
        self.free_bytes = most_bytes
        self._for_writers = most_bytes // 2
        self._lock = Lock()

    def take(self, more_bytes: int, *, writes: bool) -> bool:
        """Reserve `more_bytes` of memory for file contents, and return whether enough was free.

        A negative amount releases memory. Part of the budget is set aside for write buffers, and is available only if
        `writes` is true.
        """
        with self._lock:
            if more_bytes > max(0, self.free_bytes - (0 if writes else self._for_writers)):
                return False
            self.free_bytes -= more_bytes
            return True


class Snapshot:
    """A cached version of a file's content, shared by all open file handles that read this version.

    Its reference count is not thread-safe.
    """

    def __init__(self, budget: Budget, entry: Stat, data: bytes) -> None:
        self.entry = entry
        """The file's metadata. It may be replaced by newer metadata as long as the content is the same."""
        self._budget = budget
        self._users = 0
        self._is_counted = False
        self.data: bytes | None = data
        """The file's content, or None if keeping it would exceed the memory budget.

        In that case each read fetches the content again and checks its digest.
        """
        self._mark: Fingerprint | None = None

    def retain(self) -> None:
        """Increment the reference count of this cached file content.

        The first reference counts the content against the mount's memory limit. If the content does not fit, only its
        size and hash are kept.
        """
        self._users += 1
        data = self.data
        if data is not None and not self._is_counted:
            self._is_counted = self._budget.take(len(data), writes=False)
            if not self._is_counted:
                self._mark, self.data = fingerprint_of(data), None

    def release(self) -> None:
        """Decrement the reference count of this cached file content.

        When the count reaches zero, the memory is returned to the mount's budget.
        """
        self._users -= 1
        if not self._users and self._is_counted:
            self._is_counted = False
            self._budget.take(-len(self.data or b""), writes=False)

    def begins(self, data: bytes) -> bool:
        """Return whether `data` starts with the file content in this snapshot, as it does after an append."""
        own = self.data
        if own is not None:
            return data.startswith(own)
        return self._mark is not None and self._mark.begins(data)

    def equals(self, data: bytes) -> bool:
        """Return whether `data` equals the file content in this snapshot."""
        return len(data) == self.entry.size and self.begins(data)
