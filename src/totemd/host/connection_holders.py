"""Counts the connections to a Unix socket by process, so that a leak has a name and does not lock others out."""

from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from totemd.errors import printable
from totemd.measures import ConnectionUsage

SPARE_CONNECTIONS: Final = 16
"""Accepted beyond the limit, from processes that hold fewer than FEW_CONNECTIONS, such as a health check."""
FEW_CONNECTIONS: Final = 4
NAME_CHARS_MAX: Final = 64


class Holders:
    """The processes that are connected to a socket which has room for `limit` connections and the spare ones."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._held: Counter[tuple[int, int]] = Counter()
        self._names: dict[tuple[int, int], str] = {}
        self._open = 0

    def admit(self, pid: int, uid: int) -> str:
        """Count a new connection and return "", or return why it must be refused."""
        spare = SPARE_CONNECTIONS if self._held[pid, uid] < min(FEW_CONNECTIONS, self._limit) else 0
        if self._open >= self._limit + spare:
            usage = self.usage()
            holder = f"process {usage.pid} ({usage.program}) holds {usage.held}"
            return f"{usage.open} connections are open, and the limit is {usage.limit}; {holder}"
        self._held[pid, uid] += 1
        self._open += 1
        return ""

    def greeted(self, pid: int, uid: int, name: str) -> None:
        """Note the name in an admitted client's hello, for a server that may not see other users' processes."""
        self._names[pid, uid] = printable(name[:NAME_CHARS_MAX])

    def closed(self, pid: int, uid: int) -> None:
        """Count the end of a connection that was admitted."""
        self._open -= 1
        self._held[pid, uid] -= 1
        if not self._held[pid, uid]:
            del self._held[pid, uid]
            self._names.pop((pid, uid), None)

    def usage(self) -> ConnectionUsage:
        """Return the use of the socket's own limit."""
        return self.usage_by("", lambda _: True, self._limit)

    def usage_by(self, users: str, includes: Callable[[int], bool], limit: int) -> ConnectionUsage:
        """Return the use of a further `limit`, for the uids that `includes` selects and `users` describes."""
        counts = [(held, pid, uid) for (pid, uid), held in self._held.items() if includes(uid)]
        held, pid, uid = max(counts, default=(0, 0, 0))
        return ConnectionUsage(sum(count for count, _, _ in counts), limit, pid, self.name_of(pid, uid), held, users)

    def name_of(self, pid: int, uid: int) -> str:
        """Return the program of a connected process."""
        return _program(pid) or self._names.get((pid, uid)) or "unnamed"


def _program(pid: int) -> str:
    # Reading `cmdline` instead could block on a hung process.
    with suppress(OSError):
        return printable(Path(f"/proc/{pid}/comm").read_text(errors="replace").strip())
    return ""
