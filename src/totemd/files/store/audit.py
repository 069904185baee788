"""Records in the cluster's event history who has changed what.

An event costs every node more disk writes than the change itself, so the changes of a busy author share one event.
"""

import json
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import trio

from totemd.client import blocking, requests
from totemd.client.errors import TotemdClientError
from totemd.client.requests import Request
from totemd.errors import printable
from totemd.files.core.errors import FileError
from totemd.record import record
from totemd.services.history.event import EventKind

BURST_EVENTS: Final = 10
"""How many writes in a row get an event each. An author regains one for each interval that needs no summary."""
ADMINISTRATIVE_BURST_EVENTS: Final = 30
"""The same for the changes of services and settings."""

INTERVAL_S: Final = 20.0
NOTE_MAX: Final = 500
LISTED_MAX: Final = 50
EDITS_BYTES_MAX: Final = 1500
NAMES_BYTES_MAX: Final = 500
STOP_S: Final = 1.0


@record
class Author:
    """An API token, or else a user of this host."""

    token: str = ""
    user: str = ""
    """By the socket's credentials. It is empty if the mount has saved a file, which several users may have written."""
    login: str = ""
    """The person behind root, by the client's own word."""

    def __str__(self) -> str:
        if self.token:
            return f"token {self.token}"
        if self.login:
            return f"{self.login} as {self.user}"
        return self.user or "the mount"

    def facts(self) -> dict[str, object]:
        known = {"token": self.token, "user": self.user, "login": self.login}
        return {key: value for key, value in known.items() if value}


@record
class Edit:
    """One thing that a change does to a service or to the cluster's settings. It has no secret."""

    text: str
    facts: Mapping[str, object]
    """An item of the event's `changes`."""


class _Summary:
    """The unrecorded changes of one author."""

    def __init__(self, kind: str, author: Author) -> None:
        self._kind = kind
        self._author = author
        self._began = trio.current_time()
        self._count = 0
        self._is_certain = True
        self._latest: list[str] = []
        self._edits: deque[Edit] = deque(maxlen=LISTED_MAX)
        self._edit_count = 0
        self._services: set[str] = set()

    def add(self, what: str, edits: Sequence[Edit], *, is_certain: bool) -> None:
        self._count += 1
        self._is_certain &= is_certain
        self._edits.extend(edits)
        self._edit_count += len(edits)
        self._services |= _services_in([edit.facts for edit in edits])
        what = what[: NOTE_MAX + 1]
        if what in self._latest:
            self._latest.remove(what)
        self._latest.insert(0, what)
        del self._latest[LISTED_MAX:]

    def text(self) -> str:
        text = audit_text(self._author, ", ".join(self._latest), self._count, is_certain=self._is_certain)
        return text if len(text) <= NOTE_MAX else f"{text[: NOTE_MAX - 3]}..."

    def details(self) -> dict[str, object]:
        """Return the latest edits in full, and of the others the services' names, as far as there is room."""
        details = self._author.facts()
        if self._kind == EventKind.TOKEN_ACTION:
            details["request"] = "service_change"
        if not self._edits:
            return details
        changes = _latest_that_fit(self._edits)
        others = sorted(self._services - _services_in(changes))
        named = _first_that_fit(others)
        optional = {
            "omitted": self._edit_count - len(changes),
            "other_services": named,
            "unnamed_services": len(others) - len(named),
            "span_s": round(trio.current_time() - self._began),
            "uncertain": not self._is_certain,
        }
        return details | {"changes": changes} | {key: value for key, value in optional.items() if value}

    def note(self) -> Request[None]:
        return requests.history_note(self._kind, self.text(), details=self.details())


def _services_in(changes: Sequence[Mapping[str, object]]) -> set[str]:
    return {str(change["service"]) for change in changes if "service" in change}


def _latest_that_fit(edits: Sequence[Edit]) -> list[Mapping[str, object]]:
    changes: list[Mapping[str, object]] = []
    room = EDITS_BYTES_MAX
    for edit in reversed(edits):
        room -= len(json.dumps(edit.facts))
        if room < 0:
            break
        changes.insert(0, edit.facts)
    return changes


def _first_that_fit(names: Sequence[str]) -> Sequence[str]:
    room = NAMES_BYTES_MAX
    for count, name in enumerate(names):
        room -= len(name) + 1
        if room < 0:
            return names[:count]
    return names


def audit_text(author: Author, what: str, count: int = 1, *, is_certain: bool) -> str:
    """Return the sentence that attributes changes to their author."""
    verb = "committed" if is_certain else "may have committed"
    changes = "a change" if count == 1 else f"{count} changes"
    return printable(f"{verb} {changes} by {author}: {what}")


class Audit:
    """Passes the changes to `send`, singly or as summaries."""

    def __init__(self, send: Callable[[Request[None]], Awaitable[None]], daemon_socket: str | None) -> None:
        self._send_note = send
        self._daemon_socket = daemon_socket
        self._spent: Counter[tuple[str, Author]] = Counter()
        """How much of its burst each author has used, for each kind of event."""
        self._summaries: dict[tuple[str, Author], _Summary] = {}
        self._active = trio.Event()

    async def record(self, kind: str, author: Author, what: str, edits: Sequence[Edit], *, is_certain: bool) -> None:
        """Record a change now, or with the author's next summary."""
        key = kind, author
        self._summaries.setdefault(key, _Summary(kind, author)).add(what, edits, is_certain=is_certain)
        self._active.set()
        burst = BURST_EVENTS if kind == EventKind.TOKEN_WRITE else ADMINISTRATIVE_BURST_EVENTS
        if self._spent[key] < burst:
            self._spent[key] += 1
            await self._send(key)

    async def run(self) -> None:
        """Send the summaries until cancelled, and the last ones then."""
        try:
            while True:
                await self._active.wait()
                await trio.sleep(INTERVAL_S)
                self._spent -= Counter(self._spent.keys() - self._summaries.keys())
                for key in list(self._summaries):
                    await self._send(key)
                if not self._spent:
                    self._active = trio.Event()
        finally:
            self._send_last()

    async def _send(self, key: tuple[str, Author]) -> None:
        # `record` may have sent it while `run` waited for another.
        if summary := self._summaries.pop(key, None):
            # The log has each change in any case.
            with suppress(FileError):
                await self._send_note(summary.note())

    def _send_last(self) -> None:
        if not self._summaries:
            return
        # The store's own connection is closing too.
        with suppress(TotemdClientError), blocking.connect(self._daemon_socket, timeout_s=STOP_S) as daemon:
            for summary in self._summaries.values():
                daemon.call(summary.note())
