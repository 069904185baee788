"""Limits the memory used by output that is queued for slow clients, on totemd's own socket and on the libqb sockets.

Each client has a limit. A client that is over its limit is disconnected if it reads nothing for CLIENT_SILENCE_MAX_S
seconds.

The total for all clients is also limited. While the total is too high, the daemon disconnects clients of the user with
the most queued output. This protects the clients of other users. Clients that have stopped reading are disconnected
first, starting with the largest backlog.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from totemd.limits import (
    CLIENT_BACKLOG_BYTES_MAX,
    CLIENT_SILENCE_MAX_S,
    CLIENTS_BACKLOG_BYTES_MAX,
    CLIENTS_BACKLOG_MEMORY_DIVISOR,
)

# When clients must be disconnected to free memory, stalled ones go first.
STALLED_AFTER_S: Final = 1.0
"""Seconds without reading after which a client is among the first to be disconnected when memory must be freed.

The time counts only while the output queued for that client exceeds the per-client limit, CLIENT_BACKLOG_BYTES_MAX.
"""


class Backlog:
    """The total output queued for all of a node's clients, with enforcement of the limit on that total."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """Create an empty backlog. `clock` returns monotonic seconds."""
        self.clock = clock
        self.total_bytes = 0
        """The number of bytes queued for all clients that have not been disconnected."""
        self.limit_bytes = CLIENTS_BACKLOG_BYTES_MAX
        self._peak_bytes = 0
        self._waiting: dict[Account, None] = {}

    def fit_to(self, memory_bytes: int) -> None:
        """Set the limit on the total for a host with this much memory."""
        share = memory_bytes // CLIENTS_BACKLOG_MEMORY_DIVISOR
        self.limit_bytes = min(CLIENTS_BACKLOG_BYTES_MAX, max(CLIENT_BACKLOG_BYTES_MAX, share))

    def take_shrinkage(self) -> int:
        """If the total has fallen to half of its peak, forget that peak and return the difference. Else return 0."""
        if self.total_bytes > self._peak_bytes // 2:
            return 0
        peak_bytes, self._peak_bytes = self._peak_bytes, self.total_bytes
        return peak_bytes - self.total_bytes

    @property
    def over_limit(self) -> bool:
        """Whether the output queued for all clients together exceeds the limit, so that `enforce` would disconnect a
        client."""
        return self.total_bytes > self.limit_bytes

    def largest(self, count: int) -> list["Account"]:
        """Return the queue size records of the `count` clients with the most unsent output, largest first."""
        return sorted(self._waiting, key=lambda account: -account.queued_bytes)[:count]

    def enforce(self) -> None:
        """Disconnect clients until the total of their queued output is within the limit.

        The caller should first write as much output as the clients' sockets accept.
        """
        while self.over_limit:
            by_user: Counter[int] = Counter()
            for account in self._waiting:
                by_user[account.uid] += account.queued_bytes
            uid, _ = by_user.most_common(1)[0]
            worst = max((account for account in self._waiting if account.uid == uid), key=_disconnect_priority)
            total_bytes = self.total_bytes
            worst.cut_off(
                f"client does not read its messages: {worst.queued_bytes} bytes queued, and the total for all clients "
                f"({total_bytes} bytes) is over the limit"
            )

    def add(self, account: "Account", size_bytes: int) -> None:
        """Count `size_bytes` of new output for one client towards the total that waits to be sent to all clients.

        `account` is that client's own counter of unsent output.
        """
        self._waiting[account] = None
        self.total_bytes += size_bytes
        self._peak_bytes = max(self._peak_bytes, self.total_bytes)

    def remove(self, account: "Account", size_bytes: int) -> None:
        """Subtract `size_bytes`, just written to the client of `account`, from the total queued output."""
        self.total_bytes -= size_bytes
        if not account.queued_bytes:
            self._waiting.pop(account, None)

    def forget(self, account: "Account") -> None:
        """Subtract everything queued for a disconnecting client from the total queued output."""
        self._waiting.pop(account, None)
        self.total_bytes -= account.queued_bytes


class Account:
    """The count of output bytes queued for one client, which runs as user `uid`."""

    __slots__ = ("_backlog", "_closed", "_cut", "_stalled_since", "name", "pid", "queued_bytes", "uid")

    def __init__(self, backlog: Backlog, uid: int, cut: Callable[[str], None], pid: int = 0, name: str = "") -> None:
        """Start counting a client's queued output towards the total for all clients, which `backlog` tracks.

        `cut(reason)` is a callback that disconnects the client, possibly after queueing a final message. The callback
        must be safe to call at any time.
        """
        self._backlog = backlog
        self._cut = cut
        self._closed = False
        self._stalled_since: float | None = None
        """The monotonic time since which the client has read nothing although too much output is queued for it.

        Too much means more than CLIENT_BACKLOG_BYTES_MAX. Any read by the client resets this to None.
        """
        self.uid = uid
        self.pid = pid
        self.name = name
        self.queued_bytes = 0

    @property
    def silent_s(self) -> float:
        """How long the client has read nothing while over its output limit. 0 if it is within the limit."""
        return 0.0 if self._stalled_since is None else self._backlog.clock() - self._stalled_since

    def add(self, size_bytes: int) -> None:
        """Record that `size_bytes` more output is queued for the client.

        Disconnect the client if its queued output exceeds the per-client limit and it has stopped reading.
        """
        self.queued_bytes += size_bytes
        if self._closed:
            return
        if self.queued_bytes > CLIENT_BACKLOG_BYTES_MAX:
            if self._stalled_since is None:
                self._stalled_since = self._backlog.clock()
            if self.silent_s > CLIENT_SILENCE_MAX_S:
                self.cut_off(
                    f"client does not read its messages: {self.queued_bytes} bytes queued", added_bytes=size_bytes
                )
                return
        self._backlog.add(self, size_bytes)

    def remove(self, size_bytes: int) -> None:
        """Record that the client has read `size_bytes` of its queued output, and so is not stalled."""
        self.queued_bytes -= size_bytes
        self._stalled_since = None
        if not self._closed:
            self._backlog.remove(self, size_bytes)

    def cut_off(self, reason: str, *, added_bytes: int = 0) -> None:
        """Disconnect the client and subtract its queued output from the total for all clients."""
        # `added_bytes` are counted for this client but not yet in the total, so they must not be subtracted from it.
        self.queued_bytes -= added_bytes
        self.close()
        self.queued_bytes += added_bytes
        self._cut(reason)

    def close(self) -> None:
        """Subtract a disconnecting client's queued output from the total for all clients. Safe to call twice."""
        # The output may still be queued, but it will be freed soon.
        if not self._closed:
            self._closed = True
            self._backlog.forget(self)


def _disconnect_priority(account: Account) -> tuple[bool, int]:
    return account.silent_s > STALLED_AFTER_S, account.queued_bytes
