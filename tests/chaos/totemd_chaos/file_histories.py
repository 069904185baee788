"""Histories of client calls on shared files and locks, and their linearizability check."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from math import inf

from totemd_chaos.file_views import Read, View, wrong_views
from totemd_lab.judges.linearizable import Call, Do, unexplained

SHOWN = 8
"""The number of earlier calls to show with a call that cannot be linearized."""


@dataclass(frozen=True)
class Put:
    """A write of unique content. `version` is 0 if unknown."""

    data: str
    version: int = 0
    over: str | None = None
    """For a conditional write, the expected content (empty: no file)."""


@dataclass(frozen=True)
class Clash:
    """A conditional write was refused because the content differed from `over`."""

    over: str


@dataclass(frozen=True)
class Doubt:
    """A write whose outcome its client never learned."""

    path: str
    began: float
    put: Put
    receipt: str
    """A file that got the same unique content in the step before, and is never written again."""


type FileState = tuple[str, int]
"""The content and the last known version."""


def file_after(state: FileState, action: Put | Clash | Read) -> FileState | None:
    """The sequential model of a file: a read returns the last write, and versions increase."""
    data, version = state
    match action:
        case Put():
            is_right = action.over in (None, data) and (not action.version or action.version > version)
            return (action.data, action.version or version) if is_right else None
        case Clash():
            return state if action.over != data else None
        case Read(data=None):
            return state if action.version == version else None
        case Read():
            return (data, action.version) if action.data == data and action.version >= version else None


@dataclass(frozen=True)
class Took:
    """The lock was acquired with this fencing token."""

    token: int


@dataclass(frozen=True)
class Kept:
    """The lease was renewed."""

    token: int


@dataclass(frozen=True)
class Lost:
    """The client was told that it no longer holds the lock."""

    token: int


@dataclass(frozen=True)
class Freed:
    """The lock was released, or its lease expired."""

    token: int


type LockState = tuple[int, int]
"""The holder's fencing token (0 if the lock is free), and the last token issued."""


def lock_after(state: LockState, action: Took | Kept | Lost | Freed) -> LockState | None:
    """The sequential model of a lock: one holder at a time, and fencing tokens increase."""
    held, last = state
    match action:
        case Took():
            return (action.token, action.token) if not held and action.token > last else None
        case Kept():
            return state if action.token == held else None
        case Lost():
            return state if action.token != held else None
        case Freed():
            return (0, last) if action.token == held else None


class Histories:
    """Calls grouped by file or lock. Clients append to them from their own threads."""

    def __init__(self) -> None:
        self.files: dict[str, list[Call]] = {}
        self.locks: dict[str, list[Call]] = {}
        self.doubts: list[Doubt] = []
        self.views: list[View] = []

    def resolve(self, receipts: Mapping[str, Read]) -> None:
        """Add the doubtful writes that were committed, according to the final state of the receipts."""
        for doubt in self.doubts:
            if version := _receipted(doubt, receipts):
                self._add(doubt, version)

    def resolve_until(self, known: int, receipts: Mapping[str, Read]) -> None:
        """Like `resolve`, for receipts that are complete only up to the version `known`.

        A doubtful write without a receipt may have been committed later, so a read may show it at a later version.
        Reads of metadata alone do not tell which write they show, and are left out if it may be such a one.
        """
        shown = {
            (path, read.data): read.version
            for view in self.views
            for path, read in view.files.items()
            if read.version > known
        }
        undecided = set()
        for doubt in self.doubts:
            version = _receipted(doubt, receipts) or shown.get((doubt.path, doubt.put.data), 0)
            self._add(doubt, version)
            if not version:
                undecided.add(doubt.path)
        written = {path: set(self._committed(path)) for path in undecided}

        def is_unclear(path: str, read: object) -> bool:
            if path not in undecided or not isinstance(read, Read):
                return False
            return read.data is None and read.version > known and read.version not in written[path]

        self.views = [view for view in self.views if not any(is_unclear(*item) for item in view.files.items())]
        for path in undecided:
            self.files[path] = [call for call in self.files[path] if not is_unclear(path, call.action)]

    def _add(self, doubt: Doubt, version: int) -> None:
        self.files[doubt.path].append(Call(doubt.began, inf, replace(doubt.put, version=version)))

    def _committed(self, path: str) -> dict[int, str]:
        puts = (call.action for call in self.files[path] if isinstance(call.action, Put))
        return {put.version: put.data for put in puts if put.version}

    def count(self) -> tuple[int, int]:
        """Return the number of answered requests and the number of writes with an unknown outcome."""
        calls = [call for history in (*self.files.values(), *self.locks.values()) for call in history]
        return sum(call.ended < inf for call in calls), len(self.doubts)

    def judge(self) -> Iterator[str]:
        """Yield a description of each violation. Call `resolve` or `resolve_until` first."""
        yield from wrong_views(self.views, {path: self._committed(path) for path in self.files})
        for path, calls in self.files.items():
            yield from _judge(f"file {path}", calls, ("", 0), file_after)
        for name, calls in self.locks.items():
            yield from _judge(f"lock {name}", calls, (0, 0), lock_after)


def _receipted(doubt: Doubt, receipts: Mapping[str, Read]) -> int:
    """Return the version of a doubtful write, or 0 if it has no receipt."""
    found = receipts.get(doubt.receipt)
    return found.version + 1 if found is not None and found.data == doubt.put.data else 0


def _judge(what: str, calls: list[Call], first: tuple[object, int], do: Do) -> Iterator[str]:  # type: ignore[type-arg]
    wrong = unexplained(calls, first, do)
    if wrong is not None:
        before = sorted(
            (call for call in calls if call.began <= wrong.ended), key=lambda call: (call.ended, call.began)
        )
        answered = [call for call in before if call.ended <= wrong.ended][-SHOWN:]
        lines = [_line(call) for call in (*answered, *(call for call in before if call.ended > wrong.ended))]
        yield f"linearizable: {what}: {_line(wrong)} cannot be, after\n    " + "\n    ".join(lines)


def _line(call: Call) -> str:
    ended = "open" if call.ended == inf else f"{call.ended:.6f}"
    return f"{call.began:.6f} to {ended} {call.action}"
