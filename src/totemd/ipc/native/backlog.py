"""Limits the memory used by output that is queued for slow clients, on totemd's own socket and on the libqb sockets.

The ring waits for no reader, so only a disconnection can bound what others send to it. A client that has stopped
reading has a low limit. One that keeps reading has a higher one, which leaves room for a burst or a short pause.

Two kinds of client are exempt from the higher limit. Clients of corosync's libraries were written for a daemon that has
no limit. All of the node's services depend on the store.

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
    READING_CLIENT_BACKLOG_BYTES_MAX,
)
from totemd.measures import SlowClient
from totemd.record import replace

BEHIND_BYTES: Final = 8 * 1024 * 1024
CAUGHT_UP_BYTES: Final = 2 * 1024 * 1024
"""A client is behind from when its backlog exceeds BEHIND_BYTES until it has fallen below this."""
BEHIND_S: Final = 10.0
"""How long a client must be behind before the health check names it. A burst is over sooner."""
CUT_OFF_NAMED_S: Final = 300.0
"""How long a disconnected client is named. One that reconnects and falls behind again is then one lasting finding."""
NAMED_MAX: Final = 5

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
        self._cut_off: dict[tuple[int, str], tuple[float, SlowClient]] = {}
        """The latest clients that were disconnected for their backlog, and when, by user and name."""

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

    def largest(self, count: int) -> list[Account]:
        """Return the queue size records of the `count` clients with the most unsent output, largest first."""
        return sorted(self._waiting, key=lambda account: -account.queued_bytes)[:count]

    def slow_clients(self) -> list[SlowClient]:
        """Return the clients that have been behind for a while, and those that were recently disconnected for it."""
        now = self.clock()
        behind = [each for each in self.largest(len(self._waiting)) if each.behind_s >= BEHIND_S]
        cut_off = [client for at, client in self._cut_off.values() if now < at + CUT_OFF_NAMED_S]
        return [each.described() for each in behind[:NAMED_MAX]] + cut_off

    def note_cut_off(self, account: Account) -> None:
        """Remember a client that is being disconnected for its backlog."""
        key = account.uid, account.name
        self._cut_off.pop(key, None)
        self._cut_off[key] = self.clock(), replace(account.described(), is_cut_off=True)
        if len(self._cut_off) > NAMED_MAX:
            del self._cut_off[next(iter(self._cut_off))]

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

    def add(self, account: Account, size_bytes: int) -> None:
        """Count `size_bytes` of new output for one client towards the total that waits to be sent to all clients.

        `account` is that client's own counter of unsent output.
        """
        self._waiting[account] = None
        self.total_bytes += size_bytes
        self._peak_bytes = max(self._peak_bytes, self.total_bytes)

    def remove(self, account: Account, size_bytes: int) -> None:
        """Subtract `size_bytes`, just written to the client of `account`, from the total queued output."""
        self.total_bytes -= size_bytes
        if not account.queued_bytes:
            self._waiting.pop(account, None)

    def forget(self, account: Account) -> None:
        """Subtract everything queued for a disconnecting client from the total queued output."""
        self._waiting.pop(account, None)
        self.total_bytes -= account.queued_bytes


class Account:
    """The count of output bytes queued for one client, which runs as user `uid`."""

    __slots__ = (
        "_backlog",
        "_behind_since",
        "_closed",
        "_cut",
        "_stalled_since",
        "may_exceed",
        "name",
        "pid",
        "queued_bytes",
        "uid",
    )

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
        self._behind_since: float | None = None
        self.may_exceed = False
        """Whether the client is exempt from READING_CLIENT_BACKLOG_BYTES_MAX."""
        self.uid = uid
        self.pid = pid
        self.name = name
        self.queued_bytes = 0

    @property
    def silent_s(self) -> float:
        """How long the client has read nothing while over its output limit. 0 if it is within the limit."""
        return 0.0 if self._stalled_since is None else self._backlog.clock() - self._stalled_since

    @property
    def behind_s(self) -> float:
        """How long the client has been behind; 0 if it is not."""
        return 0.0 if self._behind_since is None else self._backlog.clock() - self._behind_since

    def described(self) -> SlowClient:
        """Return the client as the health check names it."""
        return SlowClient(self.name, self.pid, self.uid, self.queued_bytes)

    def add(self, size_bytes: int) -> None:
        """Record that `size_bytes` more output is queued for the client, and disconnect it if that is too much."""
        self.queued_bytes += size_bytes
        if self._closed:
            return
        self._backlog.add(self, size_bytes)
        if self.queued_bytes > BEHIND_BYTES and self._behind_since is None:
            self._behind_since = self._backlog.clock()
        if self.queued_bytes > CLIENT_BACKLOG_BYTES_MAX:
            if self._stalled_since is None:
                self._stalled_since = self._backlog.clock()
            if self.silent_s > CLIENT_SILENCE_MAX_S:
                self.cut_off(f"client does not read its messages: {self.queued_bytes} bytes queued")
            elif self.queued_bytes > READING_CLIENT_BACKLOG_BYTES_MAX and not self.may_exceed:
                self.cut_off(f"client reads its messages too slowly: {self.queued_bytes} bytes queued")

    def remove(self, size_bytes: int) -> None:
        """Record that the client has read `size_bytes` of its queued output, and so is not stalled."""
        self.queued_bytes -= size_bytes
        self._stalled_since = None
        if self.queued_bytes < CAUGHT_UP_BYTES:
            self._behind_since = None
        if not self._closed:
            self._backlog.remove(self, size_bytes)

    def cut_off(self, reason: str) -> None:
        """Disconnect the client and subtract its queued output from the total for all clients."""
        self._backlog.note_cut_off(self)
        self.close()
        self._cut(reason)

    def close(self) -> None:
        """Subtract a disconnecting client's queued output from the total for all clients. Safe to call twice."""
        # The output may still be queued, but it will be freed soon.
        if not self._closed:
            self._closed = True
            self._backlog.forget(self)


def _disconnect_priority(account: Account) -> tuple[bool, int]:
    return account.silent_s > STALLED_AFTER_S, account.queued_bytes
