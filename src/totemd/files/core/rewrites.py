"""Finds the files that are rewritten at a rate that wears the replicas' disks.

Every replica applies every change, so each store counts for the whole cluster and sends nothing. No timer runs: a
file's record is judged when it is written, and when a health check asks.
"""

from heapq import nlargest
from typing import Final

from totemd.files.core.entry import FILE, ROOT, Entry
from totemd.files.core.rights import READ, SEARCH, Caller, may
from totemd.files.core.secrecy import Secrecy
from totemd.files.core.state import Stored
from totemd.files.core.tree import TreeQueries
from totemd.files.reserved import NODES, OWNERS
from totemd.measures import RewrittenFile

WEARING_BYTES_PER_S: Final = 100_000
"""The journal and the database each take a copy, so this rate writes about 17 GB a day to each node's disk."""
WRITE_COST_BYTES: Final = 4096
"""What a write costs beside its content: a disk writes whole blocks."""

SUSTAINED_S: Final = 180.0
"""How long the rate must last before a file is named."""
CARRY_S: Final = 75.0
"""The longest pause that earlier writes make up for, however large they were. A job that runs every minute counts."""
QUIET_S: Final = 60.0
"""How much longer a file that has been named must pause."""

TRACKED_MAX: Final = 1024
NAMED_MAX: Final = 5

_STRANGER: Final = Caller("", ("",))
_RUNNERS_FILES: Final = f"{OWNERS}/", f"{NODES}/"


class _Run:
    """A series of writes to one file that has kept up the rate so far. It is a leaky bucket."""

    __slots__ = ("author", "began_at", "empty_at", "is_named", "written_at", "written_bytes")

    def __init__(self, now: float) -> None:
        self.began_at = now
        self.written_at = now
        self.empty_at = now
        """When the average falls below the rate, unless more is written."""
        self.written_bytes = 0
        self.author = ""
        self.is_named = False

    def is_over(self, now: float) -> bool:
        return now > self.empty_at + (QUIET_S if self.is_named else 0.0)

    def add(self, size_bytes: int, author: str, now: float) -> None:
        lasts_s = (size_bytes + WRITE_COST_BYTES) / WEARING_BYTES_PER_S
        if self.is_named:
            # Half of the rate keeps a file named, so that a writer near the threshold does not come and go.
            lasts_s *= 2
        self.empty_at = min(self.empty_at + lasts_s, now + CARRY_S)
        self.written_at = now
        self.written_bytes += size_bytes + WRITE_COST_BYTES
        self.author = author
        self.is_named = now - self.began_at >= SUSTAINED_S

    @property
    def bytes_per_s(self) -> int:
        return round(self.written_bytes / (self.written_at - self.began_at))


class Rewrites:
    """The recent writes of at most TRACKED_MAX files."""

    def __init__(self) -> None:
        # The key is the directory and the name, because a file that is replaced by a rename gets a new id each time.
        self._runs: dict[tuple[int, str], _Run] = {}

    def __len__(self) -> int:
        return len(self._runs)

    def committed(self, changes: Stored, now: float) -> None:
        """Count the files that a change has written."""
        if changes.is_transfer:
            return
        for entry in changes.entries.values():
            if entry is None or entry.kind != FILE:
                continue
            key = entry.parent, entry.name
            run = self._runs.get(key)
            if run is None or run.is_over(now):
                if len(self._runs) >= TRACKED_MAX:
                    self._forget_lightest(now)
                run = self._runs[key] = _Run(now)
            run.add(len(entry.data), changes.author, now)

    def _forget_lightest(self, now: float) -> None:
        # An import has one write for each file, and so cannot push out a file that is rewritten.
        going = [pair for pair in self._runs.items() if not pair[1].is_over(now)]
        going.sort(key=lambda pair: (pair[1].written_at - pair[1].began_at, pair[1].empty_at), reverse=True)
        self._runs = dict(going[: TRACKED_MAX // 2])

    def heaviest(self, tree: TreeQueries, now: float) -> list[RewrittenFile]:
        """Return the files that are rewritten too fast now, the fastest first."""
        found = []
        for (parent, name), run in self._runs.items():
            if not run.is_named or run.is_over(now) or tree.get(parent) is None:
                continue
            entry = tree.get(tree.child(parent, name))
            if entry is None or tree.path_of(entry).startswith(_RUNNERS_FILES):
                continue
            shown = _public_part(tree, entry)
            found.append(
                RewrittenFile(tree.path_of(shown), shown is not entry, entry.owner, run.author, run.bytes_per_s)
            )
        return nlargest(NAMED_MAX, found, key=lambda file: file.bytes_per_s)


def _public_part(tree: TreeQueries, entry: Entry) -> Entry:
    """Return the entry if every user may see its name, and otherwise the nearest directory of which that is true."""
    # Who asks does not matter: the result also reaches alerts, and the viewers of the web UI.
    secrecy = Secrecy(tree)
    shown = entry
    directory = tree.get(entry.parent)
    while directory is not None:
        if secrecy.of(directory) or not may(_STRANGER, directory, READ | SEARCH):
            shown = directory
        directory = None if directory.ident == ROOT else tree.get(directory.parent)
    return shown
