"""Limits on the output queued for slow clients, across the native and the libqb front end.

A client that keeps reading may have a large backlog. One that has read nothing for CLIENT_SILENCE_MAX_S is disconnected
if its backlog exceeds CLIENT_BACKLOG_BYTES_MAX. If the total still exceeds CLIENTS_BACKLOG_BYTES_MAX after all possible
writes, clients are disconnected until it does not. Each victim belongs to the user with the largest total, so no user
can get another's clients disconnected. That user's stalled clients go first, the largest backlog first.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from totemd.limits import CLIENT_BACKLOG_BYTES_MAX, CLIENT_SILENCE_MAX_S, CLIENTS_BACKLOG_BYTES_MAX

PAUSE_S: Final = 1.0
"""A client that has read within this time is disconnected only after those that have not."""


class Backlog:
    """The total backlog of one node's clients."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """Create an empty backlog. `clock` returns monotonic seconds."""
        self.clock = clock
        self.total_bytes = 0
        """The total backlog of the clients that have not been disconnected."""
        self._waiting: dict[Account, None] = {}

    @property
    def too_much(self) -> bool:
        """Whether `enforce` would disconnect a client."""
        return self.total_bytes > CLIENTS_BACKLOG_BYTES_MAX

    def enforce(self) -> None:
        """Disconnect clients until the total is within the limit. Call this after writing all that can be written."""
        while self.too_much:
            by_user: Counter[int] = Counter()
            for account in self._waiting:
                by_user[account.uid] += account.queued_bytes
            uid, _ = by_user.most_common(1)[0]
            worst = max((account for account in self._waiting if account.uid == uid), key=_guilt)
            total_bytes = self.total_bytes
            worst.cut_off(
                f"client does not read: {worst.queued_bytes} bytes queued, the most of {total_bytes} for all clients"
            )

    def add(self, account: "Account", size_bytes: int) -> None:
        """Count newly queued bytes. Called by the client's account."""
        self._waiting[account] = None
        self.total_bytes += size_bytes

    def remove(self, account: "Account", size_bytes: int) -> None:
        """Count written bytes. Called by the client's account."""
        self.total_bytes -= size_bytes
        if not account.queued_bytes:
            self._waiting.pop(account, None)

    def forget(self, account: "Account") -> None:
        """Stop counting a client that is disconnecting. Called by its account."""
        self._waiting.pop(account, None)
        self.total_bytes -= account.queued_bytes


class Account:
    """The backlog of one client of user `uid`."""

    __slots__ = ("_backlog", "_closed", "_cut", "_silent_since", "queued_bytes", "uid")

    def __init__(self, backlog: Backlog, uid: int, cut: Callable[[str], None]) -> None:
        """Create an account. `cut` closes the connection, may queue a final message, and must be safe at any time."""
        self._backlog = backlog
        self._cut = cut
        self._closed = False
        self._silent_since: float | None = None
        """When the backlog exceeded the per-client limit; None if it is below, or the client has read since."""
        self.uid = uid
        self.queued_bytes = 0

    @property
    def silent_s(self) -> float:
        """How long the client has read nothing while its backlog is over the limit."""
        return 0.0 if self._silent_since is None else self._backlog.clock() - self._silent_since

    def add(self, size_bytes: int) -> None:
        """Count newly queued bytes, and disconnect the client if it is over the limit and not reading."""
        self.queued_bytes += size_bytes
        if self._closed:
            return
        if self.queued_bytes > CLIENT_BACKLOG_BYTES_MAX:
            if self._silent_since is None:
                self._silent_since = self._backlog.clock()
            if self.silent_s > CLIENT_SILENCE_MAX_S:
                self.cut_off(f"client does not read: {self.queued_bytes} bytes queued", added_bytes=size_bytes)
                return
        self._backlog.add(self, size_bytes)

    def remove(self, size_bytes: int) -> None:
        """Count bytes that have been written."""
        self.queued_bytes -= size_bytes
        self._silent_since = None
        if not self._closed:
            self._backlog.remove(self, size_bytes)

    def cut_off(self, reason: str, *, added_bytes: int = 0) -> None:
        """Disconnect the client. `added_bytes` of its backlog are not yet included in the total."""
        self.queued_bytes -= added_bytes
        self.close()
        self.queued_bytes += added_bytes
        self._cut(reason)

    def close(self) -> None:
        """Remove this backlog from the total, as it will be freed soon. Safe to call twice."""
        if not self._closed:
            self._closed = True
            self._backlog.forget(self)


def _guilt(account: Account) -> tuple[bool, int]:
    return account.silent_s > PAUSE_S, account.queued_bytes
