"""Records the changes that API tokens make in the cluster's event history.

An event costs every node more disk writes than the change itself, so the changes of a busy token share one event.
"""

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from totemd.client import blocking, requests
from totemd.client.errors import TotemdClientError
from totemd.errors import printable
from totemd.files.core.errors import FileError
from totemd.services.history.event import EventKind

BURST_EVENTS: Final = 10
"""How many changes in a row get an event each. A token regains one for each interval in which it needs no summary."""

INTERVAL_S: Final = 20.0
NOTE_MAX: Final = 500
LISTED_MAX: Final = 50
STOP_S: Final = 1.0


class _Summary:
    """The unrecorded changes of one token."""

    def __init__(self, token: str) -> None:
        self._token = token
        self._count = 0
        self._is_certain = True
        self._latest: list[str] = []

    def add(self, what: str, *, is_certain: bool) -> None:
        self._count += 1
        self._is_certain &= is_certain
        what = what[:NOTE_MAX]
        if what in self._latest:
            self._latest.remove(what)
        self._latest.insert(0, what)
        del self._latest[LISTED_MAX:]

    def text(self) -> str:
        text = audit_text(self._token, ", ".join(self._latest), self._count, is_certain=self._is_certain)
        return text if len(text) <= NOTE_MAX else f"{text[: NOTE_MAX - 3]}..."


def audit_text(token: str, what: str, count: int = 1, *, is_certain: bool) -> str:
    """Return the sentence that attributes changes to a token."""
    verb = "committed" if is_certain else "may have committed"
    changes = "a change" if count == 1 else f"{count} changes"
    return printable(f"{verb} {changes} by token {token}: {what}")


class TokenWrites:
    """Passes the changes to `note`, singly or as summaries."""

    def __init__(self, note: Callable[[str, str], Awaitable[None]], daemon_socket: str | None) -> None:
        self._note = note
        self._daemon_socket = daemon_socket
        self._spent: Counter[str] = Counter()
        """How much of its burst each token has used."""
        self._summaries: dict[str, _Summary] = {}
        self._active = trio.Event()

    async def record(self, token: str, what: str, *, is_certain: bool) -> None:
        """Record a change now, or with the token's next summary."""
        self._summaries.setdefault(token, _Summary(token)).add(what, is_certain=is_certain)
        self._active.set()
        if self._spent[token] < BURST_EVENTS:
            self._spent[token] += 1
            await self._send(token)

    async def run(self) -> None:
        """Send the summaries until cancelled, and the last ones then."""
        try:
            while True:
                await self._active.wait()
                await trio.sleep(INTERVAL_S)
                self._spent -= Counter(self._spent.keys() - self._summaries.keys())
                for token in list(self._summaries):
                    await self._send(token)
                if not self._spent:
                    self._active = trio.Event()
        finally:
            self._send_last()

    async def _send(self, token: str) -> None:
        text = self._summaries.pop(token).text()
        # The log has each change in any case.
        with suppress(FileError):
            await self._note(EventKind.TOKEN_WRITE, text)

    def _send_last(self) -> None:
        if not self._summaries:
            return
        # The store's own connection is closing too.
        with suppress(TotemdClientError), blocking.connect(self._daemon_socket, timeout_s=STOP_S) as daemon:
            for summary in self._summaries.values():
                daemon.call(requests.history_note(EventKind.TOKEN_WRITE, summary.text()))
