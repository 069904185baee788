"""Client operations on the shared files that take several requests, such as listing a large directory.

They do no IO, so both the async and the blocking client can use them. Each is a generator (a plan) that yields the
steps to take: a request to send, the seconds to pause, or `Changes`. The client resumes the generator with each step's
result, or throws its error into it.
"""

from collections.abc import Awaitable, Callable, Generator
from typing import Any, Final, TypeAlias, TypeVar

from totemd.client import files
from totemd.client.errors import CannotConnect, ConnectionLost, NotCurrent, Refused, TotemdClientError
from totemd.client.files import FileEntry, FileTree, HeldLock, OldVersion
from totemd.client.requests import Request
from totemd.record import record

T = TypeVar("T")


@record
class Changes:
    """The step that takes all events which a watch has received, and waits up to `wait_s` for the first."""

    wait_s: float


Step: TypeAlias = Request[Any] | float | Changes
Plan: TypeAlias = Generator[Step, Any, T]

LEASE_S: Final = 20.0
"""The default lease time of a cluster lock, in seconds. A lock that is not renewed for this long expires."""

RELEASE_TIMEOUT_S: Final = 2.0
"""How long leaving a lock waits for its release."""

RETRY_DELAY_S: Final = 0.5
"""Seconds to wait before retrying a lock request or a file watch after a transient error."""

# totemd-files normally replies within milliseconds.
ANSWER_S: Final = 10.0
"""Extra seconds that the client waits for a reply from totemd-files, beyond the timeout given in the request."""


def reply_timeout_s(request: Request[Any], answer_s: float = ANSWER_S) -> float:
    """Return how many seconds to wait for a reply: the timeouts in `request` itself, plus the margin `answer_s`."""
    for name in ("timeout_s", "wait_s"):
        time_s = request.arguments.get(name)
        if isinstance(time_s, (int, float)) and time_s > 0:
            answer_s += time_s
    return answer_s


def is_transient(error: TotemdClientError) -> bool:
    """Return whether a request that has failed with `error` may succeed a moment later."""
    if isinstance(error, Refused):
        return error.code in ("no_quorum", "busy", "no_resources")
    return isinstance(error, ConnectionLost | CannotConnect)


def run(plan: Plan[T], perform: Callable[[Step], object]) -> T:
    """Take the steps of `plan` with `perform`, and return its result."""
    try:
        step = next(plan)
        while True:
            try:
                reply = perform(step)
            except TotemdClientError as error:
                step = plan.throw(error)
            else:
                step = plan.send(reply)
    except StopIteration as end:
        result: T = end.value
        return result


async def run_async(plan: Plan[T], perform: Callable[[Step], Awaitable[object]]) -> T:
    """Like `run`, for the async client."""
    try:
        step = next(plan)
        while True:
            try:
                reply = await perform(step)
            except TotemdClientError as error:
                step = plan.throw(error)
            else:
                step = plan.send(reply)
    except StopIteration as end:
        result: T = end.value
        return result


def check_current(*, stale: bool) -> Plan[str]:
    """Raise NotCurrent if the replica may be outdated. With `stale`, return why instead, or else "".

    This also works on a connection that does not check reads. Its later reads are at least as new.
    """
    text: str = yield files.why_stale()
    if text and not stale:
        raise NotCurrent("no_quorum", text)
    return text


def entries(
    path: str | int, *, whole: bool, consistent: bool = False, stale: bool = False
) -> Plan[tuple[FileEntry, ...]]:
    """List a directory, sending one request per page of results. With `whole`, recurse into subdirectories."""
    found: list[FileEntry] = []
    while True:
        after = found[-1].path if found else ""
        part = yield files.entries(path, whole=whole, after=after, consistent=consistent, stale=stale)
        found += part.entries
        if not part.more:
            return tuple(found)


def read_tree(path: str | int, *, consistent: bool, stale: bool = False) -> Plan[FileTree]:
    """Read a subtree with its contents, sending one request per page of the store's snapshot."""
    first, cursor = yield files.tree_part(path, consistent=consistent, stale=stale)
    found = list(first.entries)
    while cursor:
        part, cursor = yield files.tree_part(path, cursor=cursor)
        found += part.entries
    return FileTree(first.version, tuple(found), first.stale)


def old_at(path: str, time_ns: int, *, stale: bool = False) -> Plan[tuple[OldVersion, ...]]:
    """List the versions that files had at the time `time_ns`, for the files at or below `path`.

    Only files that have since been changed or removed are included.
    """
    found: list[OldVersion] = []
    after, more = "", True
    while more:
        part = yield files.old_at(path, time_ns, after, stale=stale)
        found += part.versions
        after, more = part.after, part.more
    return tuple(found)


def locks(*, consistent: bool = False, stale: bool = False) -> Plan[tuple[HeldLock, ...]]:
    """Fetch all locks that are currently held."""
    found: list[HeldLock] = []
    more = True
    while more:
        part = yield files.lock_list(found[-1].name if found else "", consistent=consistent, stale=stale)
        found += part.locks
        more = part.more
    return tuple(found)
