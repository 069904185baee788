"""Changes a shared file by a function, exactly once. This module does no IO: see `_plans`.

Each attempt reads the file, and writes the function's result if the file still has that version. A new attempt begins
only when the last write is known to have had no effect.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final, TypeAlias

from totemd.client import files
from totemd.client._plans import Plan, is_transient
from totemd.client.errors import NotApplied, Refused, Rejected, TotemdClientError, Undecided
from totemd.host.clock import clock
from totemd.record import record

UPDATE_TIMEOUT_S: Final = 30.0
"""The default time for which an update is retried. It covers a failover, and a restart of the store."""

PAUSE_MIN_S: Final = 0.002
PAUSE_MAX_S: Final = 0.25

Function: TypeAlias = Callable[[bytes | None], bytes]


@record
class FileUpdate:
    """The result of `update`: the content that was written, and the version that the file got."""

    data: bytes
    version: int


class _Patience:
    """The deadline and the pauses of one update."""

    def __init__(self, timeout_s: float | None) -> None:
        self._deadline = inf if timeout_s is None else clock() + timeout_s
        self._pause_s = PAUSE_MIN_S

    @property
    def is_over(self) -> bool:
        return not clock() < self._deadline

    def pause_s(self) -> float:
        """Return the next pause. It is random, so that writers that have collided do not collide again."""
        self._pause_s = min(2 * self._pause_s, PAUSE_MAX_S)
        return self._pause_s * os.urandom(1)[0] / 255


def update(path: str, function: Function, mode: int | None, timeout_s: float | None) -> Plan[FileUpdate]:
    """Replace the file's content with the result of `function`. Raise NotApplied, Undecided or the function's error."""
    patience = _Patience(timeout_s)
    while True:
        old, version = yield from _read(path, patience)
        data = function(old)
        if not isinstance(data, bytes):
            raise TypeError(f"the function that updates {path} must return bytes, not {type(data).__name__}")
        try:
            return FileUpdate(data, (yield from _write(path, data, version, mode, patience)))
        except NotApplied as error:
            is_overtaken = error.code in ("conflict", "exists", "not_done")
            if patience.is_over or not (is_overtaken or is_transient(error)):
                raise
        yield patience.pause_s()


def _read(path: str, patience: _Patience) -> Plan[tuple[bytes | None, int]]:
    """Return the content and the version, or (None, 0) if there is no such file."""
    while True:
        try:
            # The function may raise an error because of what it sees, so that must be current.
            entry = yield files.get(path, consistent=True)
            return entry.data or b"", entry.version
        except TotemdClientError as error:
            if isinstance(error, Refused) and error.code == "not_found":
                return None, 0
            if patience.is_over or not is_transient(error):
                if isinstance(error, NotApplied):
                    raise
                raise Rejected("cannot_connect", f"cannot read {path}: {error}") from error
        yield patience.pause_s()


def _write(path: str, data: bytes, if_version: int, mode: int | None, patience: _Patience) -> Plan[int]:
    """Write the file and return its new version. Raise NotApplied if that is certain, and otherwise Undecided."""
    request = files.put(path, data, if_version=if_version, mode=mode)
    try:
        return int((yield request))
    except NotApplied:
        raise
    except TotemdClientError as error:
        failure = error
    change: str = getattr(failure, "change", None) or ""
    found = yield from _outcome(change, patience)
    if found.state == "done":
        return found.version
    if found.state in ("refused", "not_done"):
        raise Rejected(found.code or "not_done", f"the write to {path} had no effect")
    # The store cannot tell. But a write ends the version that it expects, so only one of two equal writes can succeed.
    # That does not hold for a new file, which someone may have removed in between.
    while if_version and not patience.is_over:
        try:
            return int((yield request))
        except TotemdClientError as error:
            if not is_transient(error):
                break
        yield patience.pause_s()
    raise Undecided("unknown", f"cannot tell whether {path} was updated: {failure}", change) from failure


def _outcome(change: str, patience: _Patience) -> Plan[files.ChangeState]:
    """Ask what became of a write. The question fails until the store is back and has quorum."""
    while change:
        with suppress(TotemdClientError):
            found: files.ChangeState = yield files.outcome(change)
            return found
        if patience.is_over:
            break
        yield patience.pause_s()
    return files.ChangeState("unknown", "", 0)
