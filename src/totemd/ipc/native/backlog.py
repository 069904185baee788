"""What waits for clients that read slowly, of both fronts together, and the bounds on it.

A client that goes on reading may have much waiting. One that has read nothing for CLIENT_SILENCE_MAX_S is cut off if
more than CLIENT_BACKLOG_BYTES_MAX wait for it. And if more than CLIENTS_BACKLOG_BYTES_MAX wait for all clients after
everything was written that could be, then clients are cut off until it is less: of the user for whom most waits, the
one with the most, and those who read last. So no user can have others cut off.
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from totemd.limits import CLIENT_BACKLOG_BYTES_MAX, CLIENT_SILENCE_MAX_S, CLIENTS_BACKLOG_BYTES_MAX

PAUSE_S: Final = 1.0
"""Who has read something in this time is cut off after those who have not."""


class Backlog:
    """One per node."""

    def __init__(self, clock: Callable[[], float]) -> None:
        """`clock`: seconds, never going back."""
        self.clock = clock
        self.total_bytes = 0
        """Of clients that have not been cut off."""
        self._waiting: dict[Account, None] = {}

    @property
    def too_much(self) -> bool:
        """Whether `enforce` will cut somebody off."""
        return self.total_bytes > CLIENTS_BACKLOG_BYTES_MAX

    def enforce(self) -> None:
        """Cut off whom the bound demands; what could be written has been."""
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
        """More waits for a client; called by its account."""
        self._waiting[account] = None
        self.total_bytes += size_bytes

    def remove(self, account: "Account", size_bytes: int) -> None:
        """Less waits for a client; called by its account."""
        self.total_bytes -= size_bytes
        if not account.queued_bytes:
            self._waiting.pop(account, None)

    def forget(self, account: "Account") -> None:
        """A client is gone, or will be soon; called by its account."""
        self._waiting.pop(account, None)
        self.total_bytes -= account.queued_bytes


class Account:
    """What waits for one client of user `uid`."""

    __slots__ = ("_backlog", "_closed", "_cut", "_silent_since", "queued_bytes", "uid")

    def __init__(self, backlog: Backlog, uid: int, cut: Callable[[str], None]) -> None:
        """`cut` ends the connection, and must be safe at any time; it may add a farewell."""
        self._backlog = backlog
        self._cut = cut
        self._closed = False
        self._silent_since: float | None = None
        """When more was queued than a client may leave unread for long; None: it has read since, or less is queued."""
        self.uid = uid
        self.queued_bytes = 0

    @property
    def silent_s(self) -> float:
        """For how long the client has read nothing, as far as that matters."""
        return 0.0 if self._silent_since is None else self._backlog.clock() - self._silent_since

    def add(self, size_bytes: int) -> None:
        """So many bytes more are queued; too many for a client that does not read end its connection."""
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
        """So many bytes have left the daemon."""
        self.queued_bytes -= size_bytes
        self._silent_since = None
        if not self._closed:
            self._backlog.remove(self, size_bytes)

    def cut_off(self, reason: str, *, added_bytes: int = 0) -> None:
        """End the connection; `added_bytes` of what is queued are not counted yet."""
        self.queued_bytes -= added_bytes
        self.close()
        self.queued_bytes += added_bytes
        self._cut(reason)

    def close(self) -> None:
        """What is still queued will leave the daemon's memory soon. Calling it again is fine."""
        if not self._closed:
            self._closed = True
            self._backlog.forget(self)


def _guilt(account: Account) -> tuple[bool, int]:
    return account.silent_s > PAUSE_S, account.queued_bytes
